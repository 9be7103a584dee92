"""`call_handler`: the one place that calls an actor's handler, however its turn has started.

`Host.invoke` is this function, wrapped in the node's carried variables and middleware if it has any.
"""

import asyncio
from collections.abc import Awaitable, Callable
from typing import TYPE_CHECKING, Any, cast

from ringcast._timing.clock import monotonic
from ringcast.errors import MAYBE_EXECUTED, CallTimeout

from ....actors.messages import Message
from ....actors.methods import current_function
from ..messages.call_errors import classify_error
from ..messages.envelope import Envelope
from ..tasks.runner import raising, resumed
from .streams import serve_stream

if TYPE_CHECKING:
    from ..cell import Cell
    from ..interfaces import StandInPort

Invoke = Callable[["Cell", Envelope], Awaitable[Any]]
"""Returns the coroutine of a turn. None of the application's code runs before it is awaited."""


def call_handler(cell: Cell, envelope: Envelope) -> Awaitable[Any]:
    """Return the coroutine that handles a message. It raises `WrongArguments` if the arguments do not fit."""
    message = envelope.message
    actor = cell.actor

    # The function was found when the class was defined. A test may have patched the class since. And the instance of an
    # isolated actor is in its process, so this is a stand-in without any handlers.
    function: Any = message.function
    if getattr(type(actor), message.name, None) is not function:
        if cell.actor_class.is_isolated:
            function = cast("StandInPort", actor).forwarder(envelope)
        else:
            function = current_function(type(actor), message)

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
        if not scope.expired() or (message.is_isolated and cell.life.fault is not None):
            raise  # it is the handler's own error, or says that its process was killed
        advice = "raise @handler(timeout=…) or split the work"
        what = f"{cell.name}.{message.name} ran for its limit of {limit} s and was cancelled; {advice}"
        place = f"cancelled after running for {limit} s on node {cell.host.node_id}"
        raise cell.error(CallTimeout, message, what, MAYBE_EXECUTED, place) from None
    finally:
        del yielded  # a failed future refers to this frame through its exception
