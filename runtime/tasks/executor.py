"""`TaskExecutor`: tasks behind the interface of `concurrent.futures`."""

import concurrent.futures
import contextlib
import logging
import threading
from collections.abc import Callable, Iterable, Iterator
from types import TracebackType
from typing import Any, Self

from ringcast._timing.clock import monotonic
from ringcast.errors import NOT_SENT, CodecError, NodeStopped
from ringcast.interpreter.event_loop import running_loop

from ..codec.deferred_imports import NotImported
from ..workers.kept import Kept
from .dispatch.blocking_map import BlockingMap
from .dispatch.dispatcher import Dispatcher, load_in_callback, refuse_on_loop, retry_after_import
from .dispatch.groups import Workers, make_group
from .scheduling.records import Failed, Span, TaskOptions

TURN_SECONDS = 1.0
"""How long `shutdown` waits for a blocked event loop before it cancels futures."""

_open: dict[TaskExecutor, int] = {}
"""The executors whose blocks have been entered, in that order, each with the thread that entered it."""


def innermost_executor() -> TaskExecutor | None:
    """Return the open executor that this thread entered last, or else the last one of any thread."""
    entered = _open.copy()
    own = [executor for executor, thread in entered.items() if thread == threading.get_ident()]
    return next(reversed(own or list(entered)), None)


class TaskFuture[R](concurrent.futures.Future[R]):
    """The future of one task. Its callbacks run on the node's event loop, and must not block."""

    def __init__(self, executor: TaskExecutor) -> None:
        super().__init__()
        self._executor = executor
        self.is_cancelled = False
        self._may_run: bool | None = None
        """None until `begin` is first called. A retry calls it again, but a future can be set running only once."""

    def result(self, timeout: float | None = None) -> R:
        """Wait for the result. On the node's own event loop, raise `RuntimeError` instead of waiting."""
        self._check_waiting(timeout)
        return super().result(timeout)

    def exception(self, timeout: float | None = None) -> BaseException | None:
        """Wait for the exception, as `result` waits."""
        self._check_waiting(timeout)
        return super().exception(timeout)

    def cancel(self) -> bool:
        """Cancel the task unless it has been sent to a worker, and return whether it is cancelled."""
        is_cancelled = super().cancel()
        if is_cancelled:
            self._executor._post(self._withdraw)
        return is_cancelled

    def abort(self) -> None:
        """Cancel the task even if it is running. `result` then raises `CancelledError`."""
        if not self.cancel() and not self.done():
            self._executor._post(self._withdraw)

    def begin(self) -> bool:
        if self._may_run is None:
            self._may_run = self.set_running_or_notify_cancel()
        return self._may_run and not self.is_cancelled

    def deliver(self, index: int, outcomes: list[Any], size: int) -> None:
        (outcome,) = outcomes
        if self.begin():
            dispatcher = self._executor._dispatcher
            try:
                is_failed = type(outcome) is Failed
                value = outcome if is_failed else load_in_callback(dispatcher, dispatcher.packing.load, outcome)
            except NotImported as missing:
                retry_after_import(dispatcher, missing.module, lambda: self.deliver(index, outcomes, size))
                return
            except BaseException as error:  # loading runs the application's code, and the future must still end
                value = Failed(error)
            self._may_run = False
            try:
                if isinstance(value, Failed):
                    self._fail(value.error)
                else:
                    self.set_result(value)
            except BaseException as error:  # a callback must not end the node's event loop
                logging.getLogger("concurrent.futures").error("exception calling callback for %r", self, exc_info=error)
        self._executor._forget(self)

    def _fail(self, error: BaseException) -> None:
        from .pool_errors import as_in_a_pool

        self.set_exception(as_in_a_pool(error))

    def _withdraw(self) -> None:
        """End the future and cancel its task. This runs on the event loop."""
        self.deliver(0, [Failed(concurrent.futures.CancelledError())], 0)
        self._executor._dispatcher.cancel(self)

    def _check_waiting(self, timeout: float | None) -> None:
        if running_loop() is not None and timeout != 0 and not self.done():
            refuse_on_loop(self._executor._dispatcher, "result()", "`await asyncio.wrap_future(future)`")


