"""The cluster's row: the one record in the store that says which generation of a cluster may serve.

This module has the row's contents, its place in a store, and the feature by which a member asks that the store decide.
The rules are in `agreement/arbiter.py` and `agreement/row_writer.py`, and the stored form in `storage/row_json.py`.

References:
    discovery/README.md, "The cluster's row".
"""

from dataclasses import dataclass
from typing import NamedTuple, Protocol

from ..features import DECIDER, OTHER_HOSTS, REACHES, ROW, WITHOUT_STORE
from ..member import Member, View, once_per_view
from ..transport.address import join_address, split_address

TIMEOUT, TIMEOUT_MAX = 5.0, 600.0
"""The default and the longest T: seconds for which a row must stay unchanged before another generation may take it."""

MARGIN = 1000
"""How far a new generation's first view number lies above the row's, which may have missed views."""


class Guest(NamedTuple):
    """The entry in the row of a process that is not a member yet; see `agreement/guests.py`."""

    name: str
    address: str
    reaches: str = ""
    """The value of its feature `REACHES`."""


@dataclass(frozen=True, slots=True)
class ClusterRowContents:
    """The contents of the cluster's row.

    Attributes:
        generation: The generation that may serve.
        number: The number of its latest view that a writer knew. It never falls within a generation.
        addresses: The addresses of that view's members; empty after the last one has left.
        decides: Whether every member acts only while it knows that the row names its generation.
        timeout: T in seconds: the longest that a member acts after the row has changed.
        nonce: Random, and new with each write but a guest's.
        highest: The highest view number of any generation so far.
        process: Identifies the writer's process to later ones on its machine.
        is_foreign: Whether the row was written with another secret, so that its contents prove nothing. Not stored.
        is_orphan: Whether the writer's process is known to have ended. Not stored.
        is_damaged: Whether it is foreign because it cannot be read at all. Not stored.
        is_announced: Whether `number` is that of a view which the voters may still be deciding.
        guests: The nodes that have asked to be let in, the latest last.
        checks_guests: Whether the members let in only those.
        alternatives: Further addresses of the members, on other networks.
        classes: Digests of the members' durable classes, by which nodes with another secret know their own service.
    """

    generation: str
    number: int
    addresses: tuple[str, ...]
    decides: bool
    timeout: float
    nonce: str
    highest: int
    process: str = ""
    is_foreign: bool = False
    is_orphan: bool = False
    is_damaged: bool = False
    is_announced: bool = False
    guests: tuple[Guest, ...] = ()
    checks_guests: bool = False
    alternatives: tuple[str, ...] = ()
    classes: frozenset[str] = frozenset()


class Register(Protocol):
    """One value in a store, which is replaced only by compare-and-swap. It is used on one event loop."""

    is_on_server: bool
    """Whether nodes of several machines can reach it."""

    async def swap(self, expected: bytes | None, new: bytes | None) -> tuple[bool, bytes | None]:
        """Replace the value by `new` if it is `expected`; with `new` None, only read it. May be cancelled.

        Returns:
            Whether it was replaced. If not, the value that it had at some moment during the call; None if it has none.

        Raises:
            StoreError: If there is no answer. The value may have been replaced, or may still be.
        """
        ...

    async def close(self) -> None:
        """Release the connection."""
        ...


@dataclass(frozen=True, slots=True)
class RowUse:
    """A node's use of the cluster's row in its store.

    Attributes:
        register: The row's place, which the membership closes; None if the node does not follow the row.
        timeout: T in seconds, if it does.
        highest: See `Founding`.
        has_named_peers: See `Founding`.
        classes: See `Founding`.
    """

    register: Register | None = None
    timeout: float | None = None
    highest: int = 0
    has_named_peers: bool = False
    classes: frozenset[str] = frozenset()


def alternatives_of(view: View) -> tuple[str, ...]:
    """Return the further addresses of a view's most senior member, to whose network the others adapt."""
    first = view.members[0]
    hosts = first.features.get(OTHER_HOSTS, "").split()
    addresses = (join_address(host, split_address(first.address)[1]) for host in hosts)
    return tuple(address for address in addresses if address != first.address)


def first_number(highest: int) -> int:
    """Return the first view number of a new generation, given the highest so far, or 0 if there was none."""
    return highest + MARGIN if highest else 1


@once_per_view
def is_decided_by_store(view: View) -> bool:
    """Return whether all members ask that the store decide."""
    return all(DECIDER in member.features for member in view.members)


def has_store(member: Member) -> bool:
    """Return whether a member asks that the store decide, and reads the row itself."""
    return member.features.get(DECIDER, WITHOUT_STORE) != WITHOUT_STORE


def follows_row(member: Member) -> bool:
    """Return whether a member follows the row. One without a store that has a row does not."""
    return ROW in member.features


def guest_of(member: Member) -> Guest:
    """Return the entry by which a process shows that it can write to the row."""
    return Guest(f"{member.id}/{member.features.get(ROW, '')}", member.address, member.features.get(REACHES, ""))


def is_storeless(view: View) -> bool:
    """Return whether the store decides and no member reads the row, so that the view can never serve."""
    return is_decided_by_store(view) and not any(map(has_store, view.members))


def timeout_of(member: Member) -> float:
    """Return the T that a member announces, or 0."""
    try:
        return float(member.features.get(DECIDER, 0))
    except ValueError:
        return 0.0
