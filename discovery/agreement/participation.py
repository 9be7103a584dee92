"""The record of one incarnation's part in a generation: who it is, the views that it knows, and its phase. No I/O.

The node's *role* follows from the view. A *member* is listed with its current incarnation. It holds a lease, and votes
if it is a voter. A *restarted* node has read the view from its disk, and is listed with an older incarnation. It has no
lease, but still votes, and applies to become a member again.

The node's *phase* says how close it is to leaving. Several events compete to end its part, and `_NEXT_PHASE` ranks
them. `Agreement` looks at the phase after each event, and then starts a new incarnation or lets the process exit.
"""

import enum
from dataclasses import dataclass

from ..member import Member, View
from .view_log import ViewLog, record_in


class ParticipationPhase(enum.Enum):
    """How close an incarnation is to leaving its generation."""

    ACTIVE = enum.auto()
    """It takes part, as a member or as a restarted node."""
    FENCED = enum.auto()
    """It cannot continue. The node must stop its actors, and start over as a new incarnation."""
    RELEASED = enum.auto()
    """The node is shutting down. It has given up its lease, and asks the others to remove it from the view."""
    DEPARTED = enum.auto()
    """It was released, and has nothing more to wait for. The process may exit."""
    DEPARTED_ALONE = enum.auto()
    """The node has shut down as the only member, and so had nobody to ask. The process may exit."""


class _Exit(enum.Enum):
    """The events that lead out of a generation."""

    FENCE = enum.auto()
    RELEASE = enum.auto()
    DEPART = enum.auto()


_NEXT_PHASE = {
    (ParticipationPhase.ACTIVE, _Exit.FENCE): ParticipationPhase.FENCED,
    (ParticipationPhase.ACTIVE, _Exit.RELEASE): ParticipationPhase.RELEASED,
    (ParticipationPhase.ACTIVE, _Exit.DEPART): ParticipationPhase.DEPARTED_ALONE,
    # A node that is shutting down has no use for a new incarnation.
    (ParticipationPhase.RELEASED, _Exit.FENCE): ParticipationPhase.DEPARTED,
    (ParticipationPhase.RELEASED, _Exit.DEPART): ParticipationPhase.DEPARTED,
}
"""The phase after each event. The other three phases are final, and a second release changes nothing."""


@dataclass(frozen=True, slots=True)
class Fencing:
    """The reason why an incarnation cannot continue, and whether the next one should apply to the same generation."""

    why: str
    may_rejoin: bool


class Participation:
    """The facts about this node that all parts of a `GenerationState` share.

    Attributes:
        me: The member record that this node wants the view to have.
        log: The generation's recent views.
        phase: How close this incarnation is to leaving.
        fencing: The arguments of `fence`, once that was called.
        depart_by: When a released node stops waiting for its removal.
    """

    def __init__(self, me: Member, log: ViewLog) -> None:
        self.me = me
        self.log = log
        self.phase = ParticipationPhase.ACTIVE
        self.fencing: Fencing | None = None
        self.depart_by = float("inf")

    @property
    def view(self) -> View:
        """The latest view that this node knows."""
        return self.log.last

    @property
    def is_member(self) -> bool:
        """Whether the view contains this incarnation at this address, rather than another process with the same id."""
        listed = record_in(self.view, self.me.identity)
        return listed is not None and self.me.follows(listed)

    @property
    def is_released(self) -> bool:
        """Whether this node has asked the others to remove it. They no longer wait for its lease to expire."""
        return self.phase in (ParticipationPhase.RELEASED, ParticipationPhase.DEPARTED)

    @property
    def has_departed(self) -> bool:
        """Whether this node has finished leaving, so that its process may exit."""
        return self.phase in (ParticipationPhase.DEPARTED, ParticipationPhase.DEPARTED_ALONE)

    @property
    def is_over(self) -> bool:
        """Whether the phase is final, so that this incarnation must install no further view."""
        return self.phase not in (ParticipationPhase.ACTIVE, ParticipationPhase.RELEASED)

    def fence(self, why: str, *, may_rejoin: bool) -> None:
        """End this incarnation because it cannot continue. `why` goes into the log."""
        self.fencing = Fencing(why, may_rejoin)
        self._advance(_Exit.FENCE)

    def release(self, depart_by: float) -> None:
        """Start waiting for the others to remove this node, which is shutting down, until `depart_by` at most."""
        self.depart_by = depart_by
        self._advance(_Exit.RELEASE)

    def depart(self) -> None:
        """Finish a shutdown: this node was removed, has waited long enough, or has nobody left to remove it."""
        self._advance(_Exit.DEPART)

    def _advance(self, event: _Exit) -> None:
        """Move to the phase that follows an event. A final phase stays, so the first way out is the one taken."""
        self.phase = _NEXT_PHASE.get((self.phase, event), self.phase)
