"""What a room has committed and who is in it, in plain Python, and the checks of what readers were told.

Each turn of a room computes its list's next `Contents` here, and saves their number as its state. The story watches the
store for those numbers. So the model knows what was committed and when, without reading any stored list.
"""

from __future__ import annotations

import math
import re
from dataclasses import dataclass, field
from typing import NamedTuple

Item = tuple[int, int, int]
"""The generation of its list, its index in that generation, and the number of the turn that has appended it."""

STALE_MAX = 30.0 * 1.02
"""Seconds after its removal from which an item must not be delivered. Simulated clocks may be 1 % slow."""

STALE_MAX_WITHOUT_FAULTS = 1.2


class Contents(NamedTuple):
    """A list after a turn. A list begins a new generation whenever it has been empty."""

    generation: int = -1
    items: tuple[Item, ...] = ()

    def appended(self, turn: int, count: int) -> Contents:
        generation, start = (self.generation, self.items[-1][1] + 1) if self.items else (turn, 0)
        return Contents(generation, self.items + tuple((generation, start + n, turn) for n in range(count)))

    def trimmed(self, keep: int) -> Contents:
        return Contents(self.generation, self.items[-keep:] if keep else ())


class Delivery(NamedTuple):
    """An item that a reader got, and by how much its `missed` had grown since the one before."""

    at: float
    item: Item
    missed: int


@dataclass
class ListModel:
    """The history of one room's list."""

    after_turn: list[Contents] = field(default_factory=lambda: [Contents()])
    """By the number of the turn, committed or not."""
    committed: Contents = field(default_factory=Contents)
    added_at: dict[Item, float] = field(default_factory=dict[Item, float])
    """In the order of the commits."""
    removed_at: dict[Item, float] = field(default_factory=dict[Item, float])

    def note_write(self, now: float, payload: bytes | None) -> None:
        """Take a write that the store has committed to the room's row. A deletion has no turn's number."""
        turn = re.search(rb"<turn (\d+)>", payload or b"")
        contents = self.after_turn[int(turn[1]) if turn else 0]
        for item in set(self.committed.items) - set(contents.items):
            self.removed_at[item] = now
        for item in contents.items:
            self.added_at.setdefault(item, now)
        self.committed = contents

    def check(self, deliveries: list[Delivery], stale_max: float) -> None:
        """Check all that one reader got, who began before the first item and has had time to reach the last."""
        order = list(self.added_at)
        place_of = {item: place for place, item in enumerate(order)}
        next_place = 0
        previous = None
        for at, item, missed in deliveries:
            assert self.added_at.get(item, math.inf) <= at, f"uncommitted: {item} at {at}"
            assert at <= self.removed_at.get(item, math.inf) + stale_max, f"removed long before: {item} at {at}"
            assert place_of[item] >= next_place, f"repeated or out of order: {item} at {at}"
            for skipped in order[next_place : place_of[item]]:
                assert self.removed_at.get(skipped, math.inf) <= at, f"skipped: {skipped} at {at}"
            if previous is not None and previous[0] == item[0]:
                assert missed == item[1] - previous[1] - 1, f"miscounted: {missed} between {previous} and {item}"
            next_place = place_of[item] + 1
            previous = item
        unread = [item for item in order[next_place:] if item not in self.removed_at]
        assert not unread, f"never delivered: {unread[:3]}"


@dataclass
class Visit:
    """One entry of a presence. Its value is a number that only grows."""

    process: tuple[str, int]
    value: int = 0
    ended_at: float = math.inf


@dataclass
class OnlineList:
    """What one subscriber has made of its changes."""

    process: tuple[str, int]
    values: dict[str, int] = field(default_factory=dict[str, int])
    highest: dict[str, int] = field(default_factory=dict[str, int])
    removals: list[tuple[float, str]] = field(default_factory=list[tuple[float, str]])

    def apply(self, now: float, changes: dict[str, int | None]) -> None:
        for id, value in changes.items():
            assert value != self.values.get(id), f"no change: {id} at {now}"
            if value is None:
                del self.values[id]
                self.removals.append((now, id))
            else:
                assert value >= self.highest.get(id, 0), f"an older value: {id} at {now}"
                self.values[id] = self.highest[id] = value

    def check(self, visits: dict[str, Visit], running: set[tuple[str, int]], steady: set[tuple[str, int]]) -> None:
        """Check the list at rest. The `steady` processes are those of the `running` that were always members."""
        for at, id in self.removals:
            visit = visits.get(id)
            if visit is not None and visit.process in steady:
                assert visit.ended_at <= at, f"vanished: {visit} at {at}"
        if self.process in running:
            present = {
                id: one.value for id, one in visits.items() if one.process in running and one.ended_at == math.inf
            }
            assert self.values == present, f"ghosts or absentees on {self.process}"
