"""The format of a *claim id*: the text in a registry row that identifies the spawn which created the actor.

A row has no room for new fields, and passes from node to node for as long as the cluster runs. Further facts are
encoded in its claim id:

* ``<node> <incarnation> <number>`` is a spawn that was made on that node. The last two are hexadecimal.
* For an unnamed child of a spawned actor, `` ends`` or `` stays`` follows. It says what happens to the child if its
  parent is lost.

A named actor's claim id may continue with its start origin; see `supervision.rejoining.stop_log`.
"""

import re
from dataclasses import dataclass

from ...discovery.member import Identity
from .rows import RegistryRow

_SUFFIXES = {None: "", True: " ends", False: " stays"}
_UNNAMED_CHILD = re.compile(r"(.+) ([0-9a-f]+) [0-9a-f]+( ends| stays)", re.DOTALL)
_ANY_SPAWN = re.compile(r"(.+?) ([0-9a-f]+) [0-9a-f]+(?: ends| stays| @.*)?", re.DOTALL)


@dataclass(frozen=True, slots=True)
class ParentActivation:
    """What the claim id of an unnamed child says about the activation that spawned it.

    Attributes:
        host: The node incarnation on which it ran. It cannot have moved from there without stopping the child.
        ends_child: Whether the child ends if that node is lost. It does not if the parent has a name, and is
            temporary or node-local. The child then passes to the root, unless it is temporary itself.
    """

    host: Identity
    ends_child: bool


def new_claim_id(spawner: Identity, number: int, *, ends_with_parent: bool | None = None) -> str:
    """Return the id of a spawn.

    Args:
        spawner: The node incarnation that makes it.
        number: Counts the spawns of that incarnation.
        ends_with_parent: See `ParentActivation.ends_child`; None unless the actor is a spawned actor's unnamed child.
    """
    node, incarnation = spawner
    return f"{node} {incarnation:x} {number:x}{_SUFFIXES[ends_with_parent]}"


def is_claim_of(claim: str, spawner: Identity) -> bool:
    """Return whether a node incarnation has made the spawn with this id."""
    node, incarnation = spawner
    return claim.startswith(f"{node} {incarnation:x} ")


def spawner_of(row: RegistryRow) -> Identity | None:
    """Return the node incarnation that has spawned a row's actor; None if that was lost when it was brought back."""
    match = _ANY_SPAWN.fullmatch(row.claim)
    return None if match is None else (match[1], int(match[2], 16))


def parent_activation_of(row: RegistryRow) -> ParentActivation | None:
    """Return the activation that spawned an unnamed child of a spawned actor; None for any other row."""
    if row.is_named or row.parent_id is None:
        return None
    match = _UNNAMED_CHILD.fullmatch(row.claim)
    if match is None:
        return None
    node, incarnation, suffix = match.groups()
    return ParentActivation((node, int(incarnation, 16)), ends_child=suffix == _SUFFIXES[True])
