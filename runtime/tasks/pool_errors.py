"""The exceptions that programs expect from `ProcessPoolExecutor`. Import this late: it loads multiprocessing."""

from concurrent.futures.process import BrokenProcessPool
from pickle import PicklingError

from ringcast import errors


class WorkerLost(errors.WorkerLost, BrokenProcessPool):
    """A task's worker has died. Unlike a process pool, the executor remains usable."""


class CodecError(errors.CodecError, PicklingError):
    """A task's function, argument or result cannot travel."""


_AS_IN_A_POOL: dict[type, type] = {errors.WorkerLost: WorkerLost, errors.CodecError: CodecError}


def as_in_a_pool(error: BaseException) -> BaseException:
    """Return a task's failure as an executor raises it. Elsewhere, its `SystemExit` arrives as a `RemoteError`."""
    cause = error.__cause__
    if isinstance(error, errors.RemoteError) and isinstance(cause, SystemExit | KeyboardInterrupt):
        vars(cause)["__notes__"] = vars(error).get("__notes__", [])
        return cause
    if type(error) in _AS_IN_A_POOL:
        # Changing the class keeps the traceback, the notes and the fields.
        error.__class__ = _AS_IN_A_POOL[type(error)]
    return error


def broken_by(failure: BaseException) -> BrokenProcessPool:
    """Return the error of a task whose executor's initializer has raised `failure`."""
    error = BrokenProcessPool(f"the executor runs no more tasks, because its initializer has raised {failure!r}")
    error.__cause__ = failure
    return error
