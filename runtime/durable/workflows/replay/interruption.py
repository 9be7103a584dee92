"""Interrupts one step, without cancelling the handler whose task runs it."""

from __future__ import annotations

import asyncio
from typing import Any


class Interrupted(BaseException):
    """Ends the work of a step whose run was cancelled."""


class Interruptible:
    """A block that another task may end with `Interrupted`. Other cancellations pass, as in a timeout."""

    __slots__ = ("_cancelling", "_has_cancelled", "_planned", "_task")

    def __init__(self, task: asyncio.Task[Any]) -> None:
        """Prepare a block of the running task."""
        self._task, self._cancelling, self._has_cancelled = task, task.cancelling(), False
        self._planned: asyncio.Handle | None = None

    def interrupt(self) -> None:
        """Cancel what the block awaits, from the next loop iteration: the task itself may be calling this."""
        self._planned = self._task.get_loop().call_soon(self._cancel)

    def _cancel(self) -> None:
        self._has_cancelled = self._task.cancel()

    def __enter__(self) -> None:
        """Do nothing."""

    def __exit__(self, kind: type[BaseException] | None, error: BaseException | None, _: object) -> None:
        """Take the block's own cancellation back, and raise `Interrupted` in its place."""
        if self._planned is not None:
            self._planned.cancel()
            is_only_cause = self._has_cancelled and self._task.uncancel() <= self._cancelling
            if is_only_cause and isinstance(error, asyncio.CancelledError):
                raise Interrupted from error
