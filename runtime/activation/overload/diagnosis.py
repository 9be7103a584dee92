"""Says what keeps an overloaded node busy, for its log and its reports."""

from typing import Final, TypedDict

from ringcast._timing.repeated_lines import repeated_lines
from ringcast.logger import get_logger

from .turn_costs import TurnCosts

SHOWN_FOR: Final = 60.0
"""Seconds for which reports still show an overload that has ended."""


class OverloadReport(TypedDict):
    """The latest second in which a node had more calls than its event loop could serve."""

    age: float
    """Seconds since then."""
    waiting: int
    """The actors that waited for the loop."""
    rejected: int
    """The calls that were rejected or timed out in that queue, since the overload began."""
    handlers_share: float
    """The fraction of the time in which handlers held the loop."""
    busiest: str
    """The handler that held it longest, as ``class.method``. Empty if none has run."""


class OverloadDiagnosis:
    """The findings about one node. `now` is in monotonic seconds.

    Attributes:
        rejected: See `OverloadReport`. The queue counts them here.
    """

    def __init__(self, node_id: str) -> None:
        self.rejected = 0
        self._node_id = node_id
        self._log = get_logger("ringcast").bind(node=node_id)
        self._rejected_at_review = 0
        self._reviewed_at = 0.0
        self._latest: OverloadReport | None = None
        self._latest_at = 0.0

    def begin(self, now: float) -> None:
        """Start counting for a new overload."""
        self.rejected = 0
        self._rejected_at_review = 0
        self._reviewed_at = now

    def review(self, costs: TurnCosts, waiting: int, now: float, *, is_busy: bool) -> None:
        """Sum up the time since the last review. It is logged only if calls have failed, since bursts are normal."""
        totals = costs.take_totals()
        elapsed = now - self._reviewed_at
        has_rejected = self.rejected > self._rejected_at_review
        self._reviewed_at = now
        self._rejected_at_review = self.rejected
        if not (is_busy or has_rejected) or not elapsed:
            return

        report: OverloadReport = OverloadReport(
            age=0.0,
            waiting=waiting,
            rejected=self.rejected,
            handlers_share=round(min(sum(totals.values()) / elapsed, 1.0), 2),
            busiest=max(totals, key=totals.__getitem__, default=""),
        )
        previous = self.report(now)
        if not is_busy and previous is not None:  # the loop was partly idle, which would look like other work
            report = {**previous, "rejected": self.rejected}
        self._latest = report
        self._latest_at = now
        if has_rejected:
            what = "the node is overloaded: calls arrive faster than its event loop can serve them; some are rejected"
            fields = {name: value for name, value in report.items() if name != "age"}
            repeated_lines.offer(self._node_id, what, lambda _: self._log.warning(what, **fields), burst=1)

    def warn_of_actor(self, actor: str, method: str, waiting: int) -> None:
        """Log that one actor rejects messages, although its node keeps up."""
        what = "an actor is overloaded: messages arrive faster than it can handle them; some are rejected"
        fields = {"actor": actor, "method": method, "waiting": waiting}
        repeated_lines.offer(self._node_id, what, lambda _: self._log.warning(what, **fields), burst=1)

    def report(self, now: float) -> OverloadReport | None:
        """Return the latest findings, unless they are old."""
        age = now - self._latest_at
        if self._latest is None or age > SHOWN_FOR:
            return None
        return {**self._latest, "age": age}
