"""`NodeConfig.job_memory`, in a job's process: has it watched during each request, and lets errors name the option."""

from __future__ import annotations

import contextlib
import errno
import re
import subprocess
from functools import partial

from ringcast.errors import CodecError
from ringcast.interpreter.frames import errors_behind
from ringcast.system.memory_guard import MemoryGuard

from ...codec.exceptions import text_of

_WORDS_OF_A_REFUSAL = re.compile(r"memory|alloc|thread|mmap|map segment|resource.?exhausted", re.IGNORECASE)

_guard: MemoryGuard | None = None
_reached: MemoryError | None = None
"""The error that says that this process has reached its limit."""


def limit_memory(size: int) -> None:
    """Limit this process to a number of bytes, from its next request on."""
    from ..own_node import worker_line  # It imports cloudpickle, which a node does only when it needs that.

    global _guard
    # A job that calls actors may spend nearly all of its time in `worker_line`, waiting for replies.
    _guard = MemoryGuard(size, partial(limit_error, size), safe_module=worker_line.__name__)


def watch_memory() -> None:
    """Begin a request. If this process has a limit, the main thread may get `MemoryError` until `pause_watching`."""
    if _guard is not None and _reached is None:
        _guard.watch()


def pause_watching() -> None:
    """End a request."""
    if _guard is not None:
        _guard.pause()


def limit_text(size: int) -> str:
    """Return the option as an error names it."""
    return f"NodeConfig(job_memory={size}), which is {size / (1 << 20):,.0f} MiB"


def limit_error(size: int, detail: str = "") -> MemoryError:
    """Return the error of a job that has reached a limit of `size` bytes."""
    message = f"the job needs more memory than its process may use under {limit_text(size)}"
    if detail:
        message += f" ({detail})"
    return MemoryError(f"{message}; let it work on smaller parts, or raise that limit")


def check_limit() -> None:
    """Refuse an attempt if the limit was reached, and so lifted, by an earlier request such as a task's import."""
    if _reached is not None:
        raise _reached


def explained(error: BaseException) -> BaseException:
    """Return the error to report for one that this process has raised. That is another if the limit was reached.

    The limit is then lifted, because the report needs memory too. The node replaces the process afterwards. Any other
    error gets a note if the limit may be its cause.
    """
    global _reached
    if _reached is not None:  # Whatever has failed since, the node must learn that this process has no limit any more.
        return _reached
    if _guard is None:
        return error
    # A value that is too large to be copied gives a `CodecError`, which would end the job without a retry.
    cause = error.__cause__ if isinstance(error, CodecError) else error
    if not isinstance(cause, MemoryError):
        if _guard.has_spawned or any(map(_may_be_refusal, errors_behind(error))):
            _add_note(error, _guard.size)
        return error
    _guard.lift()

    detail = str(cause)  # NumPy says how much it has asked for
    if detail == str(limit_error(_guard.size)):  # The guard has raised it.
        detail = ""
    _reached = limit_error(_guard.size, detail).with_traceback(cause.__traceback__)
    return _reached


def _may_be_refusal(error: BaseException) -> bool:
    """Guess whether an error is how a library reports that it has got no memory. Nothing but a note depends on this."""
    if isinstance(error, MemoryError | SystemError | subprocess.SubprocessError):
        return True
    if type(error) in (RuntimeError, ImportError):  # as from C++, and from a shared library that cannot be loaded
        return True
    if isinstance(error, OSError) and error.errno in (errno.ENOMEM, errno.EAGAIN):
        return True
    return _WORDS_OF_A_REFUSAL.search(f"{type(error).__name__} {text_of(error)}") is not None


def _add_note(error: BaseException, size: int) -> None:
    note = f"The job's process and each of its subprocesses were limited by {limit_text(size)}. That may be the cause."
    with contextlib.suppress(Exception):  # The application may have put anything into `__notes__`.
        notes = getattr(error, "__notes__", [])
        if note not in notes:
            vars(error)["__notes__"] = [*notes, note]  # A frozen class would refuse `add_note`.
