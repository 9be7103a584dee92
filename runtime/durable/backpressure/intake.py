"""`ClassIntake`: admits the stored work of one actor class while its load is below the limit, and holds the rest.

Held work still goes ahead if its own handler causes little of that load.
"""

import asyncio
from collections.abc import Callable, Container, Hashable, Iterable
from contextvars import Context
from typing import TYPE_CHECKING

from ringcast._timing.clock import monotonic

from ...activation.placement.class_names import stored_name
from . import rules
from .rules import FairQueue, HandlerLoads, LoadLimit

if TYPE_CHECKING:
    from ...activation.host import Host
    from ...activation.placement.hosted_classes import HostedClass

BURST = 32
"""The most admissions in one iteration of the event loop. Work becomes load only an iteration or two later."""

BURST_AHEAD = 8
"""The same for each handler that goes ahead."""

REVIEW_INTERVAL = 5.0
"""Seconds without progress after which some held work is admitted anyway."""


class ActorLoad:
    """One piece of an actor's stored work. Code inside ``with load:`` counts as load.

    Attributes:
        intake: That of the actor's class.
        key: The actor's key.
        handler: The name of the work's handler, if that is known.
        cause: The handler for which the actor was admitted, to which it counts too; see `HandlerLoads`.
    """

    __slots__ = ("cause", "handler", "intake", "key")

    def __init__(self, intake: ClassIntake, key: Hashable, handler: str | None, cause: str | None) -> None:
        self.intake = intake
        self.key = key
        self.cause = cause
        self.handler = handler

    def __enter__(self) -> None:
        self.intake.add_load(self)

    def __exit__(self, *_: object) -> None:
        self.intake.remove_load(self)


