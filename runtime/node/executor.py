"""`Executor`: a node on a thread of its own, for programs without asyncio."""

import asyncio
import atexit
import concurrent.futures
import os
import sys
import threading
from collections.abc import Callable, Iterable
from typing import Any

from ringcast._timing.clock import monotonic
from ringcast.logger import get_logger

from ..run import run_on_new_loop
from ..tasks.dispatch.dispatcher import Dispatcher, refuse_on_loop
from ..tasks.dispatch.groups import checked_workers
from ..tasks.executor import TaskExecutor
from ..tasks.options import OPTIONS
from .node import Node

QUIET_SECONDS = 2.0
"""How long the end of a program waits for tasks before it says so."""

STRANDED_TIMEOUTS = 2
"""How many times `NodeConfig.ask_timeout` tasks wait on a node without a lease, before the executor ends."""

CHECK_SECONDS = 1.0
"""Seconds between two looks at the lease."""


class Executor(TaskExecutor):
    """A `concurrent.futures.Executor` that joins the cluster with a node of its own, and leaves at `shutdown`.

    If it is cut off from its cluster for twice ``ask_timeout``, its tasks fail with `NodeStopped`, and it shuts down.

    Attributes:
        node: The node. It runs on another thread's event loop.

    Example:
        ```python
        with ringcast.Executor() as pool:
            images = list(pool.map(render, scenes))
        ```
    """

    def __init__(
        self,
        max_workers: int | None = None,
        mp_context: object = None,
        initializer: Callable[..., object] | None = None,
        initargs: Iterable[object] = (),
        *,
        max_tasks_per_child: int | None = None,
        **options: Any,
    ) -> None:
        """Start the node, and return when it is a member.

        Args:
            max_workers: The maximum number of concurrent tasks across the cluster; by default one per slot. If the
                cluster has fewer slots, this node adds the missing ones, unless `NodeConfig.task_slots` is set.
            mp_context: Accepted for programs written for `ProcessPoolExecutor`. Workers always start as new processes.
            initializer: Called in each worker before its first task. Such workers serve only this executor.
            initargs: The arguments of `initializer`.
            max_tasks_per_child: After this many tasks, a worker is replaced.
            options: Arguments of `Node` and of `Node.tasks`.

        Raises:
            ConfigError: If an option is unknown or invalid.
        """
        self._workers = checked_workers(max_workers, initializer, initargs, max_tasks_per_child)
        for_tasks = {name: options.pop(name) for name in OPTIONS if name in options}
        self.node = Node(**options)
        tasks = self.node.tasks(**for_tasks)
        self._process = os.getpid()
        self._has_started = False
        self._served_at = monotonic()

        started: concurrent.futures.Future[Dispatcher] = concurrent.futures.Future()
        self._must_leave: concurrent.futures.Future[None] = concurrent.futures.Future()
        self._thread = threading.Thread(target=self._run, args=(started,), name="ringcast-executor", daemon=True)
        self._thread.start()
        try:
            super().__init__(started.result(), tasks._options_for, self._workers)
        except BaseException:
            self._leave()
            raise

        self._has_started = True
        atexit.register(self._at_exit)
        self.__enter__()  # joblib also finds one that is used without a block, as in a notebook

    def shutdown(self, wait: bool = True, *, cancel_futures: bool = False) -> None:
        """Accept no more tasks, and leave the cluster when the submitted ones are done; see `TaskExecutor.shutdown`."""
        if wait:
            refuse_on_loop(self._dispatcher, "shutdown()", "shutdown(wait=False)")
        super().shutdown(wait, cancel_futures=cancel_futures)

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
        if self._process != os.getpid():  # a forked child inherits the exit handler, but not the thread
            return

        was_interrupted = isinstance(getattr(sys, "last_value", None), KeyboardInterrupt)
        is_interactive = hasattr(sys, "ps1")
        if was_interrupted and not is_interactive:
            self.abort()  # Ctrl-C has ended the program
        self._post(lambda: self._dispatcher.loop.call_later(QUIET_SECONDS, self._say_what_remains))
        self.shutdown()

    def _say_what_remains(self) -> None:
        if self._futures or self._maps:
            what = "the program has ended, and waits for its executor's tasks; Ctrl-C cancels them"
            get_logger("ringcast").warning(what, tasks=len(self._futures), maps=len(self._maps))

    def _leave(self) -> None:
        self._must_leave.cancel()  # unlike setting a result, this may be repeated
        self._thread.join()

    def _run(self, started: concurrent.futures.Future[Dispatcher]) -> None:
        try:
            run_on_new_loop(self._serve(started))
        except Exception as error:
            if started.done():
                raise
            started.set_exception(error)  # the loop could not be made

    async def _serve(self, started: concurrent.futures.Future[Dispatcher]) -> None:
        joining = asyncio.create_task(self._join(started))
        must_leave = asyncio.wrap_future(self._must_leave)
        while not must_leave.done():
            await asyncio.wait([must_leave], timeout=CHECK_SECONDS)
            await self._end_if_stranded()
        await self.node.leave()
        await joining

    async def _end_if_stranded(self) -> None:
        """Fail the tasks and leave, once they have waited long on a node without a lease."""
        node = self.node
        if (
            not node._instance.is_running
            or node._parts.gate.is_open
            or not self._has_started
            or not (self._futures or self._maps)
        ):
            self._served_at = monotonic()
            return

        waited = monotonic() - self._served_at
        if waited >= STRANDED_TIMEOUTS * node._parts.config.ask_timeout:
            why = (
                f"the cluster of this executor is gone: node {node.id} has had no lease for {waited:.0f} s, so it "
                f"ends. Start the other nodes and the program again, or raise NodeConfig.ask_timeout to wait longer"
            )
            get_logger("ringcast").error(why, tasks=len(self._futures), maps=len(self._maps))
            node._parts.tasks.abandon(why)
            await node.leave()

    async def _join(self, started: concurrent.futures.Future[Dispatcher]) -> None:
        try:
            await self.node.start()
            self.node._parts.tasks.ensure_slots(self._workers.most or 0)
            started.set_result(self.node._task_dispatcher())
        except Exception as error:
            started.set_exception(error)