class TaskExecutor(concurrent.futures.Executor):
    """A `concurrent.futures.Executor` whose tasks run on the cluster. Its methods may be called from any thread.

    A lost worker fails at most its own task, with `WorkerLost`; the executor remains usable.
    """

    def __init__(self, dispatcher: Dispatcher, options_for: Callable[[object], TaskOptions], workers: Workers) -> None:
        """Use a running node. Applications call `Node.executor` or `ringcast.Executor` instead."""
        self._dispatcher = dispatcher
        self._given_options = options_for
        self._workers = workers
        self._group = None if workers == Workers() else make_group(dispatcher.packing, workers)
        self._lock = threading.RLock()
        self._emptied = threading.Condition(self._lock)
        self._futures: dict[TaskFuture[Any], None] = {}
        self._maps: dict[BlockingMap, None] = {}
        self._inbox: list[Span] = []
        """The tasks that other threads have submitted, and that the event loop has not queued yet."""
        self._is_shut_down = False

    def __enter__(self) -> Self:
        """Become the executor that joblib uses by default, until `shutdown`."""
        _open.pop(self, None)
        _open[self] = threading.get_ident()
        return self

    def __exit__(
        self, exc_type: type[BaseException] | None, exc_val: BaseException | None, exc_tb: TracebackType | None
    ) -> None:
        """Shut down. After Ctrl-C, which workers do not receive, cancel the tasks first."""
        if isinstance(exc_val, KeyboardInterrupt):
            self.abort()
        self.shutdown()

    @property
    def slots(self) -> int:
        """The number of slots in the cluster now."""
        return self._dispatcher.slots

    @property
    def _max_workers(self) -> int:
        """How many tasks can run at once, under the name that Dask reads. With 0, Dask would wait for ever."""
        from .dispatch.dask_pool import spare_process_wide_objects  # late: it loads cloudpickle

        spare_process_wide_objects()  # Dask reads this just before it pickles its tasks
        return max(self._width, 1)

    @property
    def _width(self) -> int:
        return min(self.slots, self._workers.most or self.slots)

    @property
    def _broken(self) -> bool:
        """Whether an initializer has failed, under the name that the standard executors use."""
        return self._group is not None and self._group.failure is not None

    def submit[**P, R](self, fn: Callable[P, R], /, *args: P.args, **kwargs: P.kwargs) -> TaskFuture[R]:
        """Submit a task. The arguments are serialized immediately, so later changes to them have no effect.

        Raises:
            RuntimeError: After `shutdown`.
            NodeStopped: If the node has left.
            BrokenProcessPool: If the initializer has failed.
        """
        return self._submit(fn, args, kwargs, self._options_for(fn))

    def _submit[R](
        self, fn: Callable[..., R], args: tuple[Any, ...], kwargs: dict[str, Any], options: TaskOptions
    ) -> TaskFuture[R]:
        self._require_open()
        future: TaskFuture[R] = TaskFuture(self)
        try:
            span = self._dispatcher.packing.call(fn, args, kwargs, options, future)
        except CodecError as error:
            future._fail(error)
            return future
        with self._lock:
            self._require_open()
            self._futures[future] = None
            self._inbox.append(span)
            if len(self._inbox) == 1:  # otherwise the loop has been woken already
                self._post(self._queue_inbox)
        return future

    def map[R](
        self,
        fn: Callable[..., R],
        *iterables: Iterable[Any],
        timeout: float | None = None,
        chunksize: int = 1,
        buffersize: int | None = None,
    ) -> Iterator[R]:
        """Return an iterator over ``fn(*items)``, in order. Items are read as they are needed.

        `shutdown` runs the remaining items. But if an input without a length has had some of its results read, it reads
        no further, and the iterator raises an error at that point.

        Args:
            fn: The function.
            iterables: One for each argument. Other than lists, tuples and ranges, they are read on the caller's thread.
            timeout: Seconds from this call after which waiting for a result raises `TimeoutError`.
            chunksize: The minimum number of items to send to a worker in one batch.
            buffersize: The maximum number of items to read ahead of the results that have been consumed.
        """
        if buffersize is not None and not isinstance(buffersize, int):
            raise TypeError("buffersize must be an integer or None")
        if chunksize < 1:
            raise ValueError("chunksize must be >= 1")
        if buffersize is not None and buffersize < 1:
            raise ValueError("buffersize must be None or > 0")
        self._require_open()
        deadline = None if timeout is None else monotonic() + timeout
        routine = self._dispatcher.packing.routine(fn, self._options_for(fn))
        routine.least = chunksize
        routine.spreads = len(iterables) != 1
        return BlockingMap(self._dispatcher, routine, iterables, buffersize, self._maps).results(deadline)

    def put[R](self, value: R) -> Kept[R]:
        """Keep a value on the node, so that it is sent to each other node only once; see `Node.put`."""
        self._require_open()
        return self._dispatcher.packing.put(value)

    def shutdown(self, wait: bool = True, *, cancel_futures: bool = False) -> None:
        """Accept no more tasks.

        Args:
            wait: Whether to wait for the submitted tasks.
            cancel_futures: Whether to cancel the tasks that have not been sent to a worker, and unfinished maps.

        Raises:
            RuntimeError: If a map that nobody is reading could not run all its items.
        """
        _open.pop(self, None)
        with self._lock:
            self._is_shut_down = True
            futures = list(self._futures)
            maps = list(self._maps)
        if cancel_futures:
            if futures:
                self._let_idle_workers_begin()
            for future in futures:
                future.cancel()
            for unfinished in maps:
                unfinished.cancel()
        if not wait:
            if self._has_more_to_finish():
                threading.Thread(target=self._finish, args=(True,), name="ringcast-shutdown", daemon=True).start()
            return
        if maps or not all(future.done() for future in futures):
            refuse_on_loop(self._dispatcher, "shutdown()", "`await asyncio.to_thread(executor.shutdown)`")
        self._finish(False)

    def abort(self) -> None:
        """Cancel all of this executor's tasks, including running ones. It remains usable."""
        for future in list(self._futures):
            future.abort()
        for unfinished in list(self._maps):
            unfinished.cancel()

    def _has_more_to_finish(self) -> bool:
        """Return whether a shutdown that does not wait needs a thread: the input of a map does not read itself."""
        return bool(self._maps or (self._group and self._group.name))

    def _finish(self, is_in_background: bool) -> None:
        """Wait for all tasks, end the group's workers, and raise the first error that no reader of a map will see."""
        errors = [unfinished.finish(is_in_background=is_in_background) for unfinished in list(self._maps)]
        with self._emptied:
            if running_loop() is not self._dispatcher.loop:
                self._emptied.wait_for(lambda: not self._futures)
        group = self._group
        if group is not None and group.name:
            self._post(lambda: self._dispatcher.disband(group))
        for error in errors:
            if error is not None:
                raise error

    def _let_idle_workers_begin(self) -> None:
        """Give the loop two turns: one queues the submitted tasks, and one hands them to this node's free workers."""
        if running_loop() is not self._dispatcher.loop:
            turned = threading.Event()
            self._post(lambda: self._post(turned.set))
            turned.wait(TURN_SECONDS)

    def _options_for(self, fn: object) -> TaskOptions:
        options = self._given_options(fn)
        return options if self._group is None else options._replace(group=self._group)

    def _require_open(self) -> None:
        if self._group is not None and self._group.failure is not None:
            from .pool_errors import broken_by

            raise broken_by(self._group.failure)
        if self._is_shut_down:
            raise RuntimeError("cannot schedule new futures after shutdown")
        if self._dispatcher.stopped is not None:
            raise NodeStopped(self._dispatcher.stopped, certainty=NOT_SENT)

    def _post(self, function: Callable[[], object]) -> None:
        """Call a function on the node's event loop."""
        with contextlib.suppress(RuntimeError):  # the loop is closed
            self._dispatcher.loop.call_soon_threadsafe(function)

    def _queue_inbox(self) -> None:
        with self._lock:
            spans = self._inbox
            self._inbox = []
        for span in spans:
            self._dispatcher.add(span)

    def _forget(self, future: TaskFuture[Any]) -> None:
        self._futures.pop(future, None)
        if not self._futures:
            with self._emptied:
                self._emptied.notify_all()
