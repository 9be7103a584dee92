"""`ProcessContext`: implements the `Context` of an isolated actor, and refuses the parts that it cannot have."""

import itertools
from collections.abc import Callable, Coroutine
from typing import TYPE_CHECKING, Any, NoReturn, cast

from ringcast.errors import CodecError

from ....actors.actor import Actor, ActorType, type_of_copy
from ....actors.context import Activation, Timer
from ....actors.isolated import USE_ISOLATE
from ....actors.props import unsubscripted
from ....actors.timer_checks import require_arguments, require_delays, timer_message
from ...workers.dedicated.requests import reason_of
from ...workers.own_node.node_line import forwarded_turn
from .. import actor_protocol as protocol

if TYPE_CHECKING:
    from ringcast.security.identity import Identity

    from ....actors.reminders import Cron
    from ...activation.placement.hosted_classes import HostedClasses
    from .holding import HeldManagers
    from .process_caller import ProcessCaller


class ProcessContext:
    """The `ActivationProvider` of an isolated actor, and the `Activation` behind its `Context`."""

    def __init__(
        self,
        facts: protocol.ActorFacts,
        actor_type: ActorType,
        actor: Actor,
        caller: ProcessCaller,
        held: HeldManagers,
        send: Callable[[tuple[Any, ...]], None],
    ) -> None:
        self.key = facts.key
        self.me = facts.me
        self.parent = facts.parent
        self.node_id = facts.node_id
        self.epoch = facts.epoch
        self.replica = facts.replica
        self.device = facts.device
        self._name = facts.name
        self._type = actor_type
        self._actor = actor
        self._caller = caller
        self._held = held
        self._send = send
        self._timer_numbers = itertools.count()
        self._classes: HostedClasses | None = None

    def create_context(self) -> Activation:
        return cast("Activation", self)

    @property
    def caller(self) -> Identity | None:
        turn = forwarded_turn.get()
        return None if turn is None else turn.caller

    @property
    def log(self) -> Any:
        from .forwarded_log import forwarding_logger  # late: structlog is slow to import

        return forwarding_logger(self._caller.packer, self._send)

    def ref(self, cls: type[Any], key: Any) -> Any:
        if self._classes is None:
            from ...activation.placement.hosted_classes import HostedClasses  # late: most actors never need it

            self._classes = HostedClasses(self.node_id, self._caller, allow_pickle=False)
        type_of_copy(unsubscripted(cls))  # The ref must have the name by which the node knows the class.
        return self._classes.ref(cls, key)

    async def enter(self, manager: Any) -> Any:
        return await self._held.enter(manager)

    def timer(
        self, first: float, every: float | Cron | None, method: Callable[..., Any], args: tuple[Any, ...]
    ) -> Timer:
        """Start a timer on the node."""
        message = timer_message(self._type, self._actor, method)
        require_delays(first, every)
        require_arguments(self._name, message, args)
        try:
            payload = self._caller.packer.dump((first, every, args), is_result=True).payload
        except CodecError as error:
            raise CodecError(
                f"the timer for {self._name}.{message.name} runs on the actor's node, and an argument cannot be "
                f"pickled for that: {reason_of(error)}; keep the value in the actor"
            ) from None
        number = next(self._timer_numbers)
        self._send((protocol.SET_TIMER, number, message.name, payload))
        return _NodeTimer(number, self._send)

    # ---- operations of `ContextRequests` ---------------------------------------------------------

    async def lookup(self, cls: type[Any], name: str | None, parent: object) -> Any:
        return await self._caller.on_node("lookup", cls, name, parent)

    async def stop(self, ref: Any) -> None:
        await self._caller.on_node("stop", ref)

    async def checkpoint(self, value: object) -> None:
        await self._caller.on_node("checkpoint", value)

    async def last_checkpoint(self, default: object) -> Any:
        saved = await self._caller.on_node("saved_checkpoint", default)
        return saved[0] if saved else default

    async def clear_checkpoint(self) -> None:
        await self._caller.on_node("clear_checkpoint")

    # ---- refusals --------------------------------------------------------------------------------

    def create_task(self, coroutine: Coroutine[Any, Any, Any], name: str | None) -> NoReturn:
        """Refuse, without the warning that the coroutine was never awaited."""
        if isinstance(coroutine, Coroutine):
            coroutine.close()
        raise self._refusal("context.create_task")

    def open(self, what: str, /, *args: Any, **options: Any) -> NoReturn:
        """Refuse a shared object."""
        raise self._refusal(f"shared objects such as locks, topics, queues and dicts (here: {what})")

    def __getattr__(self, name: str) -> NoReturn:
        """Refuse any other part of `Activation`."""
        if name.startswith("_"):
            raise AttributeError(name)
        raise self._refusal(f"context.{name}")

    def _refusal(self, what: str) -> TypeError:
        return TypeError(f"{self._name} has isolated=True, so it cannot use {what}: {USE_ISOLATE}")


class _NodeTimer(Timer):
    """The handle to a timer that runs on the node."""

    __slots__ = ("_number", "_send")

    def __init__(self, number: int, send: Callable[[tuple[Any, ...]], None]) -> None:
        self._number = number
        self._send = send

    def cancel(self, *, withdraw: bool = False) -> None:
        self._send((protocol.CANCEL_TIMER, self._number, withdraw))
