"""`awaited`: marks the coroutine methods whose effect a durable actor's turn must not lack."""

import functools
import inspect
from collections.abc import Callable, Coroutine
from typing import Any, cast

from .turn import current_turn


def awaited[F: Callable[..., Coroutine[Any, Any, Any]]](method: F) -> F:
    """Have a transaction fail if it calls `method` and ends without having awaited that call."""

    @functools.wraps(method)
    def call(*args: Any, **kwargs: Any) -> Any:
        running = method(*args, **kwargs)
        turn = current_turn.get()
        if turn is not None and (transaction := turn.cell.transaction) is not None and turn.is_same(transaction.turn):
            transaction.require_await(running)
        return running

    inspect.markcoroutinefunction(call)  # mocks with a spec look for this mark
    return cast(F, call)
