"""`Invitation`: a pin by which a node takes over an actor that the ring has not given to it.

    PINNED ─▶ MAY_START ─▶ ACTIVE ─▶ ENDED ─▶ WITHDRAWN

The first two phases also lead straight to `WITHDRAWN`, as does any phase if the node is declared lost.

Once all members know a pin, none starts an activation of its key. If a node still has the activation after that, it has
the only one. It may end that and pass the right to the next one on to a single invitation, which uses it once.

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
    """That node has ended its activation."""
    ACTIVE = "active"
    """It has an activation here."""
    ENDED = "ended"
    """That has ended. The key is still pinned, and no other activation starts."""
    WITHDRAWN = "withdrawn"
    """The key is being released."""


class Invitation:
    """One invited actor. `LingeringActors` changes its phase.

    Attributes:
        on_ended: Called with the actor's cell while that is removed, and still has all its parts.
        has_ended: Set after that, and when the node is declared lost.
    """

    def __init__(self, key: Key) -> None:
        self.key = key
        self.phase = InvitationPhase.PINNED
        self.on_ended: Callable[[Cell], None] = lambda cell: None
        self.has_ended = asyncio.Event()

    def end(self, cell: Cell) -> None:
        """Follow the end of the actor's activation on this node."""
        self.phase = InvitationPhase.ENDED
        self.on_ended(cell)
        self.has_ended.set()

    def void(self) -> None:
        """Follow the loss of all this node's pins."""
        self.phase = InvitationPhase.WITHDRAWN
        self.has_ended.set()
