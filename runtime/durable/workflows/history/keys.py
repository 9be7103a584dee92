"""The names by which a run is found: its ids, the keys of its archived items, and its entries in the index. No I/O.

**Ids.** Each run has a random *unique id*. Its *id*, which users see, is the idempotency key of its call if that had
one, and otherwise the unique id. So that callers cannot reach each other's runs, a stored idempotency key begins with
its owner: ``client ann: q-17`` or ``node edge: q-17``. That of an HTTP user is a digest, and those of full members have
no prefix. The *bare* key is the part that the caller has chosen.

**Archived items.** An activation loads every item of its live runs. So what it must not load is stored apart from
those, in items of the same row that begin with ``=``. They are erased with their actor.

* ``=<unique id>`` is the summary of an archived run.
* ``=<unique id>:<letter>`` is its outcome, its call, a page of its steps, or a page of the events of any run.
* ``=k<digest>`` leads from a workflow's name and an idempotency key to the unique id of an archived run.

**The index.** A class's index has an entry for each run under its status, and one for each archived run under its
expiry. These begin with ``!``, as the name of no index of an application does.

Stored data depends on all of these formats.
"""

import hashlib
import re
from typing import NamedTuple

from ....stores.interfaces import ARCHIVE

KEPT = ARCHIVE
"""The prefix of all archived items."""

# The letters of the parts of an archived run.
OUTCOME = "o"
CALL = "c"
STEPS = "s"
EVENTS = "e"

EXPIRIES = "!x"
"""The prefix of the index entries that sort archived runs by their expiry."""

FOR_HTTP_USER = "\0http "
"""The gateway puts this before a run's id when it asks for an HTTP user. A gateway that runs on a client has no other
way to say that the client's own idempotency keys must not be searched."""

_LETTERS = {"queued": "q", "running": "r", "waiting": "w", "blocked": "b", "done": "d", "failed": "f", "cancelled": "c"}
_STATUSES = {letter: status for status, letter in _LETTERS.items()}

_AGE_DIGITS = 14
_LAST_MICROSECOND = 16**_AGE_DIGITS - 1

_UNIQUE_ID = re.compile("[0-9a-f]{32}")
_OWNER_PREFIX = re.compile("(?:client|node) [^:]*: ")
_KEY_OF_HTTP_USER = re.compile("http [0-9a-f]{64}")
_STATUS_ENTRY = re.compile("!(?P<status>[qrwbdfc])(?P<place>[0-9a-f]{46})(?P<id_digest>[0-9a-f]{8})(?P<extent>.*)")
_EXPIRY_ENTRY = re.compile("!x(?P<expires>[0-9a-f]{10})(?P<status_entry>.*)")


# ---- ids ---------------------------------------------------------------------------------------------------------


def is_unique_id(text: str) -> bool:
    """Return whether a text has the form of a run's unique id: 32 hexadecimal digits."""
    return _UNIQUE_ID.fullmatch(text) is not None


def is_of_member(key: str) -> bool:
    """Return whether a stored idempotency key is a full member's, and not a client's, a limited node's or a user's."""
    return _OWNER_PREFIX.match(key) is None and _KEY_OF_HTTP_USER.fullmatch(key) is None


def bare_key(key: str) -> str:
    """Return a stored idempotency key without the prefix that names its owner, such as ``client ann: ``."""
    prefix = _OWNER_PREFIX.match(key)
    return key if prefix is None else key[prefix.end() :]


def id_of(unique_id: str, key: str | None) -> str:
    """Return the id that users see of a run: its idempotency key as the caller chose it, or else its unique id."""
    if key is None:
        return unique_id
    bare = bare_key(key)
    # Only a digest is stored of an HTTP user's key, and nobody would recognise that.
    return unique_id if _KEY_OF_HTTP_USER.fullmatch(bare) else bare


