"""Of a line that is drawn again and again, the log keeps what a terminal would show."""

import asyncio
import random

import pytest

from ringcast.runtime.logs.keeping import LineKeeper
from ringcast.runtime.logs.recent import LineOrigin, RecentLog
from ringcast.runtime.workers.printed_lines import PrintedLines
from ringcast.testing import simulated
from tests.unit.runtime.logs.test_recent import read_all


@pytest.mark.parametrize("frame", ["\r{}", "{}\r"], ids=["return first", "return last"])
@simulated
async def test_only_the_last_frame_of_each_bar_is_kept(frame: str) -> None:
    rng = random.Random(frame)
    log = RecentLog()
    keeper = LineKeeper(log, LineOrigin("n"))
    printed = PrintedLines()
    expected: list[str] = []
    for bar in range(30):
        printed.add(f"before {bar}\r\n".encode(), keeper)
        frames = rng.randint(1, 8)
        for step in range(frames):
            printed.add(frame.format(f"bar {bar}: {step}").encode(), keeper)
            await asyncio.sleep(rng.choice([0, 0.1, 2]))
        printed.add(b"\n", keeper)
        expected += [f"before {bar}", f"bar {bar}: {frames - 1}"]
    lines, dropped, _, _ = read_all(log)
    assert ([line.removesuffix("\r") for line in lines], dropped) == (expected, 0)


@simulated
async def test_a_running_bar_shows_its_present_frame_and_dots_are_all_kept() -> None:
    log = RecentLog()
    keeper = LineKeeper(log, LineOrigin("n"))
    printed = PrintedLines()
    for data in (b"loading .", b".", b"\n", b"\r1 %", b"\r2 %", b"\r3 %"):
        printed.add(data, keeper)
        await asyncio.sleep(2)
    assert read_all(log)[0] == ["loading .", ".", "3 %"]
