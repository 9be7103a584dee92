"""Runs joblib, and with it scikit-learn, on the cluster. Importing this module registers the backend "ringcast".

``initializer``, ``initargs`` and ``maxtasksperchild`` work as for an executor, and other options of loky are ignored.
An array of ``max_nbytes`` or more is sent to each node once per call, so do not modify it meanwhile. A `Parallel`
inside a task stays in its worker, and uses threads.

Example:
    ```python
    import ringcast.joblib

    with ringcast.Executor(), joblib.parallel_config(backend="ringcast"):
        GridSearchCV(SVC(), grid).fit(X, y)
    ```
"""

import contextlib
import math
import multiprocessing
import threading
import warnings
from collections import deque
from collections.abc import Callable, Generator
from concurrent.futures import Future
from queue import SimpleQueue
from typing import Any

from .errors import ConfigError
from .logger import get_logger
from .runtime.tasks.dispatch.dispatcher import refuse_on_loop
from .runtime.tasks.dispatch.groups import Workers, checked_workers, make_group
from .runtime.tasks.executor import TaskExecutor, TaskFuture, innermost_executor
from .runtime.tasks.scheduling.records import TaskOptions
from .runtime.workers.packing.arrays import ArraySharing
from .runtime.workers.worker_main import WorkerMain

try:
    from joblib import ParallelBackendBase, register_parallel_backend
    from joblib.parallel import AutoBatchingMixin, FallbackToBackend
except ImportError as error:
    raise ImportError("ringcast.joblib needs joblib 1.5 or later: pip install --upgrade joblib") from error

__all__ = ["RingcastBackend"]

_Batch = Callable[[], list[Any]]
_Callback = Callable[[Future[Any]], object]

_SIGNAL_SECONDS = 0.25
"""How often a waiting caller wakes up to handle a Ctrl-C that was delivered to another thread."""

_OPTIONS = {"initializer", "initargs", "maxtasksperchild", "max_nbytes", "mmap_mode"}
_ALWAYS_PASSED = {"temp_folder", "prefer", "require", "verbose", "context"}
"""The options that have an effect, and those that `Parallel` passes whether or not the application has set them."""


class RingcastBackend(AutoBatchingMixin, ParallelBackendBase):  # type: ignore[misc]
    """The backend behind ``joblib.parallel_config(backend="ringcast")``. Only joblib calls its methods."""

    inner_max_num_threads: int | None
    default_n_jobs = -1
    supports_retrieve_callback = supports_inner_max_num_threads = True
    supports_sharedmem = uses_threads = False

    def __init__(
        self,
        executor: TaskExecutor | None = None,
        nesting_level: int | None = None,
        inner_max_num_threads: int | None = None,
        **options: Any,
    ) -> None:
        """Use `executor`, or by default the innermost one that is open when a `Parallel` is called.

        `inner_max_num_threads` is the number of slots for each batch. `options` are defaults for those of a `Parallel`.
        """
        if executor is not None and not isinstance(executor, TaskExecutor):
            raise ConfigError(f"executor={executor!r}: it takes a ringcast.Executor or the result of node.executor()")
        super().__init__(nesting_level=nesting_level, inner_max_num_threads=inner_max_num_threads)
        self._defaults = options
        self.parallel: Any = None
        self._given = executor
        self._call: _Call | None = None

    def effective_n_jobs(self, n_jobs: int | None) -> int:
        """Return how many batches can run at once."""
        if n_jobs == 0:
            raise ValueError("n_jobs == 0 in Parallel has no meaning: give a positive number, or -1 for all slots")
        if n_jobs == 1 or WorkerMain.is_this_process:  # a task must not wait for the slot that it holds
            return 1
        if multiprocessing.current_process().daemon and not self._has_own_executor():
            what = "ringcast-backed parallel loops cannot run in a forked pool, setting n_jobs=1"
            warnings.warn(f"{what}: this daemon process has no executor of its own", stacklevel=3)
            return 1
        slots = self._executor()._width
        if n_jobs is None or n_jobs == -1:
            return max(slots, 2)  # with 1, joblib would compute in this process and not on the node that has the slot
        return n_jobs if n_jobs > 0 else max(slots + 1 + n_jobs, 1)

    def configure(self, n_jobs: int | None = -1, parallel: Any = None, **options: Any) -> int:
        """Give each `Parallel` its own backend, so that one that fails does not cancel the others in the block."""
        if self.parallel is not parallel:
            own = RingcastBackend(self._given, self.nesting_level, self.inner_max_num_threads, **self._defaults)
            own.parallel = parallel
            raise FallbackToBackend(own)
        options = self._defaults | options
        if ignored := sorted(options.keys() - _OPTIONS - _ALWAYS_PASSED):
            get_logger("ringcast").info("joblib's backend 'ringcast' ignores the options of others", options=ignored)
        setup = options.get("initializer"), options.get("initargs", ()), options.get("maxtasksperchild")
        self._setup = checked_workers(None, *setup)
        count = self.effective_n_jobs(n_jobs)
        limit = options.get("max_nbytes")
        if count > 1 and options.get("mmap_mode") in ("r+", "w+"):
            raise ConfigError(
                "workers on several nodes cannot write to one array: return results, or use mmap_mode='c'"
            )
        self._shared_bytes = limit if limit is not None and options.get("mmap_mode") == "r" else math.inf
        self._at_once = math.inf if n_jobs in (None, -1) else count
        return count

    def start_call(self) -> None:
        """Begin a call of the `Parallel`."""
        executor = self._executor()
        refuse_on_loop(executor._dispatcher, "joblib.Parallel", "`await asyncio.to_thread(…)`")
        self._call = _Call(executor, self._task_options(executor), self._shared_bytes, self._at_once, self._has_failed)

    def submit(self, func: _Batch, callback: _Callback) -> None:
        """Run a batch, and pass its finished future to `callback`."""
        if (call := self._call) is not None:
            call.submit(func, callback)

    def retrieve_result_callback(self, out: Future[Any]) -> Any:
        """Return the results of a finished batch."""
        return out.result()

    @contextlib.contextmanager
    def retrieval_context(self) -> Generator[None]:
        """Wait here until a list of results is complete, because joblib would poll for it every 10 ms."""
        if self._call is not None and not self.parallel.return_generator and self.parallel.timeout is None:
            self._call.wait()
        yield

    def stop_call(self) -> None:
        """Cancel what remains of the call, and release its arrays."""
        call = self._call
        self._call = None
        if call is not None:
            call.close()

    def abort_everything(self, ensure_ready: bool = True) -> None:
        """Cancel the call's tasks, including running ones. Other users of the executor are not affected."""
        self.stop_call()

    def terminate(self) -> None:
        """Forget the batch size. The executor stays open."""
        self.reset_batch_stats()

    def _task_options(self, executor: TaskExecutor) -> TaskOptions:
        options = executor._options_for(run_batch)
        dispatcher = executor._dispatcher
        if self.inner_max_num_threads is not None:  # it is an upper limit, so tasks must not wait for a larger node
            options = options._replace(slots=max(1, min(self.inner_max_num_threads, dispatcher.most_slots)))
        if self._setup != Workers():
            outer = executor._workers
            inner = self._setup
            both = Workers(outer.most, outer.calls + inner.calls, inner.tasks_each or outer.tasks_each)
            group = make_group(dispatcher.packing, both, is_reused=True)
            group.quota = group.quota if options.group is None else options.group.quota
            options = options._replace(group=group)
        return options

    def _has_failed(self) -> bool:
        """Return whether a task or the input has raised. A joblib without this flag is left to poll."""
        return getattr(self.parallel, "_aborting", True)

    def _has_own_executor(self) -> bool:
        """Return False in a pool's worker, which has no executor, or only the one that it was forked with."""
        executor = self._given or innermost_executor()
        return executor is not None and executor._dispatcher.stopped is None

    def _executor(self) -> TaskExecutor:
        executor = self._given or innermost_executor()
        if executor is None:
            raise ConfigError(
                "joblib's backend 'ringcast' has no executor: use it inside `with ringcast.Executor():`, or pass "
                "executor=node.executor() to parallel_config"
            )
        return executor


