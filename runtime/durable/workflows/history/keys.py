"""The names by which a run is found: its ids, the items that keep it, and its entries in its class's index. No I/O.

A run has a random *unique id*. Its *id* is the idempotency key of its call, if that had one. The keys of clients, of
HTTP users and of limited nodes are stored behind their owners' names, and an id leaves that out.

An activation reads every item of the extent `RUNS`. So whatever it must not load lies outside, in items of the same row
that begin with `KEPT`. Release 0.3 ignores those, and erases them with their actor:

* ``=<unique id>``: the summary of an ended run.
* ``=<unique id>:`` and a letter: its outcome, its call, pages of its steps, and pages of the events of any run.
* ``=k<digest>``: the unique id of the ended run that had a handler and a key.

The class's index has one entry for each run, under its status, and one for each ended run, under its expiry. They begin
with ``!``, as the name of no index does. Stored data depends on all of this.
"""

from __future__ import annotations

import hashlib
import re
from typing import NamedTuple

KEPT = "="
OUTCOME, CALL, STEPS, EVENTS = "o", "c", "s", "e"

EXPIRIES = "!x"

FOR_HTTP_USER = "\0http "
"""Begins an id that the gateway passes on. One that runs on a client has no other way to say that it is not its own."""

_LETTERS = {"queued": "q", "running": "r", "waiting": "w", "blocked": "b", "done": "d", "failed": "f", "cancelled": "c"}
_STATUSES = {letter: status for status, letter in _LETTERS.items()}
_LAST_MICROSECOND = 16**14 - 1

_UNIQUE_ID = re.compile("[0-9a-f]{32}")
_OWNER = re.compile("(?:client|node) [^:]*: ")
_OF_HTTP_USER = re.compile("http [0-9a-f]{64}")
_LISTED = re.compile("!([qrwbdfc])([0-9a-f]{14})([0-9a-f]{32})([0-9a-f]{8})(.*)")
_EXPIRY = re.compile("!x([0-9a-f]{10})(.*)")


def is_unique_id(text: str) -> bool:
    """Return whether a text could be a unique id."""
    return _UNIQUE_ID.fullmatch(text) is not None


def is_of_member(key: str) -> bool:
    """Return whether a stored idempotency key is one that all members share."""
    return _OWNER.match(key) is None and _OF_HTTP_USER.fullmatch(key) is None


def bare_key(key: str) -> str:
    """Return a stored idempotency key without its owner's name."""
    return key if (owner := _OWNER.match(key)) is None else key[owner.end() :]


def id_of(unique_id: str, key: str | None) -> str:
    """Return the id of a run, given its stored key. That of an HTTP user is only a digest, and does not serve."""
    return unique_id if key is None or _OF_HTTP_USER.fullmatch(bare := bare_key(key)) else bare


def digest(text: str, size: int) -> str:
    """Return `size` hexadecimal digits that stand for a text."""
    return hashlib.blake2b(text.encode(errors="surrogatepass"), digest_size=size // 2).hexdigest()


def kept_item(unique_id: str, part: str = "", page: int | None = None) -> str:
    """Return the key of a run's summary, or of one of its other parts."""
    return f"{KEPT}{unique_id}{part and ':'}{part}{'' if page is None else format(page, '08x')}"


def key_item(method: str, key: str, *, is_bare: bool = False) -> str:
    """Return the key of the item that leads from a stored key to an ended run, or from one that `is_bare`."""
    return f"{KEPT}k{digest(f'{is_bare:d}{method} {key}', 32)}"


def key_items(method: str, keys: list[str]) -> list[str]:
    """Return the keys of all items that lead to an ended run with some stored keys."""
    bare = [key_item(method, bare_key(key), is_bare=True) for key in keys if bare_key(key) != key]
    return list(dict.fromkeys([*(key_item(method, key) for key in keys), *bare]))


class IndexEntry(NamedTuple):
    """The entry that lists a run under its status.

    Attributes:
        place: Sorts the runs of a class, the newest first.
        id_digest: Lets an operator search for an id.
        extent: The prefix of the run's items; empty if it has ended and is kept.
    """

    status: str
    place: str
    id_digest: str
    extent: str

    @classmethod
    def of(cls, status: str, began: float, unique_id: str, key: str | None, extent: str) -> IndexEntry:
        """Return the entry of a run."""
        age = _LAST_MICROSECOND - min(max(round(began * 1e6), 0), _LAST_MICROSECOND)
        return cls(status, f"{age:014x}{unique_id}", digest(id_of(unique_id, key), 8), extent)

    @classmethod
    def read(cls, entry: str) -> IndexEntry | None:
        """Return what the key of an entry says; None if it lists no run."""
        found = _LISTED.fullmatch(entry)
        return None if found is None else cls(_STATUSES[found[1]], found[2] + found[3], found[4], found[5])

    @property
    def unique_id(self) -> str:
        """The id of the run."""
        return self.place[14:]

    @property
    def entry(self) -> str:
        """The key of the entry."""
        return f"{listed_after(self.status, self.place)[:-1]}{self.id_digest}{self.extent}"


def listed_after(status: str, place: str) -> str:
    """Return the key behind which the entries of a status follow a place; all of them, if that is empty."""
    return f"!{_LETTERS[status]}{place}{place and '~'}"


def expiry_entry(expires: int, listed: IndexEntry) -> str:
    """Return the key of the entry by which an ended run and its other entry are removed at a Unix time."""
    return f"{EXPIRIES}{expires:010x}{listed.entry}"


def read_expiry(entry: str) -> tuple[int, IndexEntry] | None:
    """Return the arguments of `expiry_entry`; None for any other entry."""
    if (found := _EXPIRY.fullmatch(entry)) is None or (listed := IndexEntry.read(found[2])) is None:
        return None
    return int(found[1], 16), listed
