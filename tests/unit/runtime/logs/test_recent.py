"""A node's recent lines are bounded, and a reader gets each of them once or is told that it was dropped."""

import random
import tracemalloc

import pytest

from ringcast.runtime.logs import recent
from ringcast.runtime.logs.recent import KEPT_BYTES, TEXT_MAX, LineOrigin, RecentLog

NODE = LineOrigin("n")


def read_all(log: RecentLog, began: float | None = None, after: int = 0) -> tuple[list[str], int, float, int]:
    """Return the lines, the number of dropped ones, and where to continue."""
    lines: list[str] = []
    dropped = 0
    while True:
        page = log.read(began, after)
        began, after = page["began"], page["after"]
        lines += [line for row in page["rows"] for line in row["text"].split("\n")]
        dropped += page["dropped"]
        if after == page["end"]:
            return lines, dropped, began, after


@pytest.mark.parametrize("seed", range(5))
def test_each_line_is_read_once_or_counted(seed: int, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(recent, "KEPT_BYTES", 20_000)
    monkeypatch.setattr(recent, "PAGE_BYTES", 2000)
    rng = random.Random(seed)
    log = RecentLog()
    written = 0
    seen: list[int] = []
    dropped = 0
    began, after = None, 0
    for _ in range(30):
        for _ in range(rng.choice([0, 3, 100])):
            count = rng.randint(1, 9)
            text = "\n".join(map(str, range(written, written + count)))
            log.add(LineOrigin("n", rng.choice("aaaabc")), 20, text, is_printed=True)
            written += count
        if rng.random() < 0.2:
            log.forget("b")
        lines, missed, began, after = read_all(log, began, after)
        seen += map(int, lines)
        dropped += missed
        assert len(seen) + dropped == written
    assert seen == sorted(set(seen))
    assert dropped


def test_a_flood_leaves_the_lines_of_others() -> None:
    log = RecentLog()
    log.add(NODE, 40, "important")
    for number in range(200):
        log.add(LineOrigin("n", "job", "1"), 20, f"{number:60000}", is_printed=True)
    lines, dropped, _, _ = read_all(log)
    assert (lines[0], lines[-1].strip()) == ("important", "199")
    assert dropped == 201 - len(lines) > 100


def test_many_jobs_that_print_much_leave_the_traceback_of_another() -> None:
    log = RecentLog()
    log.add(LineOrigin("n", "job", "failed"), 40, "Traceback")
    for number in range(200):
        log.add(LineOrigin("n", "job", str(number % 10)), 20, f"{number:60000}", is_printed=True)
    lines, dropped, _, _ = read_all(log)
    assert (lines[0], lines[-1].strip()) == ("Traceback", "199")
    assert dropped == 201 - len(lines) > 100


def test_a_flood_of_warnings_displaces_older_warnings() -> None:
    log = RecentLog()
    for number in range(200):
        log.add(LineOrigin("n", "job", str(number % 10)), 30, f"{number:60000}")
    log.add(NODE, 20, "printed", is_printed=True)
    lines, dropped, _, _ = read_all(log)
    assert [line.strip() for line in lines] == [*map(str, range(dropped, 200)), "printed"]


@pytest.mark.parametrize("origins", [1, 100, 20_000])
def test_the_bound_is_one_of_real_memory(origins: int) -> None:
    log = RecentLog()
    tracemalloc.start()
    try:
        for number in range(20_000):
            log.add(LineOrigin("n", f"actor {number % origins}"), 20, f"line {number}")
        assert tracemalloc.get_traced_memory()[0] < 1.1 * KEPT_BYTES
    finally:
        tracemalloc.stop()


def test_a_huge_record_keeps_its_beginning_and_its_end() -> None:
    log = RecentLog()
    log.add(NODE, 20, f"first{'x' * 10_000_000}last \udcff")
    (line,), *_ = read_all(log)
    assert line.startswith("first")
    assert line.endswith("last \\udcff")
    assert "characters are left out" in line
    assert len(line) <= TEXT_MAX


def test_a_position_in_an_earlier_process_counts_for_nothing() -> None:
    log = RecentLog()
    log.add(NODE, 20, "new")
    assert read_all(log, began=0.5, after=70)[:2] == (["new"], 0)


def test_setting_the_clock_moves_all_lines(monkeypatch: pytest.MonkeyPatch) -> None:
    log = RecentLog()
    before = log.read(None, 0)
    monkeypatch.setattr(recent, "unix_time", lambda: before["unix_time"] + 3600)
    assert log.read(None, 0)["unix_time"] == pytest.approx(before["unix_time"] + 3600, abs=30, rel=0)
