"""`ThreadLine`: the calls that a thread makes with `own_node`, through a node of its own process."""

import asyncio
import concurrent.futures
import contextlib
from collections.abc import Collection, Coroutine
from contextvars import Context
from typing import TYPE_CHECKING, Any

from ringcast.errors import NOT_SENT, NodeStopped
from ringcast.interpreter.event_loop import running_loop

from .node_line import WAKE_SECONDS, Operation, cancelled_by_node
from .operations import Operations

if TYPE_CHECKING:
    from ...activation.host import Host

BLOCKS_THE_NODE = (
    "own_node() is for blocking code, and this call would block the event loop of its node: "
    "in async code use `await ref.method(…)`"
)


class ThreadLine:
    """A `NodeLine` whose operations run in copies of one context. Nothing is pickled."""

    def __init__(self, host: Host, context: Context, carried_names: Collection[str] = ()) -> None:
        """`carried_names` are needed only if `context` is not a copy of the calling code's own."""
        self.carried_names = carried_names
        self.host = host
        self._context = context
        self._operations = Operations(host)
        self._tasks: set[asyncio.Task[Any] | None] = set()
        self._is_closed = False

    def run(self, operation: Operation) -> Any:
        host = self.host
        # The router also refuses in a forked child, where the loop seems to run, but would never answer.
        why_stopped = host.router.stopped
        if why_stopped is not None or host.ended is not None or host.loop.is_closed():
            raise NodeStopped(why_stopped or f"node {host.node_id} has stopped", certainty=NOT_SENT, node=host.node_id)
        try:
            return run_and_wait(self._run(operation), host.loop, self._context)
        except concurrent.futures.CancelledError:
            raise cancelled_by_node() from None

    def close_stream(self, stream: int) -> None:
        with contextlib.suppress(RuntimeError):  # The loop is closed.
            self.host.loop.call_soon_threadsafe(self._operations.close_stream, stream)

    def close(self) -> None:
        """On the node's loop, cancel the open calls and streams, and refuse later ones, as a worker's kill does."""
        self._is_closed = True
        for task in filter(None, self._tasks):
            task.cancel()
        self._operations.drop_streams()

    async def _run(self, operation: Operation) -> Any:
        if self._is_closed:
            what = f"{operation[3]} was not called, because this job has timed out or was cancelled"
            raise NodeStopped(what, certainty=NOT_SENT, node=self.host.node_id)
        # No variable holds the task, because it would form a reference cycle with the traceback of its exception.
        self._tasks.add(asyncio.current_task())
        try:
            return await self._operations.run(operation)
        finally:
            if running_loop() is not None:  # The garbage collector closes the coroutines of an abandoned loop.
                self._tasks.discard(asyncio.current_task())


def run_and_wait(work: Coroutine[Any, Any, Any], loop: asyncio.AbstractEventLoop, context: Context) -> Any:
    """Run a coroutine on another thread's loop, and return its result. A simulation substitutes this."""
    if running_loop() is loop:
        work.close()
        raise RuntimeError(BLOCKS_THE_NODE)
    future = context.copy().run(asyncio.run_coroutine_threadsafe, work, loop)
    try:
        while not future.done():
            if loop.is_closed():
                raise concurrent.futures.CancelledError
            with contextlib.suppress(TimeoutError):
                future.exception(WAKE_SECONDS)
        return future.result()
    except BaseException:
        if not loop.is_closed():
            future.cancel()  # After Ctrl-C. It does nothing if the coroutine itself has raised.
        raise
    finally:
        del future  # It holds the exception, whose traceback holds this frame.
