"""`call_handler`: the one place that calls an actor's handler, however its turn has started.

`Host.invoke` is this function, wrapped in the node's carried variables and middleware if it has any.
"""

from __future__ import annotations

import asyncio
import inspect
from collections.abc import Awaitable, Callable
from typing import TYPE_CHECKING, Any

from ringcast._timing.clock import monotonic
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
    message = envelope.message
    actor = cell.actor

    # The function was found when the class was defined. A test may have patched the class since.
    function: Any = message.function
    if getattr(type(actor), message.name, None) is not function:
        function = _current_function(type(actor), message)

    # Calling an `async def` only binds its arguments.
    try:
        if envelope.kwargs:
            running = function(actor, *envelope.args, **envelope.kwargs)
        elif len(envelope.args) == 1:  # unpacking one argument would take a tenth of the turn's time
            running = function(actor, envelope.args[0])
        else:
            running = function(actor, *envelope.args)
    except TypeError as error:
        return raising(classify_error(cell, message, error))

    if message.is_bare and cell.host.instrument is None:
        return running  # type: ignore[no-any-return]
    if message.streams:
        return serve_stream(cell, envelope, running)
    instrument = cell.host.instrument
    if instrument is not None:  # the node's timings are being sampled
        running = instrument.wrap_turn(cell, message, running)
    return running if message.options.timeout is None else _run_with_timeout(cell, running, message)


def _current_function(cls: type, message: Message) -> Callable[..., Any] | None:
    """Return a message's function, or whatever has replaced its handler on the class, such as a test's mock."""
    if message.attribute is None:  # the message is the runtime's own, and no attribute of the class
        return message.function
    for base in cls.__mro__:
        value = base.__dict__.get(message.name)
        if value is message.attribute:
            break  # the original declaration comes first, so nothing has replaced it
        if value is None:
            continue
        method = method_of(message.name, value) if inspect.isfunction(value) else None
        if method is None:
            # The replacement is no ordinary handler, so it is wrapped to be called like one.
            return stand_in(value, streams=message.streams)
        return method.function
    return message.function


async def _run_with_timeout(cell: Cell, running: Any, message: Message) -> Any:
    """Run a handler under its ``@handler(timeout=…)``. Its first step runs by hand: most handlers need no timer.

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
            raise  # it is the handler's own error
        advice = "raise @handler(timeout=…) or split the work"
        what = f"{cell.name}.{message.name} ran for its limit of {limit} s and was cancelled; {advice}"
        place = f"cancelled after running for {limit} s on node {cell.host.node_id}"
        raise cell.error(CallTimeout, message, what, MAYBE_EXECUTED, place) from None
    finally:
        del yielded  # a failed future refers to this frame through its exception
