"""Decides when a joining node repeats its request, and to which peers it sends it. No I/O.

A *round* sends one request, `Seeking` or `Apply`, to several nodes. Among few nodes, rounds go to all peers and start
as soon as there is news, so that a cluster forms quickly. In a *crowd* of more than eight peers, that would be so many
requests that slow nodes never form a cluster. There, and on a node that is short of CPU time, rounds are rarer.
"""

import random
from collections.abc import Collection

from ..pace import MembershipPace
from ..profile import Profile

_FEW_PEERS = 8
"""The most peers that are not a crowd."""

_NON_VOTERS_MAX = 2
"""How many peers beside the voters get each round of applications, in a crowd."""

_EARLY_ROUNDS_MAX = 8
"""How many rounds `on_target_changed` may start within one retry interval."""

_STRETCH_MAX = 4
"""The largest factor by which the retry interval is stretched. Votes for a founder would expire beyond it."""

_ANSWERED_STRETCH_MAX = 2
"""The largest factor while applications are answered. The voters would let an application expire beyond it."""


class JoinRounds:
    """The timer and the recipients of one joining node's requests.

    Attributes:
        due_at: When the next round is due.
        peers: The sorted addresses of the other nodes that SWIM considers alive.
    """

    def __init__(self, profile: Profile, rng: random.Random, pace: MembershipPace, now: float) -> None:
        self.due_at = now
        self.peers: tuple[str, ...] = ()
        self._retry = profile.retry
        self._rng = rng
        self._pace = pace
        self._unanswered_rounds = 0
        self._early_rounds = 0
        """How often the target has changed since `_early_rounds_since`. Each change asks for a round at once."""
        self._early_rounds_since = now
        self._next_non_voter = 0
        """The position in the rotation by which the non-voters of a crowd take turns as recipients."""

    @property
    def is_in_crowd(self) -> bool:
        """Whether this node knows so many others that they could overload a member by asking it all at once."""
        return len(self.peers) > _FEW_PEERS

    def set_peers(self, addresses: Collection[str], now: float) -> None:
        """Replace the peers, and make a round due if one is new, unless this node is slow or in a crowd.

        If each of n nodes sent a round to all others for each new peer, that would be n³ messages.
        """
        has_new_peer = not set(addresses).issubset(self.peers)
        is_on_time = self._pace.factor == 1
        if has_new_peer and is_on_time and not self.is_in_crowd:
            self.due_at = now
        self.peers = tuple(sorted(addresses))

    def on_target_changed(self, now: float) -> None:
        """Make a round due, because this node has chosen or dropped a generation to apply to.

        The answers to a round can change that choice back and forth, so the rate of such early rounds is limited.
        """
        if now >= self._early_rounds_since + self._retry:
            self._early_rounds_since = now
            self._early_rounds = 0
        self._early_rounds += 1
        if self._early_rounds <= _EARLY_ROUNDS_MAX:
            self.due_at = now

    def on_answer(self) -> None:
        """Stop backing off, because the generation that this node applies to has answered."""
        self._unanswered_rounds = 0

    def start_round(self, now: float, *, is_applying: bool) -> None:
        """Count a round that is sent now, and schedule the next, with jitter so that nodes do not send in step."""
        self.due_at = now + self._retry * self._stretch(is_applying=is_applying) * self._rng.uniform(0.75, 1.5)
        self._unanswered_rounds += 1

    def _stretch(self, *, is_applying: bool) -> float:
        """Return the factor for the next pause. It is above 1 if this node is slow, or gets no answer in a crowd."""
        if not is_applying:
            return min(self._pace.factor, _STRETCH_MAX)
        for_own_delay = min(self._pace.factor, _ANSWERED_STRETCH_MAX)
        # A founder has all applicants to answer, so it can be overloaded while each of them is on time.
        for_silence = min(1 + self._unanswered_rounds, _STRETCH_MAX) if self.is_in_crowd else 1
        return max(for_silence, for_own_delay)

    def next_non_voters(self, voters: tuple[str, ...]) -> list[str]:
        """Return the peers that get this round's application beside `voters`. In a crowd, they take turns.

        They are asked because the voters may have changed or moved.
        """
        others = [address for address in self.peers if address not in voters]
        if not self.is_in_crowd or len(others) <= _NON_VOTERS_MAX or not voters:
            return others
        first = self._next_non_voter
        self._next_non_voter += _NON_VOTERS_MAX
        return [others[index % len(others)] for index in range(first, self._next_non_voter)]
