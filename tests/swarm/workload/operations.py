"""Records how an operation ends."""

from __future__ import annotations

import asyncio
from collections.abc import Iterator
from contextlib import contextmanager

from ringcast import CallError, StoreError

from ..record import Operation, record

TIMEOUT = 8.0
"""The `ask_timeout` of nodes and clients."""

ERRORS = (CallError, StoreError)
"""What any operation may raise while there are faults."""


@contextmanager
def attempt(operation: Operation, *expected: type[BaseException]) -> Iterator[None]:
    """Give the operation the block's outcome, and suppress `ERRORS` and the other expected exceptions."""
    try:
        yield
        operation.outcome = "ok"
    except asyncio.CancelledError:
        operation.outcome = "cancelled"
        raise
    except Exception as error:
        operation.outcome = error
        if not isinstance(error, (*ERRORS, *expected)):
            raise
        error.__traceback__ = None  # it would keep every payload alive
    finally:
        operation.ended = record.now
