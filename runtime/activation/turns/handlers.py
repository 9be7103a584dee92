"""`call_handler`: the one place that calls an actor's handler, however its turn has started.

`Host.invoke` is this function, inside the node's carried variables and middleware if it has any.
"""

from __future__ import annotations

import asyncio
import inspect
from collections.abc import Awaitable, Callable
from typing import TYPE_CHECKING, Any

from ringcast.clock import monotonic
from ringcast.errors import MAYBE_EXECUTED, CallTimeout

from ....actors.messages import Message
from ....actors.methods import method_of, stand_in
from ..messages.call_errors import classify_error
from ..messages.envelope import Envelope
from ..tasks.runner import raising, resumed
from .streams import serve_stream

if TYPE_CHECKING:
    from ..cell import Cell

Invoke = Callable[["Cell", Envelope], Awaitable[Any]]
"""Returns the coroutine of a turn. None of the application's code runs before it is awaited."""


def call_handler(cell: Cell, envelope: Envelope) -> Awaitable[Any]:
    """Return the coroutine that handles a message. It raises `WrongArguments` if the arguments do not fit."""
    message, args, kwargs = envelope.message, envelope.args, envelope.kwargs
    actor = cell.actor
    function: Any = message.function
    if getattr(type(actor), message.name, None) is not function:
        function = _present_function(type(actor), message)
    try:
        if kwargs:
            running = function(actor, *args, **kwargs)
        else:  # unpacking one argument would take a tenth of the turn's time
            running = function(actor, args[0]) if len(args) == 1 else function(actor, *args)
    except TypeError as error:
        return raising(classify_error(cell, message, error))
    if message.streams:
        return serve_stream(cell, envelope, running)
    if (instrument := cell.host.instrument) is not None:
        running = instrument.wrap_turn(cell, message, running)
    return running if message.options.timeout is None else _bounded(cell, running, message)


def _present_function(cls: type, message: Message) -> Callable[..., Any] | None:
    """Return a message's function, or whatever has replaced its handler on the class, such as a test's mock."""
    if message.attribute is None:
        return message.function
    for base in cls.__mro__:
        if (value := base.__dict__.get(message.name)) is message.attribute:
            break
        if value is not None:
            method = method_of(message.name, value) if inspect.isfunction(value) else None
            return stand_in(value, streams=message.streams) if method is None else method.function
    return message.function


async def _bounded(cell: Cell, running: Any, message: Message) -> Any:
    """Run a handler under its ``@handler(timeout=…)``. The timer is set only if the handler suspends.

    Raises:
        CallTimeout: If the timeout expired and the handler was cancelled.
    """
    began = monotonic()
    try:
        yielded = running.send(None)
    except StopIteration as stop:
        return stop.value
    limit = message.options.timeout or 0.0
    scope = asyncio.timeout(began + limit - monotonic())
    try:
        async with scope:
            return await resumed(running, yielded)
    except TimeoutError:
        if not scope.expired():
            raise
        advice = "raise @handler(timeout=…) or split the work"
        what = f"{cell.name}.{message.name} ran for its limit of {limit} s and was cancelled; {advice}"
        place = f"cancelled after running for {limit} s on node {cell.host.node_id}"
        raise cell.error(CallTimeout, message, what, MAYBE_EXECUTED, place) from None
