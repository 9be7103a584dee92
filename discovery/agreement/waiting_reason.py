"""Explains to an operator why a node is not serving. No I/O.

A node may correctly wait a long time: for a majority of its previous cluster, for a cluster to join, or for the
expected number of nodes. Only an operator can know whether missing nodes are late or gone permanently, so the
explanation names them and says what to do in either case.
"""

from collections.abc import Iterable
from dataclasses import dataclass, replace

from ..member import Member, View
from .member_tracker import MemberTracker
from .quorum import lease_quorum, voters_of

_REPEATED_AFTER = 600.0
"""Seconds before the same reason is logged again, so that it stays near the end of the log."""

_CHANGED_AFTER = 30.0
"""Seconds before a different reason is logged, so that flapping nodes do not flood the log."""


@dataclass(frozen=True, slots=True)
class WaitingReason:
    """A node's last known view and, if the node is not serving, the reason.

    Attributes:
        view: The current or last known view, with up-to-date addresses. Before the first view it has number 0 and
            contains only this node.
        waits_for: The condition for serving, with advice for the operator; empty while the node serves.
        is_for_row: Whether the condition concerns the cluster's row in the store.
        is_for_path: Whether the node stands by because it cannot connect to a member.
    """

    view: View
    waits_for: str = ""
    is_for_row: bool = False
    is_for_path: bool = False


def format_members(members: Iterable[Member]) -> str:
    """Format members as a comma-separated list of ``id (address)``."""
    return ", ".join(f"{member.id} ({member.address})" for member in members)


def waiting_for_voters(me: Member, view: View, tracker: MemberTracker, now: float) -> WaitingReason:
    """Return why a node gets no lease: too many voters are silent, or enough reply but they do not agree."""
    # The operator needs the addresses that the nodes have now, which may not be those in the view.
    located = {member.id: replace(member, address=tracker.address_of(member)) for member in view.members}
    voters = [located[voter.id] for voter in voters_of(view)]
    silent = [voter for voter in voters if voter.id != me.id and tracker.is_node_silent(voter.id, now)]
    if len(voters) - len(silent) >= lease_quorum(view):
        waits_for = (
            f"the voters of view {view.number} to agree on the next one, or on its lease. If this lasts, check "
            f"that each can write to its disk, and remove one that cannot with `ringcast drain`: "
            f"{format_members(voters)}"
        )
    else:
        waits_for = (
            f"more than half of the {len(voters)} voters of view {view.number}: there is no reply from "
            f"{format_members(silent)}. Start them again, with their data_dir if they had one; only if they are gone "
            "for good, make this node start a new generation without them: "
            f"ringcast dissolve --node {me.address} {me.id}"
        )
    members = tuple(me if member.id == me.id else member for member in located.values())
    return WaitingReason(replace(view, members=members), waits_for)


class LogThrottle:
    """Limits how early and how often a waiting reason is logged."""

    def __init__(self, seconds: float) -> None:
        """Log nothing until a wait has lasted `seconds`."""
        self._seconds = seconds
        self._since: float | None = None
        self._generation = ""
        self._logged = ""
        self._has_logged_path = False
        self._logged_at = float("-inf")

    def due(self, waiting_reason: WaitingReason, now: float) -> str:
        """Return the reason to log now, or "" if none is due."""
        what = waiting_reason.waits_for
        if not what:
            self._since = None
            self._logged = ""
            return ""
        if self._since is None or waiting_reason.view.lineage != self._generation:
            self._since = now
            self._generation = waiting_reason.view.lineage
        pause = _REPEATED_AFTER if what == self._logged else _CHANGED_AFTER if self._logged else 0.0
        if waiting_reason.is_for_path and not self._has_logged_path:
            pause = 0.0  # it takes about as long to find as the first line to appear, and says what to do
        if now < self._since + self._seconds or now < self._logged_at + pause:
            return ""
        self._logged = what
        self._logged_at = now
        self._has_logged_path = waiting_reason.is_for_path
        return what
