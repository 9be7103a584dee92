"""`ActorHost`: what the workflow engine needs from the actor whose workflows it runs.

The layers `history`, `replay` and `steps` see the actor only through this class. ``ringcast check`` has a subclass that
cannot act.
"""

import asyncio
from collections.abc import Awaitable, Callable, Coroutine
from typing import TYPE_CHECKING, Any

from ringcast.errors import CallError, Certainty, Unreachable

from ....actors.method_names import own_message
from ....actors.turn import Turn
from ...activation.context.conditions import WaitingConditions, conditions_of
from ...activation.context.explicit_turn import ExplicitTurn
from ...activation.turns import side_runner

if TYPE_CHECKING:
    from ....actors.messages import Message
    from ....actors.supervision import Backoff
    from ...activation.messages.envelope import Envelope
    from ..reminders.alarms import Alarms
    from ..turn.cell import TransactionalCell


class ActorHost:
    """One activation of a durable actor, as its workflows see it.

    Attributes:
        loop: The node's event loop.
        log: The node's log.
        rng: Draws the jitter of retries. The simulator seeds it.
        store: The node's store, which also has the codec and the size limits.
        alarms: Calls functions at wall-clock times.
    """

    def __init__(self, cell: TransactionalCell, alarms: Alarms) -> None:
        self._cell = cell
        self.loop = cell.host.loop
        self.log = cell.host.log
        self.rng = cell.host.rng
        self.store = cell.store
        self.alarms = alarms

    # ---- the node ----

    def now(self) -> float:
        """Return the wall-clock time, as a Unix time."""
        return self._cell.host.wall_clock.now()

    def background(self, work: Coroutine[Any, Any, None]) -> asyncio.Task[None]:
        """Start a task that belongs to the node, and not to the actor or a workflow."""
        return self._cell.host.background(work)

    # ---- the actor ----

    @property
    def name(self) -> str:
        """The actor's class and key, for errors and logs."""
        return self._cell.name

    @property
    def instance(self) -> object:
        """The actor object itself."""
        return self._cell.actor

    @property
    def row_name(self) -> str:
        """The id of the actor's row in the store."""
        return self._cell.row.name

    @property
    def node_id(self) -> str:
        """The id of the node that the actor runs on."""
        return self._cell.host.node_id

    @property
    def epoch(self) -> int:
        """A number that is higher in each later activation of the actor."""
        return self._cell.epoch

    @property
    def default_backoff(self) -> Backoff:
        """The pauses between the tries of a step that sets none itself: those of the class's ``supervision``."""
        actor_type = self._cell.actor_class.actor
        return actor_type.options.supervision.backoff

    def is_turn_method(self, function: object) -> bool:
        """Return whether `function` is a method of this actor that must run as a turn.

        A turn has the actor to itself, and its changes to the state are saved in one write with the step's outcome.
        """
        actor = self._cell.actor
        if getattr(function, "__self__", None) is not actor:
            return False
        handler = own_message(self._cell.actor_class.actor, actor, function)
        # Background handlers and workflows hold no turn. A method that is no handler at all does.
        return handler is None or not (handler.options.background or handler.options.resumable)

    def error[ErrorT: CallError](self, kind: type[ErrorT], handler: Message, text: str, certainty: Certainty) -> ErrorT:
        """Return an error that names this actor, one of its handlers and its node."""
        return self._cell.error(kind, handler, text, certainty)

    # ---- the state of the activation ----

    @property
    def is_serving(self) -> bool:
        """Whether the activation takes messages. It stops when the actor goes idle, moves, fails or is stopped."""
        return self._cell.life.is_serving

    @property
    def is_shutting_down(self) -> bool:
        """Whether the activation or its whole node is ending, and so may cancel the actor's tasks."""
        return not self._cell.life.is_serving or self._cell.host.runners.is_closed

    @property
    def is_sound(self) -> bool:
        """Whether the actor's state is known to match its row. If not, this activation can save nothing more."""
        return self._cell.is_sound

    @property
    def has_failed(self) -> bool:
        """Whether a handler has failed the actor, so that its supervisor will restart or stop it."""
        return self._cell.life.fault is not None

    @property
    def is_ready(self) -> bool:
        """Whether a step may start at once: the activation is serving and sound, and the node holds its lease."""
        cell = self._cell
        return cell.life.is_serving and cell.is_sound and self._cell.host.gate.is_open

    async def wait_for_lease(self) -> bool:
        """Wait until the node holds its lease. Return False if this activation must not start a step any more.

        The lease is the node's right to run its actors. An activation is *sound* while its state is known to match its
        row.
        """
        lease = self._cell.host.gate
        if not lease.is_open:
            try:
                await self._cell.host.lease_watch.permit()
            except Unreachable:
                # The lease did not come back, so another node may own the actor by now.
                self._cell.retire("moved")
        return self._cell.is_sound and lease.is_open

    def wake(self) -> None:
        """Tell the activation that something has happened which it may be waiting for, such as the end of a step."""
        self._cell.wake()

    # ---- running the application's code ----

    def invoke(self, call: Envelope) -> Awaitable[Any]:
        """Call a handler through the node's middleware."""
        return self._cell.host.invoke(self._cell, call)

    def new_turn[TurnT: Turn](self, kind: type[TurnT], envelope: Envelope, *fields: Any) -> TurnT:
        """Return a `Turn` of this actor with a fresh number. It only labels code, and excludes no other turn."""
        cell = self._cell
        cell.number += 1
        return kind(cell, cell.number, envelope, *fields)

    def exclusive_turn(self) -> ExplicitTurn:
        """Return a block that has the actor to itself, and whose changes are saved in one transaction at its end."""
        return ExplicitTurn(self._cell)

    def watch_passed_on(self, watcher: Callable[[object], None]) -> None:
        """Have `watcher` called with each value that the running exclusive turn stores outside the state, or sends."""
        self._cell.require_transaction("a step").on_passed_on = watcher

    def begin_background_call(self, turn: Turn, task: asyncio.Task[Any]) -> None:
        """Count `task` as a running call of the actor, for which a move waits, until `end_background_call`."""
        side_runner.add(self._cell, turn.number, turn.envelope, task)

    def end_background_call(self, turn: Turn) -> None:
        """End what `begin_background_call` has begun."""
        side_runner.end(self._cell, turn.number)

    def conditions(self) -> WaitingConditions:
        """Return the conditions that are evaluated after each turn of the actor, in order to add one."""
        return conditions_of(self._cell)