def digest(text: str, size: int) -> str:
    """Return a hash of a text, as `size` hexadecimal digits."""
    return hashlib.blake2b(text.encode(errors="surrogatepass"), digest_size=size // 2).hexdigest()


# ---- archived items ----------------------------------------------------------------------------------------------


def archive_item(unique_id: str, part: str = "", page: int | None = None) -> str:
    """Return the key of an archived run's summary, or of a `part` of it such as `STEPS`, or of one page of that."""
    key = KEPT + unique_id
    if part:
        key += f":{part}"
    if page is not None:
        key += f"{page:08x}"  # With a fixed width, the pages sort in order.
    return key


def key_item(method: str, key: str, *, is_bare: bool = False) -> str:
    """Return the key of the item that leads from a workflow's name and an idempotency key to an archived run.

    With `is_bare`, `key` lacks its owner's prefix. Such items have keys of their own, so that a client's key cannot be
    mistaken for the same key of a member.
    """
    return f"{KEPT}k{digest(f'{is_bare:d}{method} {key}', 32)}"


def key_items(method: str, keys: list[str]) -> list[str]:
    """Return the keys of all items that lead to an archived run, given the stored idempotency keys of its calls.

    A key with an owner gets a second item under its bare form, by which full members can find the run too.
    """
    items = [key_item(method, key) for key in keys]
    items += [key_item(method, bare_key(key), is_bare=True) for key in keys if bare_key(key) != key]
    return list(dict.fromkeys(items))


# ---- the index ---------------------------------------------------------------------------------------------------


class IndexEntry(NamedTuple):
    """The entry that lists a run under its status, in its class's index. All fields are part of the entry's key.

    Attributes:
        status: The run's status.
        place: Sorts the runs of a class, the newest first. It is the inverted start time, followed by the unique id.
        id_digest: A short hash of the run's id, by which an operator can search without reading each run.
        extent: The prefix of the run's items in its actor's row. It is empty if the run is archived.
    """

    status: str
    place: str
    id_digest: str
    extent: str

    @classmethod
    def of(cls, status: str, began: float, unique_id: str, key: str | None, extent: str) -> IndexEntry:
        """Return the entry of a run that began at the Unix time `began`, with the stored idempotency key `key`."""
        microseconds = min(max(round(began * 1e6), 0), _LAST_MICROSECOND)
        age = _LAST_MICROSECOND - microseconds  # Stores sort upwards, and the newest run must come first.
        place = f"{age:0{_AGE_DIGITS}x}{unique_id}"
        return cls(status, place, digest(id_of(unique_id, key), 8), extent)

    @classmethod
    def read(cls, entry: str) -> IndexEntry | None:
        """Parse the key of an index entry. Return None if it is not one that lists a run under its status."""
        found = _STATUS_ENTRY.fullmatch(entry)
        if found is None:
            return None
        return cls(_STATUSES[found["status"]], found["place"], found["id_digest"], found["extent"])

    @property
    def unique_id(self) -> str:
        """The unique id of the run."""
        return self.place[_AGE_DIGITS:]

    @property
    def entry(self) -> str:
        """The key under which the entry is stored."""
        return f"!{_LETTERS[self.status]}{self.place}{self.id_digest}{self.extent}"


def place_at(time: float) -> str:
    """Return the first `IndexEntry.place` that has a Unix time."""
    return IndexEntry.of("", time, "0" * 32, None, "").place


def time_of_place(place: str) -> float:
    """Return the Unix time in an `IndexEntry.place`."""
    microseconds: int = _LAST_MICROSECOND - int(place[:_AGE_DIGITS], 16)
    return microseconds / 1e6


def listed_after(status: str, place: str) -> str:
    """Return the key after which to read the index, to get the runs of a status that come after the one at `place`.

    With an empty `place`, that gives all runs of the status.
    """
    prefix = f"!{_LETTERS[status]}"
    # "~" sorts after each hexadecimal digit, so the entry at `place` itself is left out.
    return f"{prefix}{place}~" if place else prefix


def expiry_entry(expires: int, listed: IndexEntry) -> str:
    """Return the key of the index entry that has an archived run removed at the Unix time `expires`.

    It contains the run's other entry, `listed`, so that both can be removed even if the run itself is gone.
    """
    return f"{EXPIRIES}{expires:010x}{listed.entry}"


def read_expiry(entry: str) -> tuple[int, IndexEntry] | None:
    """Parse the key of an expiry entry into the Unix time and the run's status entry. Return None for any other key."""
    found = _EXPIRY_ENTRY.fullmatch(entry)
    if found is None:
        return None
    listed = IndexEntry.read(found["status_entry"])
    return None if listed is None else (int(found["expires"], 16), listed)
