"""Lines that repeat are logged a few times and then once a minute, with counts that add up."""

from __future__ import annotations

import asyncio
import contextlib
from functools import partial

import pytest
from structlog.testing import capture_logs

from ringcast import DurableActor, Every, Node, StoreError, tell
from ringcast._timing import repeated_lines as rule
from ringcast._timing.repeated_lines import BURST, PERIOD, RepeatedLines, repeated_lines
from ringcast.logger import get_logger, recent_warnings
from ringcast.testing import cluster, run, simulated


def test_a_flood_is_logged_once_a_minute_and_a_later_one_at_once() -> None:
    async def main() -> None:
        lines, written = RepeatedLines(), list[tuple[int, int]]()

        def write(second: int, skipped: int) -> None:
            written.append((second, skipped))

        for second in range(0, 170, 2):
            lines.offer("a", "full", partial(write, second))
            await asyncio.sleep(2.001)
        await asyncio.sleep(2 * PERIOD)
        lines.offer("a", "full", partial(write, 290))
        assert written == [*((2 * n, 0) for n in range(BURST)), (58, 19), (118, 29), (168, 24), (290, 0)]

    run(main)


def test_without_a_loop_the_next_line_has_the_count(monkeypatch: pytest.MonkeyPatch) -> None:
    lines, written = RepeatedLines(), list[int]()
    for now in (0.0, 1.0, 2.0, 61.0, 62.0, 500.0):
        monkeypatch.setattr(rule, "monotonic", partial(float, now))
        lines.offer("a", "full", written.append, burst=1)
    assert written == [0, 2, 1]


def test_a_kind_that_is_forgotten_writes_its_count(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(rule, "KINDS_MAX", 2)
    lines, written = RepeatedLines(), list[int]()
    for kind in "aaaabc":
        lines.offer("a", kind, written.append, burst=1)
    assert written == [0, 0, 2, 0]


def test_only_warnings_and_the_errors_of_the_store_are_left_out() -> None:
    log = get_logger("ringcast").bind(node="flooded")
    with capture_logs() as logs:
        for _ in range(30):
            log.warning("warned")
            log.error("store", exc_info=StoreError("down"))
            log.error("bug", exc_info=KeyError())
            log.bind(trace="").warning("the application's")
        repeated_lines.flush("flooded")
    events = [entry["event"] for entry in logs]
    assert [events.count(one) for one in ("warned", "store", "bug", "the application's")] == [11, 11, 30, 30]
    assert [entry["skipped"] for entry in logs[-2:]] == [19, 19]
    assert {one.times for one in recent_warnings("flooded")} == {30}


class Meter(DurableActor[int]):
    async def wind_up(self) -> None:
        await self.context.remind("tick", Every(1), self.add)

    async def add(self) -> None:
        self.state += 1


@simulated
async def test_an_outage_of_the_store_logs_few_lines_and_counts_the_rest() -> None:
    async def call(node: Node, key: int) -> None:
        await tell(node.ref(Meter, key).add)
        with contextlib.suppress(StoreError):
            await node.ref(Meter, key).add()

    async def load(node: Node) -> None:
        await asyncio.gather(*(call(node, key) for key in range(60)))

    async with cluster(1) as c:
        for key in range(15):
            await c.ref(Meter, key).wind_up()
        await c.degrade_store(refuses=1)
        await c.node(0).run(load)
        await asyncio.sleep(3)
        letters = c.node(0).dead_letters.total
    events = [entry.event for entry in c.sim.log]
    assert max(map(events.count, events)) == BURST + 1
    dead = [entry.values for entry in c.sim.log if entry.event == "dead letter"]
    assert sum(1 + values.get("skipped", 0) for values in dead) == letters > 40
