"""`NodeConfig.job_memory`, in a job's process: sets the limit, and lets a `MemoryError` name it."""

from __future__ import annotations

from ringcast.errors import CodecError
from ringcast.system.memory_use import DataLimit

_limit: DataLimit | None = None
_reached: MemoryError | None = None
"""The error that says that this process has reached its limit."""


def limit_memory(size: int) -> None:
    """Limit this process to a number of bytes."""
    global _limit
    _limit = DataLimit(size)


def limit_text(size: int) -> str:
    """Return the option as an error names it."""
    return f"NodeConfig(job_memory={size}), which is {size / (1 << 20):,.0f} MiB"


def check_limit() -> None:
    """Refuse an attempt if the limit was reached, and so lifted, by an earlier request such as a task's import."""
    if _reached is not None:
        raise _reached


def explained(error: BaseException) -> BaseException:
    """Return the error to report for one that this process has raised. That is another if the limit was reached.

    The limit is then lifted, because the report needs memory too. The node replaces the process afterwards.
    """
    global _reached
    if _reached is not None:  # Whatever has failed since, the node must learn that this process has no limit any more.
        return _reached
    # A value that is too large to be copied gives a `CodecError`, which would end the job without a retry.
    cause = error.__cause__ if isinstance(error, CodecError) else error
    if _limit is None or not isinstance(cause, MemoryError):
        return error
    _limit.lift()

    message = f"the job needs more memory than its process may use under {limit_text(_limit.size)}"
    if detail := str(cause):  # NumPy says how much it has asked for
        message += f" ({detail})"
    message += "; let it work on smaller parts, or raise that limit"
    _reached = MemoryError(message).with_traceback(cause.__traceback__)
    return _reached
