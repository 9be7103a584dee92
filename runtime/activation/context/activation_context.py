"""The runtime's implementation of an actor's `Context`."""

from __future__ import annotations

import asyncio
import inspect
from collections.abc import Callable, Coroutine, Mapping
from contextlib import AbstractAsyncContextManager, AbstractContextManager
from types import MappingProxyType
from typing import TYPE_CHECKING, Any, cast

from ....actors.context import Timer
from ....actors.keys import shown_key
from ....actors.method_names import own_message
from ....actors.ref import ActorRef, is_ref, spawned_path
from ....actors.reminders import Cron, Schedule
from ....actors.turn import current_turn, refuse_between_steps
from ..messages.delivery import DeliveryAttempt, WorkflowSink
from ..messages.envelope import ClientSink, Envelope
from ..messages.idempotency import IdempotentCall
from ..placement.ownership import check_not_fenced
from ..tasks.supervised_tasks import create_supervised
from .conditions import conditions_of, require_no_turn
from .explicit_turn import ExplicitTurn
from .timers import CellTimer

if TYPE_CHECKING:
    from ....actors.actor import Actor
    from ....actors.messages import Message
    from ....actors.provided import Provided
    from ....security.identity import Identity
    from ..cell import Cell
    from ..interfaces import TransactionPort
    from ..lifecycle.lifespan import Manager


