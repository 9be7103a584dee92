"""One node's knowledge of the cluster's row, from the answers to its requests. No I/O.

Requests go one at a time. Each answer shows the row as it was at some moment between the request and the answer. From
that follow the two bounds on which everything rests:

* A row that differs from the one before was written after the earlier request was *sent*.
* A row was written before the first answer that showed it was *received*.

A member counts its T from the first bound, and a node that wants the row from the second, with an allowance for drift.
So the members have stopped before the row can be taken. Counting from the answer would be unsafe for a member that was
paused before it read the answer.

References:
    discovery/README.md, "The cluster's row".
"""

from ..member import View
from ..storage.cluster_row import ClusterRowContents

_NEVER = float("-inf")

_GAP = 0.6
"""The share of T after which a wait for the next answer breaks the series of reads."""

_UNSIGNED = 3
"""How many times its own T a node waits at most for a foreign row. A writer with five times that still shows itself."""


class RowWatch:
    """The last row that a node has seen, and for how long it has stayed the same.

    Attributes:
        row: The last row seen; None if the store has none, or has not answered yet.
        highest: The highest view number that any row has shown.
        written_after: A time before the row was written; -inf if this node has never seen it change.
        trouble: Why the last request failed; empty if it did not.
    """

    def __init__(self, timeout: float, drift: float) -> None:
        """Start without an answer. `timeout` is this node's T, and `drift` the bound on the clocks' rates."""
        self.row: ClusterRowContents | None = None
        self.highest = 0
        self.written_after = _NEVER
        self.trouble = ""
        self._timeout = timeout
        self._stretch = 1 + 4 * drift
        self._has_had_row = False
        self._sent = self._answered = self._same_since = _NEVER

    def saw(self, row: ClusterRowContents | None, sent: float, now: float) -> bool:
        """Record the answer to a request that was sent at `sent`; return whether the row has changed."""
        has_changed = self._answered > _NEVER and _nonce(row) != _nonce(self.row)
        if has_changed:
            self.written_after = self._sent
        if has_changed or not self.is_current(now):
            self._same_since = now
        self.row = row
        self.trouble = ""
        self._sent = sent
        self._answered = now
        if row is not None:
            self._has_had_row = True
            self.highest = max(self.highest, row.highest)
        return has_changed

    def wrote(self, row: ClusterRowContents, sent: float, now: float) -> None:
        """Record that a request of this node, sent at `sent`, has replaced the row."""
        self.saw(row, sent, now)
        self.written_after = sent

    def failed(self, why: str) -> None:
        """Record a request without an answer. The members may have had none either, so the wait starts again."""
        self.trouble = why

    def row_naming(self, view: View) -> ClusterRowContents | None:
        """Return the last row seen if it names the view's generation, and was written with this cluster's secret."""
        row = self.row
        return row if row is not None and not row.is_foreign and row.generation == view.lineage else None

    def is_current(self, now: float) -> bool:
        """Return whether the last request was answered, and not long ago."""
        return not self.trouble and now < self._answered + _GAP * self._timeout

    def is_cut_off(self, now: float) -> bool:
        """Return whether the store has not answered for T, or never."""
        return now >= self._answered + self._timeout

    def is_live(self, now: float) -> bool:
        """Return whether the row has members, and has been seen to change since it could last have been taken."""
        return (
            self.row is not None and bool(self.row.addresses) and self.written_after > _NEVER and not self.is_stale(now)
        )

    def is_empty(self) -> bool:
        """Return whether the last member has left, or there never was one. A row that has vanished is not empty."""
        return not self.row.addresses if self.row is not None else not self._has_had_row

    def is_stale(self, now: float) -> bool:
        """Return whether an unbroken series of reads has shown one row for T, so that no member counts on it."""
        return self.is_current(now) and now >= self.stale_at

    @property
    def stale_at(self) -> float:
        """When the row goes stale, unless it changes or the series of reads breaks."""
        return self._same_since + self.takeover_delay * self._stretch

    @property
    def takeover_delay(self) -> float:
        """Seconds for which the row must stay unchanged. Anybody may have written the T of a foreign one."""
        row = self.row
        claimed = 0.0 if row is None else min(row.timeout, _UNSIGNED * self._timeout) if row.is_foreign else row.timeout
        return max(self._timeout, claimed)


def _nonce(row: ClusterRowContents | None) -> str | None:
    return None if row is None else row.nonce
