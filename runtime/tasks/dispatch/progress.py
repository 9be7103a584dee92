"""`Progress`: shows how far a map is, as a bar on a terminal and as log lines elsewhere."""

import asyncio
import sys
from typing import TYPE_CHECKING, ClassVar

from ringcast._timing.clock import monotonic
from ringcast.logger import get_logger

if TYPE_CHECKING:
    import rich.progress

LOG_SECONDS = 10.0


class Progress:
    """The progress display of one map."""

    _bars: ClassVar[rich.progress.Progress | None] = None
    """The display that concurrent maps share, because a terminal has room for only one."""
    _open_bars: ClassVar[int] = 0

    def __init__(self, label: str, total: int | None) -> None:
        """Begin to show progress; `total` is None if the number of items is unknown."""
        self._label = label
        self._total = total
        self._done = 0
        self._began = monotonic()
        self._is_finished = False
        is_terminal = sys.stderr and sys.stderr.isatty()
        self._bar = self._add_bar() if is_terminal else None
        if self._bar is None:
            self._timer = asyncio.get_running_loop().call_later(LOG_SECONDS, self._log)

    def update(self, done: int, *, is_finished: bool) -> None:
        """Record the number of finished items."""
        if self._is_finished:
            return
        self._done = done
        self._is_finished = is_finished
        if self._bar is not None and Progress._bars is not None:
            Progress._bars.update(self._bar, completed=done)
            if is_finished:
                Progress._open_bars -= 1
            if not Progress._open_bars:
                Progress._bars.stop()
                Progress._bars = None
        elif is_finished:
            self._timer.cancel()
            self._log()

    def _log(self) -> None:
        seconds = round(monotonic() - self._began, 1)
        get_logger("ringcast").info(
            "map progress", map=self._label, done=self._done, total=self._total, seconds=seconds
        )
        if not self._is_finished:
            self._timer = asyncio.get_running_loop().call_later(LOG_SECONDS, self._log)

    def _add_bar(self) -> rich.progress.TaskID:
        from rich import console, progress  # late: slow to import

        if Progress._bars is None:
            Progress._bars = progress.Progress(
                progress.TextColumn("{task.description}", markup=False),
                progress.BarColumn(),
                progress.MofNCompleteColumn(),
                progress.TimeRemainingColumn(elapsed_when_finished=True),
                console=console.Console(stderr=True),
                redirect_stdout=sys.stdout.isatty(),
            )
            Progress._bars.start()
        Progress._open_bars += 1
        return Progress._bars.add_task(self._label, total=self._total)
