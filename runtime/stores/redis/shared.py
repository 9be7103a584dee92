"""One connection to Redis for a store and its registers, for a server that has no second one for each node.

A register must not wait for the application's event loop, and the store is used without a membership. So the connection
lives on a thread of its own, from the first command until all who have used it are closed.
"""

import asyncio
import threading
from collections.abc import Callable, Coroutine
from concurrent.futures import Future
from typing import Any

from ringcast._timing.clock import keep_real_time

from .pool import FairPool


class _Line(FairPool):
    """Lets one caller at a time queue at a pool. Whoever asks that pool itself has at most two commands ahead."""

    def __init__(self, pool: Any) -> None:
        super().__init__(pool)
        self.ahead = FairPool(pool)

    async def get_connection(self) -> Any:
        await self._wait_for_place(self._free, asyncio.get_running_loop().time() + float(self._pool.timeout))
        try:
            return await self.ahead.get_connection()
        finally:
            self._free.release()

    async def release(self, connection: Any) -> None:
        await self.ahead.release(connection)


class _Thread:
    """The thread of a connection, which runs until `stop`."""

    def __init__(self, pool: Any) -> None:
        self.line = _Line(pool)
        self._stop = asyncio.Event()
        self._ended = Future[None]()
        self._ended.set_running_or_notify_cancel()  # so that a waiter's cancellation leaves it alone
        self.loop = asyncio.SelectorEventLoop()
        keep_real_time(self.loop)
        self.thread = threading.Thread(target=self._run, name="ringcast redis", daemon=True)
        self.thread.start()

    def _run(self) -> None:
        try:
            with asyncio.Runner(loop_factory=lambda: self.loop) as runner:
                runner.run(self._serve())
        finally:
            self._ended.set_result(None)

    async def _serve(self) -> None:
        await self._stop.wait()
        await self.line.ahead.aclose()
        if commands := asyncio.all_tasks() - {asyncio.current_task()}:
            await asyncio.wait(commands)  # the loop's end would cancel them, and so their callers
            await self.line.ahead.aclose()

    async def stop(self) -> None:
        self.loop.call_soon_threadsafe(self._stop.set)
        await asyncio.wrap_future(self._ended)
        self.thread.join()


async def _result_in_turn[T](result: Future[T]) -> T:
    """Return the result of a command, after the callers of earlier commands on this loop have got theirs."""
    reply = asyncio.wrap_future(result)
    if reply.done():
        # asyncio passes a finished result on at once. An earlier command needs two iterations of the loop: the first
        # completes its future, and the second wakes its caller.
        reply.exception()  # so that asyncio does not log it if the caller is cancelled meanwhile
        await asyncio.sleep(0)
        await asyncio.sleep(0)
    return await reply


class SharedConnection:
    """Runs the commands of a store and of its registers, which may call from different threads."""

    def __init__(self, make_pool: Callable[[], Any]) -> None:
        """Connect to nothing yet. `make_pool` returns a new `BlockingConnectionPool` with one connection."""
        self._make_pool = make_pool
        self._lock = threading.Lock()
        self._running: _Thread | None = None
        self._users: set[object] = set()

    async def run[T](
        self, user: object, work: Callable[[FairPool], Coroutine[Any, Any, T]], *, is_urgent: bool = False
    ) -> T:
        """Run `work` on the connection's thread, with the pool. If it `is_urgent`, it passes the work that waits."""
        with self._lock:
            if self._running is None or not self._running.thread.is_alive():  # a fork leaves threads behind
                self._running = _Thread(self._make_pool())
            self._users.add(user)
            line = self._running.line
            loop = self._running.loop
            result = asyncio.run_coroutine_threadsafe(work(line.ahead if is_urgent else line), loop)
        return await _result_in_turn(result)

    async def close(self, user: object) -> None:
        """Close the connection and end its thread, unless another user is left."""
        with self._lock:
            self._users.discard(user)
            if self._users or (running := self._running) is None:
                return
            self._running = None
        if running.thread.is_alive():
            await running.stop()
