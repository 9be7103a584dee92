"""Measured figures, the promises that they check, and helpers that compute them from the nodes' reports."""

from __future__ import annotations

import math
from collections.abc import Iterable, Sequence
from dataclasses import dataclass, field
from typing import Any

from .actors import Effect

__all__ = ["Ask", "Figure", "Move", "Pauses", "epochs_gone_back", "none_of", "quantile", "seconds", "within"]


@dataclass(frozen=True, slots=True)
class Figure:
    """A line of the table. A figure of speed or cost depends on the machine, so it has no promise and no verdict.

    Attributes:
        what: What was measured.
        measured: The result.
        promise: What the result must be on any machine.
        is_kept: Whether it was so, or None if it could not be measured here.
    """

    what: str
    measured: str
    promise: str = ""
    is_kept: bool | None = None

    @property
    def verdict(self) -> str:
        """The last column of the table."""
        return {True: "yes", False: "NO", None: "not here" if self.promise else ""}[self.is_kept]


def within(what: str, took: float, limit: float) -> Figure:
    """Return the figure of a duration that must not exceed a limit, both in seconds."""
    return Figure(what, f"{took:.1f} s", f"<= {limit:.0f} s", took <= limit)


def none_of(what: str, found: Sequence[str], among: str = "") -> Figure:
    """Return the figure of something that must never happen, with the first example of it."""
    return Figure(what, f"{len(found)}{among}" + (f", such as {found[0]}"[:300] if found else ""), "0", not found)


@dataclass(frozen=True, slots=True)
class Ask:
    """An ask and its outcome. Times are on the machine's monotonic clock.

    Attributes:
        key: The worker's key.
        call: A unique id.
        sent: When the ask was sent.
        replied: When the reply or error arrived.
        pid: The process that ran the turn. This and the next three fields are None if the ask failed.
        epoch: The activation's epoch.
        began: When the turn began.
        ended: When the turn ended.
        error: Why the ask failed.
    """

    key: int
    call: str
    sent: float
    replied: float
    pid: int | None
    epoch: int | None
    began: float | None
    ended: float | None
    error: str | None


@dataclass(frozen=True, slots=True)
class Move:
    """The delay of the first ask to a moved actor, and the start time of that ask's turn."""

    key: int
    at: float
    pause: float


@dataclass(slots=True)
class Pauses:
    """The delays of asks, excluding the time spent in turns.

    A delay runs from the send, or from the end of the previous turn if that is later, to the start of the ask's turn.
    The delay of the first ask to a new activation is the cost of the move.
    """

    moves: list[Move] = field(default_factory=list[Move])
    others: list[Move] = field(default_factory=list[Move])

    @classmethod
    def of(cls, asks: Iterable[Ask]) -> Pauses:
        """Compute the delays from answered asks, given in any order."""
        found = cls()
        last: dict[int, tuple[float, int]] = {}
        for ask in sorted((ask for ask in asks if ask.began is not None), key=lambda ask: ask.began or 0.0):
            assert ask.began is not None, "the others were left out"
            assert ask.ended is not None
            assert ask.epoch is not None
            if ask.key in last:
                ended, epoch = last[ask.key]
                waited = Move(ask.key, ask.began, max(0.0, ask.began - max(ask.sent, ended)))
                (found.others if epoch == ask.epoch else found.moves).append(waited)
            last[ask.key] = ask.ended, ask.epoch
        return found


def epochs_gone_back(effects: Sequence[Effect]) -> list[str]:
    """Describe each heartbeat that arrived after one with the same key and a later epoch."""
    latest: dict[int, Effect] = {}
    wrong: list[str] = []
    for effect in effects:
        at, key, epoch, pid = effect
        before = latest.get(key, effect)
        if epoch < before[2]:
            later = f"{at - before[0]:.3f} s after epoch {before[2]} of process {before[3]}"
            wrong.append(f"key {key}: epoch {epoch} of process {pid} {later}")
        else:
            latest[key] = effect
    return wrong


def quantile(values: Sequence[float], share: float) -> float:
    """Return a quantile of the values, or nan if there are none."""
    return sorted(values)[max(0, math.ceil(len(values) * share) - 1)] if values else math.nan


def seconds(values: Sequence[float]) -> str:
    """Return quantiles for the table."""
    if not values:
        return "nothing was measured"
    p50, p99 = quantile(values, 0.5), quantile(values, 0.99)
    return f"p50 {p50:.2f} s, p99 {p99:.2f} s, slowest {max(values):.2f} s"


def asks_of(told: dict[str, Any]) -> list[Ask]:
    """Return the asks that a node process reports."""
    return [Ask(*row) for row in told["rows"]]
