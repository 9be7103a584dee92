"""Runs the runtime's own blocking calls outside the event loop's default executor.

That executor belongs to the application, whose `asyncio.to_thread` calls may occupy all its threads for hours. Nothing
that keeps a node alive may queue behind them.

Each call gets a new thread, which costs little beside a disk sync or a DNS query. So a resolver that hangs delays no
disk write, and there is no pool to shut down, or to repair after a fork.
"""

import asyncio
import threading
from collections.abc import Callable
from concurrent.futures import Executor, Future
from functools import partial


def run_in_own_thread[**P, T](function: Callable[P, T], /, *args: P.args, **kwargs: P.kwargs) -> asyncio.Future[T]:
    """Start a blocking call at once, and return the future of its result. Cancelling that does not stop the call."""
    # This goes through the loop, so that a simulated one can run the call without a thread.
    return asyncio.get_running_loop().run_in_executor(_ThreadPerCall(), partial(function, *args, **kwargs))


class _ThreadPerCall(Executor):
    def submit[**P, T](self, function: Callable[P, T], /, *args: P.args, **kwargs: P.kwargs) -> Future[T]:
        future: Future[T] = Future()
        future.set_running_or_notify_cancel()

        def run() -> None:
            try:
                future.set_result(function(*args, **kwargs))
            except BaseException as error:
                future.set_exception(error)

        threading.Thread(target=run, name="ringcast blocking call", daemon=True).start()
        return future
