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


async def kept_of(*writes: str, pause: float) -> list[str]:
    log = RecentLog()
    keeper = LineKeeper(log, LineOrigin("n"))
    printed = PrintedLines()
    for text in writes:
        printed.add(text.encode(), keeper)
        await asyncio.sleep(pause)
    printed.finish()
    return read_all(log)[0]


@pytest.mark.parametrize("pause", [0, 2])
@pytest.mark.parametrize(
    ("writes", "line"),
    [
        (["the row 7,ann\r has no price\n"], "the row 7,ann\r has no price"),
        (["loading the model", "\r1 %", "\r2 %", "\n"], "loading the model\r2 %"),
        (["done", "\r", "\n"], "done\r"),
    ],
    ids=["value", "before a bar", "lone return"],
)
@simulated
async def test_text_that_is_no_frame_is_kept(writes: list[str], line: str, pause: float) -> None:
    assert await kept_of(*writes, pause=pause) == [line]


@pytest.mark.parametrize("pause", [0, 2])
@simulated
async def test_a_bar_below_another_does_not_keep_its_frames(pause: float) -> None:
    inner = [text for step in range(20) for text in ("\n", f"\rbatch {step}", "\x1b[A")]
    writes = ["\repoch 0", *inner, "\repoch 1", "\n"]
    assert await kept_of(*writes, pause=pause) == ["epoch 0", "epoch 1"]
