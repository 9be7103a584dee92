"""The name and the payload of the row of a job function's ledger. `runtime.jobs.ledger` describes its items."""

from .row_names import actor_of_row

LEDGER_CLASS = "ringcast:Jobs"
"""Stands for the class in the name of a ledger's row, whose key is the function's name."""

# Both have the form of an actor's payload, ``[1, state, []]``, with None or True as the state.
WITHOUT_OPEN_JOBS = b"\x93\x01\xc0\x90"
WITH_OPEN_JOBS = b"\x93\x01\xc3\x90"
"""The payload of a ledger that has jobs which have not ended, and so would be lost if its function were renamed."""


def function_of_row(row: str) -> str | None:
    """Return the stored name of the function whose ledger a row is, or None if it is no ledger."""
    match actor_of_row(row):
        case class_name, str(function) if class_name == LEDGER_CLASS:
            return function
        case _:
            return None