class ClassIntake:
    """The admission of one class's stored work on one node.

    Attributes:
        at_pool: The turns that wait for one of the application's connections, and the monotonic time since when.
        held_messages: The batches of sent messages that are held, and the monotonic time since when.
    """

    def __init__(self, loop: asyncio.AbstractEventLoop, workflows: Container[str | None]) -> None:
        """`workflows` has the names of the class's resumable handlers."""
        self.at_pool: dict[object, float] = {}
        self.held_messages: dict[object, float] = {}
        self._loop = loop
        self._workflows = workflows
        self._limit = LoadLimit()
        self._held: FairQueue[Callable[[], None]] = FairQueue()
        self._held_groups: dict[tuple[str, str], None] = {}
        """The source and the handler of each group in `_held` that might go ahead."""
        self._handlers = HandlerLoads()
        self._burst_left = BURST
        self._is_release_scheduled = False
        self._is_review_scheduled = False

    @property
    def load(self) -> int:
        """The pieces of work that are waiting for the store, for a connection or for the event loop."""
        return self._limit.load

    def load_of(self, key: Hashable, handler: str | None) -> ActorLoad:
        """Describe a piece of work of the actor with this key. `handler` is None if it is unknown."""
        return ActorLoad(self, key, handler, self._handlers.cause_of(key))

    def note_cause(self, key: Hashable, handler: str | None) -> None:
        """Record for which handler a held actor has been admitted, if that is known."""
        if handler is not None and self._is_review_scheduled:  # Only a review forgets it again.
            self._handlers.note_cause(key, handler)

    def add_load(self, load: ActorLoad) -> None:
        """Count work that begins to wait."""
        self._count(load, 1)

    def remove_load(self, load: ActorLoad) -> None:
        """Stop counting work, and admit what then has room."""
        self._count(load, -1)
        self.note_cause(load.key, load.cause)  # Its next step may follow.
        if self._held:
            self._release_soon()

    def _count(self, load: ActorLoad, pieces: int) -> None:
        is_workflow = load.handler in self._workflows
        self._limit.load += pieces
        if is_workflow:
            self._limit.workflows += pieces
        self._handlers.add({load.handler, load.cause}, pieces * rules.WORKFLOW_WEIGHT if is_workflow else pieces)

    def served(self, *, has_time_to_spare: bool) -> None:
        """Count a turn that has got a connection; see `LoadLimit.served`."""
        if self._is_review_scheduled:  # Otherwise no work is held, and none needs extra room.
            self._limit.served(has_time_to_spare=has_time_to_spare)

    def try_admit(self) -> bool:
        """Admit one piece of work if there is room and none is held. Return whether it may start."""
        if self._held or self._limit.room <= 0 or not self._burst_left:
            return False
        self._limit.admit()
        self._burst_left -= 1
        if not self._burst_left:
            self._release_soon()
        return True

    def hold(self, source: str, handler: str | None, start: Callable[[], None]) -> None:
        """Call `start` when one more piece of work is admitted. Sources and handlers take turns, so none starves."""
        self._held.add((source, handler), start)
        if handler is not None:
            self._held_groups[source, handler] = None
        self._release_soon()
        if not self._is_review_scheduled:
            self._limit.reset()
            self._review_later()

    def held_batches(self, handler: str) -> int:
        """Return how many batches of messages are held for a handler."""
        return self._held.size_of(("messages", handler))

    def least_busy(self, handlers: Iterable[str]) -> str:
        """Return the one of some handlers whose messages would be admitted soonest."""
        return min(handlers, key=lambda handler: self.held_batches(handler) - self._handlers.room(handler))

    async def hold_message(self, key: Hashable, handler: str, until: float) -> bool:
        """Wait until a batch of messages is admitted. Return False if the monotonic time `until` comes first."""
        is_admitted: asyncio.Future[bool] = self._loop.create_future()

        def decide(answer: bool = True) -> None:
            if not is_admitted.done():
                is_admitted.set_result(answer)
                if answer:
                    self.note_cause(key, handler)

        self.held_messages[decide] = monotonic()
        self.hold("messages", handler, decide)
        timer = self._loop.call_later(until - monotonic(), decide, False)
        try:
            return await is_admitted
        finally:
            timer.cancel()
            self._held.discard(decide)
            del self.held_messages[decide]

    def _release_soon(self) -> None:
        # The garbage collector may close a waiting coroutine after the loop has been closed.
        if not self._is_release_scheduled and not self._loop.is_closed():
            self._is_release_scheduled = True
            self._loop.call_soon(self._release, context=Context())

    def _release(self) -> None:
        """Start as much held work as there is room for."""
        self._burst_left = BURST
        try:
            has_gone_ahead = self._limit.room < BURST and self._release_ahead()
            for _ in range(min(self._limit.room, BURST)):
                if not self._held:
                    break
                start = self._held.pop()
                self._limit.admit()
                start()
        finally:
            self._is_release_scheduled = False
        # Admitted work need not become load, so nothing else may trigger the next release.
        if self._held and (has_gone_ahead or self._limit.room > 0):
            self._release_soon()

    def _release_ahead(self) -> bool:
        """Start the held work of handlers that cause little load. Return whether there was any."""
        has_started = False
        for group in list(self._held_groups):
            _, handler = group
            for _ in range(min(self._handlers.room(handler), BURST_AHEAD, BURST)):
                start = self._held.first_of(group)
                if start is None:
                    del self._held_groups[group]
                    break
                self._held.discard(start)
                self._limit.admit_ahead()
                start()
                has_started = True
        return has_started

    def _review_later(self) -> None:
        self._is_review_scheduled = True
        self._loop.call_later(REVIEW_INTERVAL, self._review, context=Context())

    def _review(self) -> None:
        self._handlers.forget_old_causes()
        # A held message returns to its sender now and then, so an empty queue alone does not end the reviews.
        if self._held or self._limit.room <= 0:
            self._limit.review()
            self._release_soon()
            self._review_later()
        else:
            self._limit.reset()
            self._handlers.forget_old_causes()  # None is needed any more.
            self._is_review_scheduled = False


class Intakes:
    """The intakes of one node.

    Attributes:
        by_name: Those that have been used, by the name under which their class is stored.
    """

    def __init__(self, host: Host) -> None:
        self.by_name: dict[str, ClassIntake] = {}
        self._host = host

    def of(self, actor_class: HostedClass) -> ClassIntake:
        """Return the intake of a class that this node has imported."""
        name = stored_name(actor_class.actor)
        intake = self.by_name.get(name)
        if intake is None:
            workflows = {message.name for message in actor_class.actor.messages.values() if message.options.resumable}
            intake = self.by_name[name] = ClassIntake(self._host.loop, workflows)
        return intake
