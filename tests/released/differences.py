"""Reads differences.toml, which lists what this checkout breaks on purpose of the release before."""

from __future__ import annotations

import re
import tomllib
from dataclasses import dataclass, field
from typing import Any, NamedTuple

from tests.released.check import HERE

FILE = HERE / "differences.toml"
FIELDS = {"loss": {"lines"}, "amendment": {"file", "old", "new"}, "failure": {"tests", "says"}}
"""The kinds of entries, each with the fields that it has beside its reason."""
REASONS = {"upgrade_step", "undocumented"}


class Amendment(NamedTuple):
    """A passage of one of the release's files, and what replaces it."""

    file: str
    old: str
    new: str


@dataclass(frozen=True)
class Listed:
    """How a test of the release is meant to fail."""

    says: str

    def explains(self, failures: list[str]) -> bool:
        return all(re.search(self.says, said) for said in failures)


@dataclass(frozen=True)
class Differences:
    """The entries of the file, apart from the lines of losses, which programs/surface.py reads itself."""

    amendments: list[Amendment] = field(default_factory=list[Amendment])
    failures: dict[str, Listed] = field(default_factory=dict[str, Listed])
    upgrade_steps: list[str] = field(default_factory=list[str])
    """The words by which entries name their steps."""


def parse_differences(text: str) -> Differences:
    """Return the entries of a text like differences.toml.

    Raises:
        ValueError: If an entry lacks a field or its one reason.
    """
    entries: dict[str, list[dict[str, Any]]] = tomllib.loads(text)
    for kind, of_kind in entries.items():
        for entry in of_kind:
            _check(kind, entry)
    return Differences(
        [Amendment(one["file"], one["old"], one["new"]) for one in entries.get("amendment", [])],
        {test: Listed(one["says"]) for one in entries.get("failure", []) for test in one["tests"]},
        [one["upgrade_step"] for of_kind in entries.values() for one in of_kind if "upgrade_step" in one],
    )


def read_differences() -> Differences:
    return parse_differences(FILE.read_text("utf-8"))


def _check(kind: str, entry: dict[str, Any]) -> None:
    if kind not in FIELDS:
        raise ValueError(f"[[{kind}]] is none of {sorted(FIELDS)}")
    reasons = [entry[name] for name in entry.keys() & REASONS]
    if entry.keys() - REASONS != FIELDS[kind] or len(reasons) != 1 or not reasons[0]:
        raise ValueError(f"[[{kind}]] needs {sorted(FIELDS[kind])}, and one reason of {sorted(REASONS)}: {entry}")
