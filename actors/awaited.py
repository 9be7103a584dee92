"""`awaited`: marks the coroutine methods whose effect a durable actor's turn must not lack."""

from __future__ import annotations

import functools
import inspect
import sys
from collections.abc import Callable, Coroutine
from typing import Any, TypeVar, cast

from ringcast.interpreter.event_loop import mark_for_asyncio

from .turn import current_turn

F = TypeVar("F", bound=Callable[..., Coroutine[Any, Any, Any]])


def awaited(method: F) -> F:
    """Have a transaction fail if it calls `method` and ends without having awaited that call."""

    @functools.wraps(method)
    def call(*args: Any, **kwargs: Any) -> Any:
        running = method(*args, **kwargs)
        turn = current_turn.get()
        if turn is not None and (transaction := turn.cell.transaction) is not None and turn.is_same(transaction.turn):
            transaction.require_await(running)
        return running

    if sys.version_info >= (3, 12):  # mocks with a spec look for this mark
        inspect.markcoroutinefunction(call)
    else:
        mark_for_asyncio(call)
    return cast(F, call)