class _Call:
    """The tasks of one call of a `Parallel`.

    joblib's callbacks advance the application's generator, so they run on a thread and not on the node's event loop.
    """

    def __init__(
        self,
        executor: TaskExecutor,
        options: TaskOptions,
        shared_bytes: float,
        at_once: float,
        has_failed: Callable[[], bool],
    ) -> None:
        self._executor = executor
        self._at_once = at_once
        self._has_failed = has_failed
        self._options = options
        self._sharing = ArraySharing(shared_bytes, executor.put)
        self._finished: SimpleQueue[Future[Any] | None] = SimpleQueue()
        self._thread: threading.Thread | None = None
        self._lock = threading.RLock()
        self._waiting: deque[tuple[_Batch, _Callback]] = deque()
        self._running: dict[Future[Any], _Callback] = {}
        self._unreported = 0
        self._ended = threading.Condition(self._lock)

    def submit(self, batch: _Batch, callback: _Callback) -> None:
        with self._lock:
            self._unreported += 1
            self._waiting.append((batch, callback))
            self._advance()
            if self._thread is None:
                self._thread = threading.Thread(target=self._report_all, name="ringcast-joblib", daemon=True)
                self._thread.start()

    def wait(self) -> None:
        """Block until joblib has all results, or a failure."""
        with self._ended:
            while not self._is_over():
                self._ended.wait(_SIGNAL_SECONDS)

    def close(self) -> None:
        self._finished.put(None)
        with self._lock:
            self._at_once = 0
            for future in list(self._running):
                if isinstance(future, TaskFuture):
                    future.abort()
            self._sharing.release()

    def _is_over(self) -> bool:
        return not self._unreported or self._has_failed()

    def _advance(self) -> None:
        with self._lock:
            while self._waiting and len(self._running) < self._at_once:
                batch, callback = self._waiting.popleft()
                future: Future[Any]
                try:
                    future = self._executor._submit(run_batch, (self._sharing, batch), {}, self._options)
                except Exception as error:  # raised on the callback thread, it would leave joblib waiting
                    future = Future()
                    future.set_exception(error)
                self._running[future] = callback
                future.add_done_callback(self._finished.put)

    def _report_all(self) -> None:
        while (future := self._finished.get()) is not None and self._at_once:
            self._report(future)
            del future  # a generator's consumer decides how long a result lives

    def _report(self, future: Future[Any]) -> None:
        callback = self._running.pop(future)
        self._advance()
        with contextlib.suppress(Exception):  # as when printing progress fails; other batches must still be reported
            callback(future)  # submits the next batch, if there is one
        with self._lock:
            self._unreported -= 1
            if self._is_over():
                self._ended.notify()


def run_batch(sharing: ArraySharing, batch: _Batch) -> list[Any]:
    """Run a batch in a worker. `sharing` has had its effect when the batch was packed."""
    return batch()


register_parallel_backend("ringcast", RingcastBackend)
