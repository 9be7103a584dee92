"""Interrupts the work of one step, without cancelling the handler whose task runs it."""

import asyncio
from typing import Any


class Interrupted(BaseException):
    """Ends the work of a step whose run was cancelled. The handler never sees it, and gets `RunCancelled` instead."""


class Interruptible:
    """A ``with`` block that can be ended from outside, and then raises `Interrupted`.

    It works like `asyncio.timeout`: it cancels its own task, and takes that cancellation back when the block ends. A
    cancellation from anybody else passes through as usual.
    """

    __slots__ = ("_cancel_requests_before", "_has_cancelled", "_scheduled_cancel", "_task")

    def __init__(self, task: asyncio.Task[Any]) -> None:
        """Prepare a block for `task`, which must be the running one."""
        self._task = task
        self._cancel_requests_before = task.cancelling()
        self._has_cancelled = False
        self._scheduled_cancel: asyncio.Handle | None = None

    def interrupt(self) -> None:
        """Cancel what the block awaits."""
        # Not at once: the caller may be the task itself, which might leave the block before it next awaits anything.
        self._scheduled_cancel = self._task.get_loop().call_soon(self._cancel)

    def _cancel(self) -> None:
        self._has_cancelled = self._task.cancel()

    def __enter__(self) -> None:
        """Enter the block."""

    def __exit__(self, kind: type[BaseException] | None, error: BaseException | None, _: object) -> None:
        """Take the block's own cancellation back, and raise `Interrupted` if nobody else has cancelled the task."""
        if self._scheduled_cancel is None:
            return
        self._scheduled_cancel.cancel()
        if not self._has_cancelled:
            return
        is_only_cause = self._task.uncancel() <= self._cancel_requests_before
        if is_only_cause and isinstance(error, asyncio.CancelledError):
            raise Interrupted from error
