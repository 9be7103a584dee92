"""Runs joblib, and with it scikit-learn, on the cluster. Importing this module registers the backend "ringcast".

Example:
    ```python
    import ringcast.joblib

    with ringcast.Executor(), joblib.parallel_config(backend="ringcast"):
        GridSearchCV(SVC(), grid).fit(X, y)
    ```
"""

from __future__ import annotations

import contextlib
import math
import threading
from collections import deque
from collections.abc import Callable
from concurrent.futures import Future, ThreadPoolExecutor
from typing import Any

from .errors import ConfigError
from .runtime.tasks.arrays import ArraySharing
from .runtime.tasks.dispatcher import refuse_on_loop
from .runtime.tasks.executor import TaskExecutor, TaskFuture, innermost_executor
from .runtime.tasks.worker_main import WorkerMain

try:
    from joblib import ParallelBackendBase, register_parallel_backend
    from joblib.parallel import AutoBatchingMixin, FallbackToBackend, SequentialBackend
except ImportError as error:
    raise ImportError("ringcast.joblib needs joblib 1.5 or later: pip install --upgrade joblib") from error

__all__ = ["RingcastBackend"]

_Batch = Callable[[], list[Any]]
_Callback = Callable[[Future[Any]], object]


class RingcastBackend(AutoBatchingMixin, ParallelBackendBase):  # type: ignore[misc]
    """The backend behind ``joblib.parallel_config(backend="ringcast")``. Only joblib calls its methods."""

    default_n_jobs = -1
    supports_retrieve_callback = True
    supports_sharedmem = uses_threads = False

    def __init__(self, executor: TaskExecutor | None = None, nesting_level: int | None = None) -> None:
        """Use `executor`, or by default the innermost one that is open when a `Parallel` is called."""
        if executor is not None and not isinstance(executor, TaskExecutor):
            raise ConfigError(f"executor={executor!r}: it takes a ringcast.Executor or the result of node.executor()")
        super().__init__(nesting_level=nesting_level)
        self.parallel: Any = None
        self._given = executor
        self._call: _Call | None = None

    def effective_n_jobs(self, n_jobs: int | None) -> int:
        """Return how many batches can run at once."""
        if n_jobs == 0:
            raise ValueError("n_jobs == 0 in Parallel has no meaning")
        if n_jobs == 1 or WorkerMain.is_this_process:
            return 1
        slots = self._executor().slots
        if n_jobs is None or n_jobs == -1:
            return max(slots, 2)  # with 1, joblib would compute in this process and not on the node that has the slot
        return n_jobs if n_jobs > 0 else max(slots + 1 + n_jobs, 1)

    def configure(self, n_jobs: int | None = -1, parallel: Any = None, **options: Any) -> int:
        """Give each `Parallel` its own backend, so that one that fails does not cancel the others in the block."""
        if self.parallel is not parallel:
            own = RingcastBackend(self._given, self.nesting_level)
            own.parallel = parallel
            raise FallbackToBackend(own)
        count, limit = self.effective_n_jobs(n_jobs), options.get("max_nbytes")
        if count > 1 and options.get("mmap_mode") in ("r+", "w+"):
            raise ConfigError(
                "workers on several nodes cannot write to one array: return results, or use mmap_mode='c'"
            )
        self._shared_bytes = limit if limit is not None and options.get("mmap_mode") == "r" else math.inf
        self._at_once = math.inf if n_jobs in (None, -1) else count
        return count

    def get_nested_backend(self) -> tuple[Any, None]:
        """Make calls inside a task sequential, so that no task waits for the slot that it holds."""
        return SequentialBackend(nesting_level=(self.nesting_level or 0) + 1), None

    def start_call(self) -> None:
        """Begin a call of the `Parallel`."""
        executor = self._executor()
        refuse_on_loop(executor._dispatcher, "joblib.Parallel", "`await asyncio.to_thread(…)`")
        self._call = _Call(executor, self._shared_bytes, self._at_once)

    def submit(self, func: _Batch, callback: _Callback) -> None:
        """Run a batch, and pass its finished future to `callback`."""
        if (call := self._call) is not None:
            call.submit(func, callback)

    def retrieve_result_callback(self, out: Future[Any]) -> Any:
        """Return the results of a finished batch."""
        return out.result()

    def stop_call(self) -> None:
        """Cancel what remains of the call, and release its arrays."""
        call, self._call = self._call, None
        if call is not None:
            call.close()

    def abort_everything(self, ensure_ready: bool = True) -> None:
        """Cancel the call's tasks, including running ones. Other users of the executor are not affected."""
        self.stop_call()

    def terminate(self) -> None:
        """Forget the batch size. The executor stays open."""
        self.reset_batch_stats()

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

    def __init__(self, executor: TaskExecutor, shared_bytes: float, at_once: float) -> None:
        self._executor, self._at_once = executor, at_once
        self._sharing = ArraySharing(shared_bytes, executor.put)
        self._thread = ThreadPoolExecutor(1, "ringcast-joblib")
        self._lock = threading.RLock()
        self._waiting: deque[tuple[_Batch, _Callback]] = deque()
        self._running: dict[Future[Any], _Callback] = {}

    def submit(self, batch: _Batch, callback: _Callback) -> None:
        self._waiting.append((batch, callback))
        self._advance()

    def close(self) -> None:
        self._thread.shutdown(wait=False, cancel_futures=True)
        with self._lock:
            self._at_once = 0
            for future in list(self._running):
                if isinstance(future, TaskFuture):
                    future.abort()
            self._sharing.release()

    def _advance(self) -> None:
        with self._lock:
            while self._waiting and len(self._running) < self._at_once:
                batch, callback = self._waiting.popleft()
                future: Future[Any]
                try:
                    future = self._executor.submit(run_batch, self._sharing, batch)
                except Exception as error:  # raised on the callback thread, it would leave joblib waiting
                    future = Future()
                    future.set_exception(error)
                self._running[future] = callback
                future.add_done_callback(self._on_done)

    def _on_done(self, future: Future[Any]) -> None:
        with contextlib.suppress(RuntimeError):  # the call is closed
            self._thread.submit(self._report, future)

    def _report(self, future: Future[Any]) -> None:
        callback = self._running.pop(future)
        self._advance()
        callback(future)


def run_batch(sharing: ArraySharing, batch: _Batch) -> list[Any]:
    """Run a batch in a worker. `sharing` has had its effect when the batch was packed."""
    return batch()


register_parallel_backend("ringcast", RingcastBackend)
