"""Lets two generations of one cluster find each other, and decides which of them gives way. No I/O.

A member *advertises* its generation, with `Meet`, to the live nodes outside its view. When two generations meet, one
dissolves node by node, and its remaining members see each departure as a proven crash. This needs no consensus. With
outdated sizes nodes may move both ways, but they still end up in one generation.

The generation that has the cluster's row in the store gives way only to one that uses no row, such as one whose voters
have no store. Any other either reads the same row and will yield to it, or runs on a copy of the store and stays apart.

References:
    docs/internals/agreement.md, "Joining and merging".
"""

import enum

from ..member import View
from ..messages.agreement import Meet
from ..messages.claims import MemberClaim
from ..messages.effects import Effect, Send
from ..profile import Profile
from ..storage.cluster_row import follows_row, is_storeless
from .arbiter import Arbiter
from .generation import GenerationState
from .guests import CopyWarning
from .quorum import voters_of, weight_of
from .stranded import is_stranded

_IDLE_LEASES = 3
"""Lease durations without a lease after which a node moves to any generation that serves."""


class MergeVerdict(enum.Enum):
    """A member's response to meeting another generation."""

    STAY = enum.auto()
    MOVE = enum.auto()
    INSPECT = enum.auto()
    """Fetch the other generation's view first, to learn whether it uses a row."""


class MergeRules:
    """Decides whether one node leaves its generation for another."""

    def __init__(self, arbiter: Arbiter | None, profile: Profile, copy_warning: CopyWarning) -> None:
        """Start without knowing another generation. `arbiter` is None on a node that does not read the row."""
        self._arbiter = arbiter
        self._profile = profile
        self._copy_warning = copy_warning
        self._generation_without_row = ""
        """The last other generation that `inspect` has found to use no row, and to which this node may thus move."""

    def verdict(self, other: Meet, state: GenerationState, now: float) -> MergeVerdict:
        """Return whether this node moves to another generation: only if that one wins, and the row permits it."""
        if not self._loses_to(other, state, now):
            return MergeVerdict.STAY
        has_row = self._arbiter is not None and self._arbiter.has_row(state)
        if has_row and other.generation != self._generation_without_row:
            return MergeVerdict.INSPECT
        return MergeVerdict.MOVE

    def _loses_to(self, other: Meet, state: GenerationState, now: float) -> bool:
        """Return whether the other generation wins: the one that serves, or else the larger, or else the older."""
        if not other.is_serving:
            return False
        view = state.view
        has_stopped_serving = state.seconds_without_lease(now) >= _IDLE_LEASES * self._profile.lease
        can_never_serve = is_storeless(view)  # it needs the row, which none of its members can read
        if has_stopped_serving or can_never_serve:
            return True
        if other.size != weight_of(view):
            return other.size > weight_of(view)  # the loser restarts its actors, so it is the one with fewer hosts
        return other.generation < view.lineage  # a generation's name starts with its creation time

    def inspect(self, other: View, sender: MemberClaim) -> list[Effect]:
        """Warn if another generation's view shows that it uses a row too. If not, allow moving to it from now on."""
        if any(map(follows_row, voters_of(other))):
            return self._copy_warning.once_for(other.lineage, sender)
        self._generation_without_row = other.lineage
        return []


class GenerationAdvertiser:
    """Regularly tells the live nodes outside the view about this node's generation, so that they join or merge.

    Attributes:
        due_at: When it next does so.
    """

    def __init__(self, profile: Profile, now: float) -> None:
        self.due_at = now
        self._profile = profile
        self._peers: list[MemberClaim] = []
        self._cached_for: View | None = None
        self._cached_outsiders: list[MemberClaim] = []

    def set_peers(self, peers: list[MemberClaim]) -> None:
        """Replace the list of the other nodes that SWIM considers alive."""
        self._peers = peers
        self._cached_for = None

    def tick(self, state: GenerationState, now: float) -> list[Effect]:
        """Send `Meet` to each live node outside the view, if that is due."""
        if now < self.due_at:
            return []
        self.due_at = now + 2 * self._profile.renewal
        if is_stranded(state.me, state.view, state.seconds_without_lease(now), self._profile):
            return []  # its voters have vanished, so a node that applied to this generation would wait for ever
        return [Send(peer.address, state.views.meet(now, is_reply=False)) for peer in self._outsiders(state.view)]

    def next_deadline(self, view: View) -> float:
        """Return when `tick` must be called again: never without outsiders, so that an idle node does not wake up."""
        return self.due_at if self._outsiders(view) else float("inf")

    def _outsiders(self, view: View) -> list[MemberClaim]:
        """Return the live nodes outside the view. They are cached, because `next_deadline` runs after each message."""
        if self._cached_for is not view:
            self._cached_for = view
            self._cached_outsiders = [peer for peer in self._peers if view.member(peer.id) is None]
        return self._cached_outsiders
