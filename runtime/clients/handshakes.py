"""Computes the TLS handshakes of clients on a worker thread.

A handshake takes milliseconds, and anyone can request one. OpenSSL releases the GIL meanwhile, so the event loop keeps
serving calls.

Handshakes that have begun go first, then the newest. In arrival order, an overloaded node would begin each handshake
just before its timeout and complete none.
"""

import asyncio
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from queue import PriorityQueue

Action = Callable[[], None]


class HandshakeWorker:
    """Runs handshake steps one at a time. Its thread starts with the first step."""

    def __init__(self) -> None:
        self._thread = ThreadPoolExecutor(1, "ringcast handshakes")
        self._waiting: PriorityQueue[tuple[bool, int, Action, Action]] = PriorityQueue()
        self._submitted = 0
        self._is_stopped = False
        self._has_thread = True

    def submit(self, compute: Action, then: Action, *, is_first: bool) -> None:
        """Call `compute` on the thread and afterwards `then` on this loop. `is_first` marks a new handshake."""
        if self._is_stopped:
            return
        self._submitted += 1
        self._waiting.put((is_first, -self._submitted if is_first else self._submitted, compute, then))
        self._start_next().add_done_callback(self._continue)

    def _start_next(self) -> asyncio.Future[Action]:
        loop = asyncio.get_running_loop()
        if self._has_thread:
            try:
                return loop.run_in_executor(self._thread, self._compute_next)
            except RuntimeError:  # the main thread has ended, or the process may start no more threads
                self._has_thread = False
        computed: asyncio.Future[Action] = loop.create_future()
        computed.set_result(self._compute_next())
        return computed

    def _compute_next(self) -> Action:
        *_, compute, then = self._waiting.get_nowait()
        compute()
        return then

    def _continue(self, computed: asyncio.Future[Action]) -> None:
        if not self._is_stopped:
            computed.result()()

    def stop(self) -> None:
        """Drop the waiting steps and end the thread, which takes at most one step's time."""
        self._is_stopped = True
        self._thread.shutdown(cancel_futures=True)
