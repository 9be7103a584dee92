"""`Invitation`: a pin by which a node takes over an actor that the ring has not given to it.

    PINNED ─▶ MAY_START ─▶ ACTIVE ─▶ ENDED ─▶ WITHDRAWN

The first two phases also lead straight to `WITHDRAWN`, as does any phase if the node is declared lost.

A *pin* tells all members that an actor's key belongs to one node, whatever the ring says. Once they all know it, none
starts an activation of that key. A node that still has an activation then has the only one. It may end that activation,
and allow a single invitation to start the next one, once.

References:
    docs/internals/agreement.md, "Hand-off".
"""

from __future__ import annotations

import asyncio
import enum
from collections.abc import Callable
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from ....discovery.partitions.pins import Key
    from ..cell import Cell


class InvitationPhase(enum.Enum):
    """How far an invited actor has come."""

    PINNED = "pinned"
    """The actor is still on its former node. Its messages wait here."""
    MAY_START = "may start"
    """The former node has ended the actor's activation, so the next one may start here."""
    ACTIVE = "active"
    """The actor has an activation here."""
    ENDED = "ended"
    """The activation on this node has ended. The key is still pinned, and no other activation starts."""
    WITHDRAWN = "withdrawn"
    """The pin is being released, so that the ring decides about the key again."""


class Invitation:
    """One invited actor. `LingeringActors` changes its phase.

    Attributes:
        on_ended: Called with the actor's cell while that is removed, and still has all its parts.
        has_ended: Set after `on_ended` was called, or when this node is declared lost.
    """

    def __init__(self, key: Key) -> None:
        self.key = key
        self.phase = InvitationPhase.PINNED
        self.on_ended: Callable[[Cell], None] = lambda cell: None
        self.has_ended = asyncio.Event()

    def end(self, cell: Cell) -> None:
        """Record that the actor's activation on this node has ended, and notify the inviter."""
        self.phase = InvitationPhase.ENDED
        self.on_ended(cell)
        self.has_ended.set()

    def void(self) -> None:
        """End the invitation because this node was declared lost, which cancels all its pins."""
        self.phase = InvitationPhase.WITHDRAWN
        self.has_ended.set()
