"""`StandIn`: what a cell has in place of an isolated actor. Its hooks and handlers are those in the actor's process.

So the rest of the runtime treats the activation like any other.

The node keeps the mailbox, and forwards one turn at a time. Supervision, placement, deadlines, middleware and load
shedding then need no rules of their own.

Rejected: a whole node in each process, which would take part in membership, and start a hundred times more slowly.
"""

from collections.abc import Awaitable, Callable
from functools import partial
from typing import TYPE_CHECKING, Any

if TYPE_CHECKING:
    from ..activation.messages.envelope import Envelope
    from .actor_process import ActorProcess


class StandIn:
    """The `StandInPort` of one activation. It has the hooks of an `Actor`, but is none, or nodes would host it."""

    def __init__(self, launch: Callable[[], Awaitable[ActorProcess]]) -> None:
        self._launch = launch
        self._process: ActorProcess | None = None

    async def on_start(self) -> None:
        """Start the process, and the actor in it."""
        self._process = await self._launch()
        await self._process.start()

    async def on_stop(self, reason: str) -> None:
        """Run the actor's `on_stop`. The process ends later, like any that the activation has."""
        if self._process is not None:
            await self._process.stop(reason)

    def forwarder(self, envelope: Envelope) -> Callable[..., Any]:
        return partial(_forward, envelope)


def _forward(envelope: Envelope, stand_in: StandIn, /, *args: Any, **kwargs: Any) -> Any:
    """Return a turn's coroutine or async generator. Like the handler, raise `TypeError` for unfit arguments."""
    message = envelope.message
    process = stand_in._process
    assert process is not None, "a message is handled only after the start"
    assert message.function is not None
    unstarted = message.function(stand_in, *args, **kwargs)  # Calling an `async def` only binds its arguments.
    if message.streams:
        return process.stream(envelope, args, kwargs)
    unstarted.close()
    return process.handle(envelope, args, kwargs)
