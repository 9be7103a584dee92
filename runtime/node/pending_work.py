"""Logs what a leaving node waits for, so that a slow exit is not mistaken for a hang."""

import asyncio
import contextlib
import itertools
from collections.abc import Generator, Iterator

from ..activation.cell import Cell
from ..activation.host import Host
from ..flow.slices import CHECK, SlicedWork

FIRST_REPORT = 0.25
"""Seconds before the first report. Most nodes have left by then."""
REPORT_EVERY = 5.0
NAMES_MAX = 5


@contextlib.contextmanager
def reporting_pending_work(host: Host, seconds: float, *, is_interrupted: bool) -> Generator[None]:
    """Log the running handlers periodically while the block runs; as warnings if the program was interrupted."""
    timer: asyncio.TimerHandle

    def report() -> None:
        nonlocal timer
        timer = host.loop.call_later(REPORT_EVERY, report)
        host.run_in_slices(find_and_log())

    def find_and_log() -> SlicedWork:
        running: list[str] = []
        for cell in host.walk():
            running += itertools.islice(_running(cell), NAMES_MAX - len(running))
            if len(running) == NAMES_MAX:
                break
            yield CHECK

        log = host.log.warning if is_interrupted and running else host.log.info
        log(
            "node is leaving; a second Ctrl-C ends it at once",
            waits_for=running or ["the other members"],
            drain_timeout=seconds,
        )

    timer = host.loop.call_later(FIRST_REPORT, report)
    try:
        yield
    finally:
        timer.cancel()


def _running(cell: Cell) -> Iterator[str]:
    if cell.current is not None:
        yield f"{cell.name}.{cell.current.message.name}"
    elif cell.side:
        yield from (f"{cell.name}.{envelope.message.name}" for envelope, *_ in cell.side.values())
    elif cell.task is not None:
        yield f"{cell.name} to stop"
