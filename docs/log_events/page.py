"""Joins the log events with their explanations, as reStructuredText."""

import re
import tomllib
from pathlib import Path

from .scan import Event, scan

SECTIONS = {
    "actors": "Events of actors and supervisors",
    "nodes": "Events of a node's process",
    "membership": "Events of membership and discovery",
    "connections": "Events of connections and credentials",
    "stores": "Events of the store",
    "state": "Events of durable actors",
    "workflows": "Events of workflows and jobs",
    "shared": "Events of shared objects",
    "tasks": "Events of tasks and executors",
}
"""The title of each file of explanations."""

CAUSES = {
    "slow": "something that is slow or waits",
    "overload": "overload",
    "outside": "a fault outside ringcast",
    "application": "an error in the application that has also reached its caller or failed its actor",
}
"""All that a warning or an error may report, by the value of `cause`."""

INTRODUCTION = """\
This page explains every warning and error that ringcast logs. To find one, paste its log line into the search.
An ellipsis stands for a value, and an event may have more fields than those listed.
The :doc:`glossary </docs/reference/glossary>` defines the terms. For the audit log, see
:doc:`/docs/operations/observe`.

"""


def first_clause(text: str) -> str:
    """Return the part of an event's text under which it is explained."""
    return re.split(r"[:;.] ", text)[0]


def explanations(section: str) -> dict[str, dict[str, str]]:
    """Return a section's explanations, by the first clauses of their events."""
    return tomllib.loads(Path(__file__).with_name(f"{section}.toml").read_text("utf-8"))


def unexplained() -> dict[str, Event]:
    """Return the events that have no explanation."""
    clauses = {clause for section in SECTIONS for clause in explanations(section)}
    return {text: event for text, event in scan().events.items() if first_clause(text) not in clauses}


def levels_of(clause: str, explanation: dict[str, str]) -> set[str]:
    """Return the levels at which an explained event is logged."""
    if "level" in explanation:
        return {explanation["level"]}
    return {level for text, event in scan().events.items() if first_clause(text) == clause for level in event.levels}


def explained_sections() -> str:
    """Return the page's main part. Each event is a heading, so that the search links directly to it."""
    texts: dict[str, list[str]] = {}
    for text in scan().events:
        texts.setdefault(first_clause(text), []).append(text)
    body = INTRODUCTION
    for section, title in SECTIONS.items():
        body += heading(title, "-")
        for clause, explanation in explanations(section).items():
            body += _entry(clause, texts[clause], explanation)
    return body


def other_rows() -> list[tuple[str, str, str]]:
    """Return the text, level and fields of each event that needs no explanation."""
    return sorted((_escaped(text), *_levels_and_fields([event])) for text, event in unexplained().items())


def heading(title: str, underline: str) -> str:
    """Return a section's heading."""
    return f"{title}\n{underline * len(title)}\n\n"


def _entry(clause: str, texts: list[str], explanation: dict[str, str]) -> str:
    levels, fields = _levels_and_fields([scan().events[text] for text in texts])
    action = f"**Action:** {_prose(explanation['action'])}"
    if "see" in explanation:
        action += f" See :doc:`/docs/{explanation['see']}`."
    paragraphs = [f"   {_escaped(text)}" for text in texts if text != clause]  # quotes the whole text
    paragraphs.append(_prose(explanation["meaning"]))
    if "cause" in explanation:
        paragraphs.append(f"**Cause:** {CAUSES[explanation['cause']]}.")
    paragraphs.append(action)
    paragraphs.append(f"Level: {explanation.get('level', levels)}." + (f" Fields: {fields}." if fields else ""))
    return heading(_escaped(clause), "~") + "\n\n".join(paragraphs) + "\n\n"


def _levels_and_fields(events: list[Event]) -> tuple[str, str]:
    levels = sorted({level for event in events for level in event.levels})
    fields = dict.fromkeys(f"``{name}``" for event in events for name in event.fields)
    return " or ".join(levels), ", ".join(fields)


def _prose(text: str) -> str:
    """Convert Markdown's code spans, and join the lines."""
    return " ".join(text.replace("`", "``").split())


def _escaped(text: str) -> str:
    return re.sub(r"[*`_|\\:]", r"\\\g<0>", text)
