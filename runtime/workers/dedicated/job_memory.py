"""`NodeConfig.job_memory`, in a job's process: has it watched during each request, and lets errors name the option."""

import contextlib
from functools import partial

from ringcast.errors import CodecError
from ringcast.system.memory_guard import MemoryGuard

_guard: MemoryGuard | None = None
_is_process_used = False


def limit_memory(size: int) -> None:
    """Limit this process and its descendants to a number of bytes, from its next request on."""
    from ..own_node import worker_line  # It imports cloudpickle, which a node does only when it needs that.

    global _guard
    # A job that calls actors may spend nearly all of its time in `worker_line`, waiting for replies.
    _guard = MemoryGuard(size, partial(limit_error, size), safe_module=worker_line.__name__)


def watch_memory() -> None:
    """Begin a request. If this process has a limit, the main thread may get `MemoryError` until `pause_watching`."""
    if _guard is not None:
        _guard.watch()


def pause_watching() -> None:
    """End a request."""
    if _guard is not None:
        _guard.pause()


def set_process_used(is_used: bool) -> None:
    """Note whether other jobs have run in this process before the one that begins."""
    global _is_process_used
    _is_process_used = is_used


def is_repeated_for_memory() -> bool:
    """Return whether the node repeats the running job in a new process, if the job fails now."""
    return _is_process_used and _guard is not None and _guard.has_raised


def limit_error(size: int, detail: str = "") -> MemoryError:
    """Return the error of a job that has reached a limit of `size` bytes."""
    limit = f"NodeConfig(job_memory={size}), which is {size / (1 << 20):,.0f} MiB"
    message = f"the job needs more memory than its process and subprocesses may use together under {limit}"
    if detail:
        message += f" ({detail})"
    return MemoryError(f"{message}; let it work on smaller parts, or raise that limit")


def explained(error: BaseException) -> BaseException:
    """Return the error to report for one that this process has raised. It names the limit if that was reached."""
    if _guard is None or not _guard.has_raised:
        return error
    reached = str(limit_error(_guard.size))
    # A value that is too large to be copied gives a `CodecError`, which would end the job without a retry.
    cause = error.__cause__ if isinstance(error, CodecError) else error
    if type(cause) is MemoryError and cause.args == (reached,):
        return cause
    note = f"Before this error, {reached}."
    with contextlib.suppress(Exception):  # The application may have put anything into `__notes__`.
        notes = getattr(error, "__notes__", [])
        if note not in notes:
            vars(error)["__notes__"] = [*notes, note]  # A frozen class would refuse `add_note`.
    return error
