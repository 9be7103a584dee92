"""`ClassIntake`: admits the stored work of one actor class while its load is below the limit, and holds the rest."""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from contextvars import Context
from typing import TYPE_CHECKING

from ringcast._timing.clock import monotonic

from ...activation.placement.class_names import stored_name
from .rules import FairQueue, LoadLimit

if TYPE_CHECKING:
    from ...activation.host import Host
    from ...activation.placement.hosted_classes import HostedClass

BURST = 32
"""The most admissions in one iteration of the event loop. Work becomes load only an iteration or two later."""

REVIEW_INTERVAL = 5.0
"""Seconds without progress after which some held work is admitted anyway."""


class ClassIntake:
    """The admission of one class's stored work on one node. Code inside ``with intake:`` counts as load.

    Attributes:
        at_pool: The turns that wait for one of the application's connections, and the monotonic time since when.
        held_messages: The batches of sent messages that are held, and the monotonic time since when.
    """

    def __init__(self, loop: asyncio.AbstractEventLoop) -> None:
        self.at_pool: dict[object, float] = {}
        self.held_messages: dict[object, float] = {}
        self._loop = loop
        self._limit = LoadLimit()
        self._held: FairQueue[Callable[[], None]] = FairQueue()
        self._burst_left = BURST
        self._is_release_scheduled = False
        self._is_review_scheduled = False

    @property
    def load(self) -> int:
        """The pieces of work that are waiting for the store or for a connection."""
        return self._limit.load

    def __enter__(self) -> None:
        self._limit.load += 1

    def __exit__(self, *_: object) -> None:
        self._limit.load -= 1
        if self._held:
            self._release_soon()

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

    def hold(self, source: str, start: Callable[[], None]) -> None:
        """Call `start` when one more piece of work is admitted. Sources take turns, so that none starves another."""
        self._held.add(source, start)
        self._release_soon()
        if not self._is_review_scheduled:
            self._limit.reset()
            self._review_later()

    async def hold_message(self, until: float) -> bool:
        """Wait until a batch of messages is admitted. Return False if the monotonic time `until` comes first."""
        is_admitted: asyncio.Future[bool] = self._loop.create_future()

        def decide(answer: bool = True) -> None:
            if not is_admitted.done():
                is_admitted.set_result(answer)

        self.held_messages[decide] = monotonic()
        self.hold("messages", decide)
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
            for _ in range(min(self._limit.room, BURST)):
                if not self._held:
                    break
                start = self._held.pop()
                self._limit.admit()
                start()
        finally:
            self._is_release_scheduled = False
        # Admitted work need not become load, so nothing else may trigger the next release.
        if self._held and self._limit.room > 0:
            self._release_soon()

    def _review_later(self) -> None:
        self._is_review_scheduled = True
        self._loop.call_later(REVIEW_INTERVAL, self._review, context=Context())

    def _review(self) -> None:
        # A held message returns to its sender now and then, so an empty queue alone does not end the reviews.
        if self._held or self._limit.room <= 0:
            self._limit.review()
            self._release_soon()
            self._review_later()
        else:
            self._limit.reset()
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
            intake = self.by_name[name] = ClassIntake(self._host.loop)
        return intake
