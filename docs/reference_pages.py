"""The pages of the reference, as reStructuredText that Sphinx fills from the code."""

import importlib
import inspect
import re
from collections import defaultdict
from collections.abc import Iterable
from pathlib import Path

import ringcast
from ringcast.runtime.http.exposition import METRICS

from .log_events.page import explained_sections, heading, other_rows

ROOT = Path(__file__).resolve().parent.parent
CHAPTERS = {
    "Actors": ["actors"],
    "Supervision": ["actors.supervision", "actors.supervisor", "actors.props", "actors.placement", "actors.named"],
    "Nodes and clients": [""],
    "Membership": ["discovery"],
    "Durable state": ["actors.durable", "actors.stored", "actors.indexes", "actors.reminders"],
    "Workflows": ["actors.resumable", "actors.run_handle", "actors.approvals", "actors.concurrency"],
    "Tasks": ["runtime.tasks", "runtime.workers", "runtime.node.executor"],
    "Shared objects": ["actors.dicts", "actors.pools", "actors.queues", "actors.topics"],
    "Security": ["security", "runtime.links.authorization"],
    "Errors": ["errors"],
}
"""The chapters in the sidebar's order, each with the prefixes of its modules. The longest matching prefix wins."""

MAIN_NAMES = {"Actor", "Supervisor", "Node", "Member", "DurableActor", "RunHandle", "Tasks", "RingcastError"}
"""The names that open their chapters. The others follow in alphabetical order."""


def pages(guides: dict[str, str]) -> dict[str, str]:
    """Return each page's body by its title. `guides` has the guides' texts by their document names."""
    found = defaultdict(str, dict.fromkeys(CHAPTERS, ""))
    found["Workflows"] = (
        "A workflow is declared with `ringcast.handler`, and uses the methods of `ringcast.Context`, "
        "such as `~ringcast.Context.step` and `~ringcast.Context.until`.\n\n"
    )
    for name in sorted(ringcast.__all__, key=lambda name: (name not in MAIN_NAMES, name.lower())):
        found[_chapter(name)] += _entry("ringcast", name, guides)
    for title, module in {
        "Test tools": "ringcast.testing",
        "Store classes": "ringcast.stores",
        "Types": "ringcast.types",
    }.items():
        found[title] = "".join(_entry(module, name, guides) for name in importlib.import_module(module).__all__)
    adapters = ("django", "dask", "joblib", "pydantic_ai", "langgraph", "openai_agents", "ag_ui")
    for module in ("http", "tracing", *adapters):
        found["Integrations"] += f"ringcast.{module}\n{'-' * 30}\n\n.. automodule:: ringcast.{module}\n   :members:\n\n"
    found["Commands"] = ".. click:: ringcast.runtime.cli.commands:cli\n   :prog: ringcast\n   :nested: full\n"
    found["Metrics"] = _table(("Metric", "Meaning"), ((f"``ringcast_{name}``", METRICS[name]) for name in METRICS))
    found["Log events"] = explained_sections() + heading("Other events, which need no action", "-")
    found["Log events"] += _table(("Event", "Level", "Fields"), other_rows())
    return dict(found)


def _chapter(name: str) -> str:
    if name == "Event":  # a union of membership events, which has no module of its own
        return "Membership"
    module = getattr(ringcast, name).__module__.removeprefix("ringcast.")
    matches = {prefix: title for title in CHAPTERS for prefix in CHAPTERS[title] if module.startswith(prefix)}
    return matches[max(matches, key=len)]


def _entry(module: str, name: str, guides: dict[str, str]) -> str:
    """Document one name, with links to the guides that use it most."""
    value = getattr(importlib.import_module(module), name)
    if inspect.isclass(value) and issubclass(value, BaseException):
        text = f".. autoexception:: {module}.{name}\n   :members:\n   :show-inheritance:\n"
    elif inspect.isclass(value):
        inherited = "" if value is ringcast.Actor else "   :inherited-members: Actor, object, tuple, str, int\n"
        text = f".. autoclass:: {module}.{name}\n   :members:\n{inherited}"
    elif inspect.isfunction(value):
        text = f".. autofunction:: {module}.{name}\n"
    else:
        text = f".. py:data:: {name}\n   :module: {module}\n   :value: {value!r}\n"
    uses = {guide: len(re.findall(rf"[`@]{name}\b|\b{name}[(\[]", page)) for guide, page in guides.items()}
    links = [f":doc:`/{guide}`" for guide in sorted(uses, key=lambda guide: -uses[guide])[:3] if uses[guide]]
    return text + (f"\n   Used in: {', '.join(links)}\n\n" if links else "\n")


def _table(head: tuple[str, ...], rows: Iterable[tuple[str, ...]]) -> str:
    body = "".join("   * - " + "\n     - ".join(row) + "\n" for row in (head, *rows))
    return f".. list-table::\n   :header-rows: 1\n\n{body}"