class ActivationContext:
    """Implements `Activation` by delegating to the parts of the node."""

    __slots__ = ("_cell",)

    def __init__(self, cell: Cell) -> None:
        """Bind to the activation in `cell`."""
        self._cell = cell

    @property
    def key(self) -> Any:
        """The actor's key; the name of a spawned one."""
        spawn_state = self._cell.spawn_state
        if spawn_state is None:
            key = self._cell.key
            return key if type(key) is str else shown_key(key)
        return self._cell.key[1].removeprefix(f"{spawned_path(spawn_state.parent)}/")

    @property
    def epoch(self) -> int:
        """The activation's fencing token."""
        return self._cell.epoch

    @property
    def me(self) -> ActorRef:
        """The actor's own ref."""
        return self._cell.me

    @property
    def parent(self) -> Any:
        """The ref of the actor that spawned this one."""
        spawn_state = self._cell.spawn_state
        return None if spawn_state is None else spawn_state.parent

    @property
    def children(self) -> MappingProxyType[str, Any]:
        """A view of the refs of the actors that this one supervises, by name."""
        children = self._cell.children
        return MappingProxyType({} if children is None else children.by_name)

    @property
    def log(self) -> Any:
        """A logger bound to node, actor, trace and the carried variables."""
        host = self._cell.host
        log, carry = host.log_of(self._cell), host.router.carry
        return log if carry is None else log.bind(**carry.values())

    @property
    def caller(self) -> Identity | None:
        """The client for which the running turn was called."""
        turn = current_turn.get()
        return caller_of(turn.envelope) if turn is not None and turn.cell is self._cell else None

    @property
    def provided(self) -> Mapping[str, object]:
        """The values of the node's providers, by the names of their types."""
        return self._cell.host.kinds.provided

    def ref(self, cls: type[Any], key: Any) -> Any:
        """Return the ref of a keyed actor."""
        return self._cell.host.kinds.ref(cls, key)

    def open(self, what: str, /, *args: Any, **options: Any) -> Any:
        """Create a handle to a shared object."""
        return self._cell.host.shared.open(what, *args, **options)

    async def spawn(self, props: Any, name: str | None, restart: Any, on: Any) -> Any:
        """Spawn a child of this actor."""
        await self._permit()
        return await self._cell.host.lifecycle.spawn(props, name, restart, on, self._cell)

    async def add_child(self, spec: Any, wait: bool) -> Any:
        """Spawn a child of this supervisor, and perhaps wait for its first start."""
        await self._permit()
        return await self._cell.host.lifecycle.add_child(self._cell, spec, wait)

    async def supervise(self, cls: type[Any], name: str | None) -> Any:
        """Find or start a supervisor under the cluster's root."""
        await self._permit()
        token = current_turn.set(None)  # a transaction would defer the start, and the caller wants to ask it now
        try:
            return await self._cell.host.lifecycle.supervise(cls, name)
        finally:
            current_turn.reset(token)

    async def stop(self, ref: Any) -> None:
        """Stop an actor. This actor and its ancestors stop only after the running turn."""
        await self._permit()
        cell = self._cell
        if ref == cell.me:
            cell.retire("ended")
        elif cell.spawn_state is not None and is_ref(ref) and cell.key[1].startswith(f"{spawned_path(ref)}/"):
            # awaiting would deadlock: an ancestor waits for this turn
            cell.host.background(cell.host.lifecycle.stop(ref))
        else:
            await cell.host.stops.wait()
            await self._permit()
            await cell.host.lifecycle.stop(ref, by=cell)

    async def watch(self, ref: Any) -> None:
        """Call this actor's `on_terminated` when the actor of `ref` ends."""
        check_not_fenced(self._cell)
        await self._cell.host.lifecycle.watch_for(self._cell, ref)

    async def unwatch(self, ref: Any) -> None:
        """End this actor's watch of `ref`."""
        check_not_fenced(self._cell)
        await self._cell.host.lifecycle.unwatch_for(self._cell, ref)

    def timer(
        self, first: float, every: float | Cron | None, method: Callable[..., Any], args: tuple[Any, ...]
    ) -> Timer:
        """Start a timer that tells this actor one of its own messages."""
        check_not_fenced(self._cell)
        timer = CellTimer(self._cell, first, every, method, args)
        if (transaction := open_transaction()) is not None:
            transaction.start_later(timer)
        else:
            timer.start()
        return timer

    @property
    def message_id(self) -> str | None:
        """The id of the sent message that the running turn handles."""
        turn = current_turn.get()
        sink = turn.envelope.sink if turn is not None and turn.cell is self._cell else None
        return sink.message_id if isinstance(sink, DeliveryAttempt | WorkflowSink) else None

    def send(self, method: Callable[..., Any], args: tuple[Any, ...], kwargs: dict[str, Any]) -> None:
        """Raise `TypeError`: the actor is not durable."""
        raise self._stateless("send()")

    def turn(self) -> ExplicitTurn:
        """Return a block that runs as an exclusive turn."""
        refuse_between_steps("context.turn()")
        return ExplicitTurn(self._cell)

    def until(self, condition: Callable[[], Any], timeout: float | None) -> Coroutine[Any, Any, Any]:
        """Wait for a condition, without a record."""

        async def until() -> Any:
            require_no_turn(self._cell)
            return await conditions_of(self._cell).wait(condition, timeout)

        return until()

    def cancel(self, method: Callable[..., Any], children: bool) -> int:
        """Cancel the other running calls of a handler, and return their number."""
        cell, turn = self._cell, current_turn.get()
        if (message := own_message(cell.kind.actor, cell.actor, method)) is None:
            raise TypeError(f"context.cancel takes a message of the actor itself, such as self.reply, not {method!r}")
        refuse_between_steps("context.cancel()")
        if message.options.resumable:
            return self._cancel_runs(message, children)
        if children:
            raise TypeError(f"context.cancel(…, children=True) is for runs, and {message.name} is not resumable")
        return cell.cancel_calls(message, turn.envelope if turn is not None and turn.cell is cell else None)

    def _cancel_runs(self, message: Message, children: bool) -> int:
        raise self._stateless("cancel()")

    async def enter(self, manager: Any) -> Any:
        """Enter a context manager that is exited when the activation ends."""
        cell = self._cell
        if not isinstance(manager, AbstractAsyncContextManager | AbstractContextManager):
            if inspect.iscoroutine(manager):
                manager.close()
            raise TypeError(f"context.enter takes a context manager, as `with` or `async with` would, not {manager!r}")
        if cell.actor is None:
            raise RuntimeError(f"context.enter came too late: this activation of {cell.name} has ended")
        return await cell.held().enter(cast("Manager", manager))

    def create_task(self, coroutine: Coroutine[Any, Any, Any], name: str | None) -> asyncio.Task[Any]:
        """Start a task whose exception fails the actor. A rollback of the running turn cancels it."""
        task = create_supervised(self._cell, coroutine, name)
        if (transaction := open_transaction()) is not None and transaction is self._cell.transaction:
            transaction.defer(lambda: None, task.cancel)
        return task

    async def keep_running(self, is_wanted: bool) -> None:
        """Begin or cease to keep a keyed actor running."""
        cell = self._cell
        if not isinstance(is_wanted, bool):
            raise TypeError(f"context.keep_running takes True or False, not {is_wanted!r:.100}")
        if cell.spawn_state is not None:
            raise TypeError(
                f"context.keep_running is for keyed actors. {cell.name} was spawned, so it never goes idle, and its "
                f"supervisor starts it again: remove the call"
            )
        check_not_fenced(cell)
        if not cell.is_registered:
            raise RuntimeError(f"context.keep_running came too late: this activation of {cell.name} has ended")
        await self._keep_running(is_wanted)

    async def _keep_running(self, is_wanted: bool) -> None:
        cell, keeper = self._cell, self._cell.host.lifecycle.always_on
        if is_wanted:
            await keeper.keep(cell)
        else:
            keeper.end((cell.kind.name, cell.key))

    async def reopen(self, name: str, failed: object) -> object:
        """Have the node open a provider again, and return the new value."""
        return await cast("Provided", self.provided).reopen(name, failed)

    async def save(self) -> None:
        """Raise `TypeError`: the actor is not durable."""
        raise self._stateless("save()")

    async def transaction(self, source: object) -> Any:
        """Raise `TypeError`: the actor is not durable."""
        raise self._stateless("transaction()")

    async def delete_state(self) -> None:
        """Raise `TypeError`: the actor is not durable."""
        raise self._stateless("delete_state()")

    async def remind(self, name: str, when: Schedule, method: Callable[..., Any], args: tuple[Any, ...]) -> None:
        """Raise `TypeError`: the actor is not durable."""
        raise self._stateless("remind()")

    async def forget(self, name: str) -> bool:
        """Raise `TypeError`: the actor is not durable."""
        raise self._stateless("forget()")

    def _stateless(self, what: str) -> TypeError:
        return TypeError(f"context.{what} is for actors with a state: make {self._cell.name} a DurableActor[…]")

    async def _permit(self) -> None:
        """Wait until the node holds its lease, so that the actor may cause effects.

        Raises:
            Unreachable: If the activation was fenced, or the node has lost its lease.
        """
        check_not_fenced(self._cell)
        await self._cell.host.lease_watch.permit()
        check_not_fenced(self._cell)


def caller_of(envelope: Envelope) -> Identity | None:
    """Return the client that has sent a message."""
    sink = envelope.sink
    if isinstance(sink, IdempotentCall):
        sink = sink.first
    return sink.caller if isinstance(sink, ClientSink | WorkflowSink) else None


def open_transaction() -> TransactionPort | None:
    """Return the transaction that the running code belongs to, if there is one."""
    turn = current_turn.get()
    if turn is None:
        return None
    cell: Cell = turn.cell
    transaction = cell.transaction
    return transaction if transaction is not None and transaction.turn.number == turn.number else None


def cell_of(actor: Actor) -> Cell:
    """Return the cell of a running actor."""
    return cast("Cell", actor.context._provider)
