"""Describes an exception of the application's code as a problem, so that those from the same line share a group."""

from ringcast.errors import RingcastError
from ringcast.interpreter.code_objects import file_of
from ringcast.interpreter.frames import lines_passed_by

from ..durable.turn.stored_errors import leaves
from .report import CheckProblem, ProblemKind


def problem_of(kind: ProblemKind, what: str, error: BaseException, remedy: str) -> CheckProblem:
    """Return a problem whose cause is `what`, followed by the exception and the line that has raised it."""
    error = next(leaves(error))
    text = str(error.args[0]) if isinstance(error, RingcastError) and error.args else f"{type(error).__name__}: {error}"
    # ringcast wraps what `migrate` or a constructor raises in an error of its own.
    origin = error.__cause__ if isinstance(error, RingcastError) and error.__cause__ is not None else error
    location = _location_of(origin)
    if location is None:
        return CheckProblem(kind, f"{what} {text}", remedy)
    # The message may quote a stored value, and so differ for each actor.
    signature = f"{what} {type(origin).__name__} {location}"
    return CheckProblem(kind, f"{what} {text:.600} ({location})", remedy, signature)


def _location_of(error: BaseException) -> str | None:
    """Return the innermost line of an exception's traceback that is not ringcast's own, if there is one."""
    lines = lines_passed_by(error, skip=("ringcast.", "contextlib"))
    if not lines:
        return None
    code, line = lines[-1]
    return f"{file_of(code)}, line {line}"
