"""Chooses, among the hosts of an actor class, those that run its fullest version. No I/O.

During a rolling upgrade the members run different code for one class. Each describes its classes in its record, by
their `schema` and short hashes of their methods' names. The keys of a class belong to the hosts that can serve all
that the *leading* version can. That version is, in this order:

1. one with the highest schema, because lower ones cannot read what it stores;
2. one whose methods are not all found, with more, in another;
3. the one that came into the cluster last, if each has a method that the other lacks.

The first two rules do not ask which code is newer, so they hold in a rollback too. Like all placement, the choice is a
function of the view, and a change of it is an ordinary hand-off.
"""

import base64
import zlib
from collections.abc import Iterable, Mapping
from functools import lru_cache
from itertools import count, takewhile
from typing import NamedTuple

from ..features import HOSTING
from ..member import Member, View

PART = 256
"""Characters of the description in one feature, which travels as a label. It continues in ``hosting1`` and so on."""

PARTS_MAX = 24
"""The most features that a description takes. Every view carries it, for every member."""

_HASH = 3
"""Characters per method. Of 13,000 new methods in classes of 20, about one looks like an old one."""


class Version(NamedTuple):
    """One member's version of an actor class: its schema, and the hashes of its methods' names."""

    schema: int
    methods: frozenset[str]

    def covers(self, other: Version) -> bool:
        """Return whether this version can serve all that `other` can."""
        return self.schema >= other.schema and self.methods >= other.methods


def describe(classes: Iterable[tuple[int, Iterable[str]]]) -> dict[str, str]:
    """Return the features that describe a member's classes. Beyond `PARTS_MAX`, its versions are unknown.

    Args:
        classes: The schema and the methods' names of each hosted class, in the order of the classes' names.
    """
    text = ""
    for schema, methods in classes:
        hashes = (base64.b64encode(zlib.crc32(name.encode()).to_bytes(4))[:_HASH].decode() for name in methods)
        text += f"{schema}:{''.join(sorted(hashes))} "
        if len(text) > PART * PARTS_MAX:
            text = ""
            break
    parts = [text[start : start + PART] for start in range(0, len(text) or 1, PART)]
    return {f"{HOSTING}{number or ''}": part for number, part in enumerate(parts)}


class Versions:
    """The versions of the classes in one view."""

    def __init__(self, view: View) -> None:
        """Read the members' descriptions, unless they are all alike."""
        described = [(member, (member.hosts, _description(member))) for member in view.members if member.hosts]
        differ = len({description for _, description in described}) > 1
        self._members = [(member, _read(*description)) for member, description in described if differ]

    def fittest(self, name: str, ids: tuple[str, ...]) -> tuple[str, ...]:
        """Return those of a class's hosts that cover its leading version, or whose version is unknown."""
        known = [(member, versions[name]) for member, versions in self._members if name in versions]
        if len({version for _, version in known}) < 2:
            return ids
        among = set(ids)
        known = [(member, version) for member, version in known if member.id in among]
        trusted = [pair for pair in known if pair[0].has_secret] or known  # any other may be a limited node that lies
        arrivals = list(dict.fromkeys(version for _, version in trusted))  # a view lists its members oldest first
        full = [one for one in arrivals if not any(other != one and other.covers(one) for other in arrivals)]
        if not full:
            return ids
        leading = max(reversed(full), key=lambda version: version.schema)
        behind = {member.id for member, version in known if not version.covers(leading)}
        return tuple(one for one in ids if one not in behind)


def _description(member: Member) -> str:
    names = (f"{HOSTING}{number or ''}" for number in count())
    return "".join(member.features[name] for name in takewhile(member.features.__contains__, names))


@lru_cache(maxsize=64)
def _read(names: frozenset[str], description: str) -> Mapping[str, Version]:
    """Return a member's versions by class; none if its description is missing or malformed."""
    versions: dict[str, Version] = {}
    try:
        for name, entry in zip(sorted(names), description.split(), strict=True):
            schema, hashes = entry.split(":")
            methods = frozenset(hashes[start : start + _HASH] for start in range(0, len(hashes), _HASH))
            versions[name] = Version(int(schema), methods)
    except ValueError:
        return {}
    return versions
