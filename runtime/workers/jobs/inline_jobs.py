"""Runs jobs in threads of the node, for ``NodeConfig(inline_jobs=True)``. A test's mocks then apply to them."""

import asyncio
import contextlib
import inspect
import threading
from collections.abc import Callable
from contextvars import copy_context
from typing import TYPE_CHECKING, Any

from ...activation.turns.carry import names_of
from ..dedicated.requests import PROGRESS, RAISED, RETURNED
from ..execution import completed
from ..own_node.node_line import current_line
from ..own_node.thread_line import ThreadLine

if TYPE_CHECKING:
    from ...activation.host import Host


class InlineJobs:
    """Stands in for all of a node's job processes."""

    def __init__(self, host: Host, initializer: Callable[[], object] | None) -> None:
        self._host = host
        self._initializer = initializer
        """None once it has succeeded."""
        self._lock = threading.Lock()

    async def run(
        self,
        attempt: Callable[..., object],
        function: object,
        args: tuple[object, ...],
        on_item: Callable[[Any], object] | None,
    ) -> Any:
        """Do what `Reservation.run` does, in a new thread.

        A cancellation leaves that thread running, but ends its calls through `own_node`.
        """
        loop = asyncio.get_running_loop()
        line = ThreadLine(self._host, copy_context(), names_of(self._host.router.carry))
        replies: asyncio.Queue[tuple[str, Any]] = asyncio.Queue()

        def reply(kind: str, value: object) -> None:
            with contextlib.suppress(RuntimeError):  # the thread has outlived the loop
                loop.call_soon_threadsafe(replies.put_nowait, (kind, value))

        def emit(item: object) -> None:
            reply(PROGRESS, item)

        def work() -> None:
            current_line.set(line)
            try:
                self._initialize()
                reply(RETURNED, completed(attempt(function, emit, *args)))
            except BaseException as error:
                reply(RAISED, error)

        threading.Thread(target=work, name="ringcast-job", daemon=True).start()
        while True:
            try:
                kind, value = await replies.get()
            except asyncio.CancelledError:
                line.close()
                raise
            if kind == RETURNED:
                return value
            if kind == RAISED:
                if isinstance(value, Exception):
                    raise value
                raise RuntimeError(
                    f"the job raised {value!r}; a job should return, or raise a subclass of Exception"
                ) from value  # `SystemExit` would end the node
            if on_item is not None and inspect.isawaitable(handled := on_item(value)):
                await handled

    def _initialize(self) -> None:
        with self._lock:
            if self._initializer is not None:
                completed(self._initializer())
                self._initializer = None
