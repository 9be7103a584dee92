"""The state machines that divide a rate limit among the members. No I/O.

The owner hands out *shares* of at most a tenth of the limit. A share counts in full until its member says how much of
it was used, and that part counts for one more period. So no delay can put more than the limit into one period.

A lost member cannot report what it used. The owner therefore gives all members a *checkpoint*: the entries so far, and
a *reserve* that it may hand out before the next checkpoint. A new owner assumes that the whole reserve was just used.
"""

import heapq
import math
from collections import deque
from collections.abc import Callable
from typing import Any, NamedTuple

from ..roll_call import Entry, MemberState, Rules

DRIFT = 1.01
"""The factor by which periods are stretched, because clock rates may differ by half a percent each way."""

RESERVE_SECONDS = 5.0
"""A reserve lasts at least this long at the full rate. Raising it saves messages, and wastes more with each owner."""

GATHER = 0.02
"""The fraction of a period for which a member waits to get a whole share instead of a part."""

CHECKPOINT_ROWS = 32


def share_max(limit: int) -> int:
    """Return the size of the largest share."""
    return max(limit // 10, 1)


class Checkpoint(NamedTuple):
    """An upper bound of a limiter's use. `used` has pairs of time and count, oldest first."""

    version: list[int]
    period: float
    reserve: int
    used: list[list[Any]]

    def flipped(self, now: float) -> Checkpoint:
        """Convert times to ages, in which form they are sent, or ages back to times."""
        return self._replace(used=[[now - when, count] for when, count in self.used])


class Window:
    """The owner's record of one limiter."""

    def __init__(self, period: float) -> None:
        self.limit = 1
        self.period = period
        self.used: deque[list[Any]] = deque()
        self.shares: dict[str, int] = {}
        self.total = 0
        """The sum of `used` and `shares`."""
        self.wanted: dict[str, int] = {}
        self.told_full: set[str] = set()
        self.reserve = 0
        self.checkpoint: Checkpoint | None = None
        self.unconfirmed: set[str] = set()
        self.due = math.inf

    def close_share(self, node: str, unused: int, now: float) -> None:
        """Count the used part of a member's share as entered now."""
        if count := self.shares.pop(node) - unused:
            self.used.append([now, count])
        self.total -= unused
        self.reserve += unused

    def expire(self, now: float) -> None:
        """Forget the entries that are older than the period."""
        while self.used and self.used[0][0] + self.period * DRIFT <= now:
            self.total -= self.used.popleft()[1]

    def free_at(self, count: int) -> float:
        """Return when `count` entries are free; infinity if that depends on open shares."""
        lacking = self.total + count - self.limit
        when = -math.inf
        for used_at, used in self.used:
            if lacking <= 0:
                break
            lacking = lacking - used
            when = used_at + self.period * DRIFT
        return when if lacking <= 0 else math.inf


class LimiterRules(Rules):
    """The owner's state machine, which hands out shares of each limit."""

    def __init__(self, epoch: int) -> None:
        super().__init__(epoch)
        self.windows: dict[str, Window] = {}
        self._inherited: dict[str, Checkpoint] = {}
        self._version = 0
        self._timers: list[tuple[float, str]] = []

    def tick(self, now: float) -> None:
        """Hand out what has become free, and forget idle limiters."""
        while self._timers and self._timers[0][0] <= now:
            due, name = heapq.heappop(self._timers)
            if (window := self.windows.get(name)) is not None and window.due == due:
                window.due = math.inf
                self._serve(name, now)
        self.deadline = self._timers[0][0] if self._timers else math.inf

    def _join(self, node: str, report: Any, now: float) -> None:
        checkpoints, requests = report
        for name, fields in checkpoints.items():
            checkpoint = Checkpoint(*fields).flipped(now)
            if self.is_open:
                self._notify(node, ["forget", name])
            elif checkpoint.version >= self._inherited.get(name, checkpoint).version:
                self._inherited[name] = checkpoint
        for name, window in self.windows.items():
            if window.checkpoint is not None:
                self._notify(node, ["checkpoint", name, *window.checkpoint.flipped(now)])
        for request in requests:
            self._apply(node, request, now)

    def _open(self, now: float) -> None:
        for name, checkpoint in self._inherited.items():
            window = self.windows.setdefault(name, Window(checkpoint.period))
            window.used.extend([*checkpoint.used, [now, checkpoint.reserve]] if checkpoint.reserve else checkpoint.used)
            window.total = sum(count for _, count in window.used)
            self._checkpoint(name, 0, now)  # dates the old reserve, so that it expires however often owners change
        self._inherited = {}
        for name in list(self.windows):
            self._serve(name, now)

    def _apply(self, node: str, request: Entry, now: float) -> None:
        word, name, *values = request
        if word == "want":
            wanted = self.windows.setdefault(name, Window(values[1]))
            wanted.limit, wanted.period, wanted.wanted[node] = values
        elif (window := self.windows.get(name)) is None:
            return
        elif word == "rate":
            window.limit, window.period = values
            window.told_full.discard(node)
        elif word == "return":
            window.close_share(node, values[0], now)
        elif window.checkpoint is not None and values[0] == window.checkpoint.version:
            window.unconfirmed.discard(node)
        self._serve(name, now)

    def _drop(self, nodes: list[str], now: float) -> None:
        for name, window in list(self.windows.items()):
            for node in nodes:
                window.wanted.pop(node, None)
                window.unconfirmed.discard(node)
                window.told_full.discard(node)
                if node in window.shares:
                    window.close_share(node, 0, now)
            self._serve(name, now)

    def _serve(self, name: str, now: float) -> None:
        if not self.is_open:
            return
        window = self.windows[name]
        window.expire(now)
        due = self._hand_out(name, window, now)
        if not window.wanted and not window.shares:
            if not window.used:
                del self.windows[name]
                for node in self.channels:
                    self._notify(node, ["forget", name])
                return
            due = window.used[-1][0] + window.period * DRIFT
        if due < window.due:
            window.due = due
            heapq.heappush(self._timers, (due, name))
            self.deadline = self._timers[0][0]

    def _hand_out(self, name: str, window: Window, now: float) -> float:
        """Give shares to the members in the order in which they asked; return when to try again."""
        for node, wanted in list(window.wanted.items()):
            count = min(wanted, window.limit - window.total)
            if count <= 0:
                for waiting in window.wanted:
                    if waiting not in window.told_full:
                        window.told_full.add(waiting)
                        self._notify(waiting, ["full", name])
                return window.free_at(1)
            if count < wanted and (whole := window.free_at(wanted)) < now + min(window.period, 1.0) * GATHER:
                return whole
            if count > window.reserve or window.checkpoint is None or window.checkpoint.period < window.period:
                at_full_rate = int(window.limit * RESERVE_SECONDS / window.period)
                self._checkpoint(name, max(count, share_max(window.limit), at_full_rate), now)
            if window.unconfirmed:
                break
            del window.wanted[node]
            window.told_full.discard(node)
            window.shares[node] = count
            window.total += count
            window.reserve -= count
            self._notify(node, ["share", name, count])
        return math.inf

    def _checkpoint(self, name: str, reserve: int, now: float) -> None:
        window = self.windows[name]
        rows: dict[float, list[Any]] = {}
        for when, count in window.used:  # merge neighbours, under the later time
            row = rows.setdefault(when // (window.period / CHECKPOINT_ROWS), [when, 0])
            row[:] = when, row[1] + count
        self._version += 1
        window.reserve = reserve
        window.unconfirmed = set(self.channels)
        undated = reserve + sum(window.shares.values())
        window.checkpoint = Checkpoint([self.epoch, self._version], window.period, undated, list(rows.values()))
        notice = ["checkpoint", name, *window.checkpoint.flipped(now)]
        for node in self.channels:
            self._notify(node, notice)


class Allowance:
    """A member's state for one limiter.

    Attributes:
        size: The size of the open share, or 0.
        left: The entries that are left of it. The member takes one by decrementing this.
        request: The request for a share that is still unanswered.
        is_full: Whether the owner has said that this request has to wait.
    """

    def __init__(self, on_changed: Callable[[], None]) -> None:
        self.on_changed = on_changed
        self.size = self.left = 0
        self.request: Entry | None = None
        self.is_full = False


class LimiterState(MemberState):
    """A member's state machine, which requests shares and reports their use."""

    def __init__(self) -> None:
        super().__init__()
        self.allowances: dict[str, Allowance] = {}
        """By name. One may be removed when it has neither a share nor a request."""
        self._checkpoints: dict[str, Checkpoint] = {}

    @property
    def is_in_use(self) -> bool:
        """Whether this member uses a limiter or keeps a checkpoint."""
        return bool(self.allowances or self._checkpoints)

    def period_of(self, name: str) -> float | None:
        """Return the period of a limiter whose entries still count anywhere in the cluster, or None."""
        return self._checkpoints[name].period if name in self._checkpoints else None

    def want(self, name: str, limit: int, period: float, waiting: int) -> None:
        """Ask for a share for `waiting` entries. It is larger if the previous share has just been used up."""
        allowance = self.allowances[name]
        if allowance.request is None:
            allowance.request = ["want", name, limit, period, min(max(waiting, 4 * allowance.size), share_max(limit))]
            self.give_back(name)
            self._request(allowance.request)

    def set_rate(self, name: str, limit: int, period: float) -> None:
        """Apply a new rate to the request that is waiting, if there is one."""
        allowance = self.allowances[name]
        if allowance.request is not None:
            allowance.request = ["want", name, limit, period, allowance.request[-1]]
            allowance.is_full = False
            self._request(["rate", name, limit, period])

    def give_back(self, name: str) -> None:
        """Close the open share, if there is one."""
        allowance = self.allowances[name]
        if allowance.size:
            self._request(["return", name, allowance.left])
            allowance.size = allowance.left = 0

    def _owner_changed(self) -> None:
        for allowance in self.allowances.values():
            allowance.size = allowance.left = 0

    def _report(self, now: float) -> Any:
        checkpoints = {name: list(checkpoint.flipped(now)) for name, checkpoint in self._checkpoints.items()}
        return [checkpoints, [one.request for one in self.allowances.values() if one.request is not None]]

    def _apply(self, notice: Entry, now: float) -> None:
        word, name, *values = notice
        if word == "checkpoint":
            self._checkpoints[name] = Checkpoint(*values).flipped(now)
            self._request(["confirm", name, values[0]])
        elif word == "forget":
            self._checkpoints.pop(name, None)
        else:
            allowance = self.allowances[name]
            allowance.is_full = word == "full"
            if word == "share":
                allowance.request = None
                allowance.size = allowance.left = values[0]
            allowance.on_changed()
