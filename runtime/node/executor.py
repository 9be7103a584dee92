"""`Executor`: a node on a thread of its own, for programs without asyncio."""

from __future__ import annotations

import asyncio
import atexit
import concurrent.futures
import os
import threading
from types import TracebackType
from typing import Any

from ..run import run_on_new_loop
from ..tasks.dispatcher import Dispatcher, refuse_on_loop
from ..tasks.executor import TaskExecutor
from ..tasks.options import OPTIONS
from .node import Node


class Executor(TaskExecutor):
    """A `concurrent.futures.Executor` that joins the cluster with a node of its own, and leaves at `shutdown`.

    Attributes:
        node: The node. It runs on another thread's event loop.

    Example:
        ```python
        with ringcast.Executor() as pool:
            images = list(pool.map(render, scenes))
        ```
    """

    def __init__(self, **options: Any) -> None:
        """Start the node, and return when it is a member.

        Args:
            options: Arguments of `Node` and of `Node.tasks`.

        Raises:
            ConfigError: If an option is unknown or invalid.
        """
        for_tasks = {name: options.pop(name) for name in OPTIONS if name in options}
        self.node = Node(**options)
        tasks = self.node.tasks(**for_tasks)
        self._process = os.getpid()
        started: concurrent.futures.Future[Dispatcher] = concurrent.futures.Future()
        self._must_leave: concurrent.futures.Future[None] = concurrent.futures.Future()
        self._thread = threading.Thread(target=self._run, args=(started,), name="ringcast-executor", daemon=True)
        self._thread.start()
        try:
            super().__init__(started.result(), tasks._options_for)
        except BaseException:
            self._leave()
            raise
        atexit.register(self._at_exit)
        self.__enter__()  # joblib also finds one that is used without a block, as in a notebook

    def shutdown(self, wait: bool = True, *, cancel_futures: bool = False) -> None:
        """Accept no more tasks, and leave the cluster when the submitted ones are done; see `TaskExecutor.shutdown`."""
        if wait:
            refuse_on_loop(self._dispatcher, "shutdown()", "shutdown(wait=False)")
        super().shutdown(wait, cancel_futures=cancel_futures)

    def __exit__(
        self, exc_type: type[BaseException] | None, exc_val: BaseException | None, exc_tb: TracebackType | None
    ) -> None:
        """Shut down. After Ctrl-C, which workers do not receive, cancel the tasks first."""
        if isinstance(exc_val, KeyboardInterrupt):
            self.abort()
        self.shutdown()

    def _has_more_to_finish(self) -> bool:
        return True

    def _finish(self, is_in_background: bool) -> None:
        try:
            super()._finish(is_in_background)
        except BaseException:  # Ctrl-C
            self.abort()
            raise
        finally:
            self._leave()
            atexit.unregister(self._at_exit)

    def _at_exit(self) -> None:
        if self._process == os.getpid():
            self.shutdown()

    def _leave(self) -> None:
        self._must_leave.cancel()  # unlike setting a result, this may be repeated
        self._thread.join()

    def _run(self, started: concurrent.futures.Future[Dispatcher]) -> None:
        run_on_new_loop(self._serve(started))

    async def _serve(self, started: concurrent.futures.Future[Dispatcher]) -> None:
        joining = asyncio.create_task(self._join(started))
        await asyncio.wait([asyncio.wrap_future(self._must_leave)])
        await self.node.leave()
        await joining

    async def _join(self, started: concurrent.futures.Future[Dispatcher]) -> None:
        try:
            await self.node.start()
            started.set_result(self.node._task_dispatcher())
        except Exception as error:
            started.set_exception(error)
