"""`HeldActors`: the due actors of one class that wait for admission. Only their keys are kept.

At first it is unknown for which handler an actor is due. If the wait lasts, a task reads that from the store, and moves
the actor to a queue for its handler. Each queue asks the intake for admission, so a short one passes a long one.
"""

import asyncio
from collections import OrderedDict
from collections.abc import Awaitable, Callable
from functools import partial
from itertools import islice
from typing import TYPE_CHECKING, Any

from ringcast._timing.clock import monotonic

if TYPE_CHECKING:
    from ...activation.host import Host
    from ..backpressure.intake import ClassIntake

BATCH = 8
"""The active actors, and the idle actors, that are served in one loop iteration."""

LOOKUP_DELAY = 0.25
"""Seconds before the handlers are looked up. A short burst is over by then, and costs no further reads."""

LOOKUP_ROWS = 32
"""The rows that one lookup reads from each end of the queue."""

UNKNOWN_HANDLER = "(unknown)"
"""Stands for the handlers that a lookup cannot find. They need a share too, as those of others can fill the limit."""


class HeldActors:
    """The held actors of one class on one node.

    Attributes:
        since: Their keys, oldest first, with the monotonic time since when each is held.
    """

    def __init__(
        self,
        host: Host,
        intake: ClassIntake,
        activate: Callable[[Any], None],
        after_due_ticks: Callable[[Callable[[], None]], None],
        find_handlers: Callable[[list[Any]], Awaitable[dict[Any, str]]],
    ) -> None:
        """Start with no held actor.

        Args:
            host: Runs the lookups.
            intake: Admits the actors.
            activate: Activates the actor with a key.
            after_due_ticks: Calls a function once the active actors have fired the reminders that are due.
            find_handlers: Returns the due handler of those keys for which it can be found.
        """
        self.since: OrderedDict[Any, float] = OrderedDict()
        self._host = host
        self._intake = intake
        self._activate = activate
        self._after_due_ticks = after_due_ticks
        self._find_handlers = find_handlers
        self._queues: dict[str | None, OrderedDict[Any, None]] = {}
        """The keys by handler, or under None before the lookup. Each queue has one pending request for admission."""
        self._to_look_up: OrderedDict[Any, None] = OrderedDict()
        self._lookups: asyncio.Task[None] | None = None

    def add(self, key: Any) -> None:
        """Hold an actor, unless it is held already."""
        if key in self.since:
            return
        self.since[key] = monotonic()
        self._enqueue(key, None)
        self._to_look_up[key] = None
        if self._lookups is None or self._lookups.done():
            self._lookups = self._host.background(self._look_up_handlers())

    def discard(self, key: Any) -> None:
        """Forget an actor, if it is held."""
        self.since.pop(key, None)
        self._to_look_up.pop(key, None)
        for queue in self._queues.values():
            queue.pop(key, None)

    def clear(self) -> None:
        """Forget all actors."""
        self.since.clear()
        self._to_look_up.clear()
        for queue in self._queues.values():
            queue.clear()

    def _enqueue(self, key: Any, handler: str | None) -> None:
        if handler not in self._queues:
            self._queues[handler] = OrderedDict()
            self._request_admission(handler, BATCH)
        self._queues[handler][key] = None

    def _request_admission(self, handler: str | None, left_in_batch: int) -> None:
        self._intake.hold("due actors", handler, partial(self._activate_next, handler, left_in_batch))

    def _activate_next(self, handler: str | None, left_in_batch: int) -> None:
        """Activate the first actor of a queue, and ask for the admission of the next."""
        queue = self._queues[handler]
        if queue:
            key = next(iter(queue))
            self._intake.note_cause(key, handler)
            self._activate(key)
            self.discard(key)  # only now, because the new activation asks for how long it was held
        if not queue:
            del self._queues[handler]
        elif left_in_batch > 1:
            self._request_admission(handler, left_in_batch - 1)
        else:
            # The next batch queues behind the due reminders of active actors, or activations would outrun their ticks.
            self._after_due_ticks(partial(self._request_admission, handler, BATCH))

    async def _look_up_handlers(self) -> None:
        await asyncio.sleep(LOOKUP_DELAY)
        while self._to_look_up:
            # The newest are read too, so that they need not wait until all of an earlier backlog has been read.
            oldest = list(islice(self._to_look_up, LOOKUP_ROWS))
            newest = list(islice(reversed(self._to_look_up), LOOKUP_ROWS))
            keys = list(dict.fromkeys(oldest + newest[::-1]))
            began = monotonic()
            handlers = await self._find_handlers(keys)
            for key in keys:
                if key not in self._to_look_up:  # It has been activated or forgotten meanwhile.
                    continue
                del self._to_look_up[key]
                del self._queues[None][key]
                self._enqueue(key, handlers.get(key, UNKNOWN_HANDLER))
            await asyncio.sleep(monotonic() - began)  # The store may be what the backlog waits for.
