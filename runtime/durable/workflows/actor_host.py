"""`ActorHost`: what the workflow engine needs from the actor whose workflows it runs.

The layers `history`, `replay` and `steps` see the actor only through this protocol. `lifecycle.cell_host` implements it
for an activation's cell.
"""

from __future__ import annotations

import asyncio
import random
from collections.abc import Awaitable, Coroutine
from contextlib import AbstractAsyncContextManager
from typing import TYPE_CHECKING, Any, Protocol

from ringcast.errors import CallError, Certainty

from ....actors.turn import Turn

if TYPE_CHECKING:
    from ringcast.logger import Logger

    from ....actors.messages import Message
    from ....actors.supervision import Backoff
    from ...activation.context.conditions import WaitingConditions
    from ...activation.messages.envelope import Envelope
    from ..access.node_store import NodeStore
    from ..reminders.alarms import Alarms


class ActorHost(Protocol):
    """One activation of a durable actor, as its workflows see it.

    Attributes:
        loop: The node's event loop.
        log: The node's log.
        rng: Draws the jitter of retries. The simulator seeds it.
        store: The node's store, which also has the codec and the size limits.
        alarms: Calls functions at wall-clock times.
    """

    loop: asyncio.AbstractEventLoop
    log: Logger
    rng: random.Random
    store: NodeStore
    alarms: Alarms

    # ---- the node ----

    def now(self) -> float:
        """Return the wall-clock time, as a Unix time."""
        ...

    def background(self, work: Coroutine[Any, Any, None]) -> asyncio.Task[None]:
        """Start a task that belongs to the node, and not to the actor or a workflow."""
        ...

    # ---- the actor ----

    @property
    def name(self) -> str:
        """The actor's class and key, for errors and logs."""
        ...

    @property
    def instance(self) -> object:
        """The actor object itself."""
        ...

    @property
    def row_name(self) -> str:
        """The id of the actor's row in the store."""
        ...

    @property
    def node_id(self) -> str:
        """The id of the node that the actor runs on."""
        ...

    @property
    def epoch(self) -> int:
        """A number that is higher in each later activation of the actor."""
        ...

    @property
    def default_backoff(self) -> Backoff:
        """The pauses between the tries of a step that sets none itself."""
        ...

    def is_turn_method(self, function: object) -> bool:
        """Return whether `function` is a method of this actor that must run as a turn, because it may use the state."""
        ...

    def error[ErrorT: CallError](self, kind: type[ErrorT], handler: Message, text: str, certainty: Certainty) -> ErrorT:
        """Return an error that names this actor, one of its handlers and its node."""
        ...

    # ---- the state of the activation ----

    @property
    def is_serving(self) -> bool:
        """Whether the activation takes messages. It stops when the actor goes idle, moves, fails or is stopped."""
        ...

    @property
    def is_shutting_down(self) -> bool:
        """Whether the activation or its whole node is ending, and so may cancel the actor's tasks."""
        ...

    @property
    def is_sound(self) -> bool:
        """Whether the actor's state is known to match its row. If not, this activation can save nothing more."""
        ...

    @property
    def has_failed(self) -> bool:
        """Whether a handler has failed the actor, so that its supervisor will restart or stop it."""
        ...

    @property
    def is_ready(self) -> bool:
        """Whether a step may start at once: the activation is serving and sound, and the node holds its lease."""
        ...

    async def wait_for_lease(self) -> bool:
        """Wait until the node holds its lease. Return False if this activation must not start a step any more."""
        ...

    def wake(self) -> None:
        """Tell the activation that something has happened which it may be waiting for, such as the end of a step."""
        ...

    # ---- running the application's code ----

    def invoke(self, call: Envelope) -> Awaitable[Any]:
        """Call a handler through the node's middleware."""
        ...

    def new_turn[TurnT: Turn](self, kind: type[TurnT], envelope: Envelope, *fields: Any) -> TurnT:
        """Return a `Turn` of this actor with a fresh number. It only labels code, and excludes no other turn."""
        ...

    def exclusive_turn(self) -> AbstractAsyncContextManager[None]:
        """Return a block that has the actor to itself, and whose changes are saved in one transaction at its end."""
        ...

    def begin_background_call(self, turn: Turn, task: asyncio.Task[Any]) -> None:
        """Count `task` as a running call of the actor, for which a move waits, until `end_background_call`."""
        ...

    def end_background_call(self, turn: Turn) -> None:
        """End what `begin_background_call` has begun."""
        ...

    def conditions(self) -> WaitingConditions:
        """Return the conditions that are evaluated after each turn of the actor, in order to add one."""
        ...
