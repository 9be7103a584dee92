"""Chooses one founder among nodes that all look for a generation. No I/O.

Each `Seeking` message says whether its sender is a *candidate*, that is, may found a generation, and for whom it votes.
All nodes prefer the candidate with the lowest id. Times are counted in discovery windows.

A node keeps its vote for two windows, and a candidate counts a vote for only one. That makes it unlikely that two
candidates both count a majority, even if the cluster starts during a network partition.
"""

from dataclasses import dataclass

from ..messages.agreement import Seeking

__all__ = ["FounderElection"]

_CANDIDATE_WINDOWS = 1.5
"""Discovery windows after which a silent node no longer counts as a candidate."""

_VOTE_WINDOWS = 2
"""Discovery windows for which a node keeps its vote."""


@dataclass(frozen=True, slots=True)
class _Seeker:
    """The contents of another node's latest `Seeking`, and when it arrived."""

    heard_at: float
    vote: str
    is_candidate: bool


class FounderElection:
    """One node's vote for a founder, and the votes that it has received."""

    def __init__(self, my_id: str, discovery_window: float) -> None:
        self._my_id = my_id
        self._window = discovery_window
        self._seekers: dict[str, _Seeker] = {}
        """The other nodes that have looked for a generation, by id."""
        self._vote = ""
        self._voted_at = float("-inf")

    @property
    def nodes_seen(self) -> int:
        """How many other nodes have taken part so far."""
        return len(self._seekers)

    def record(self, seeking: Seeking, now: float) -> None:
        """Record another node's vote and candidacy, in place of its earlier ones."""
        self._seekers[seeking.member.id] = _Seeker(now, seeking.vote, seeking.is_candidate)

    def cast_vote(self, now: float, *, is_candidate: bool) -> str:
        """Return the id that this node votes for, or "" for nobody. It chooses again once its last vote has expired."""
        if now >= self._voted_at + _VOTE_WINDOWS * self._window:
            candidates = self._other_candidates(now)
            if is_candidate:
                candidates.append(self._my_id)
            self._vote = min(candidates, default="")
            self._voted_at = now
        return self._vote

    def has_majority(self, expected_nodes: int, now: float) -> bool:
        """Return whether most of the expected nodes vote for this one. Old votes may have changed, and do not count."""
        votes = [seeker.vote for seeker in self._seekers.values() if now < seeker.heard_at + self._window]
        votes.append(self._vote)
        return votes.count(self._my_id) > expected_nodes // 2

    def has_better_candidate(self, now: float) -> bool:
        """Return whether a candidate with a lower id is around, which all nodes prefer to this one."""
        return any(node_id < self._my_id for node_id in self._other_candidates(now))

    def _other_candidates(self, now: float) -> list[str]:
        """Return the ids of the other nodes that have recently offered to found a generation."""
        lifetime = _CANDIDATE_WINDOWS * self._window
        return [
            node_id
            for node_id, seeker in self._seekers.items()
            if seeker.is_candidate and now < seeker.heard_at + lifetime
        ]
