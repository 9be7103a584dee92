"""The single timer behind all reminders of a node, which paces those that are due together.

Each loop iteration serves a few active actors and activates a few idle ones. The pace drops while the store is behind,
because a store answers in groups and a large group would resume in one iteration.

A due actor whose class has too much stored work is *held* until the class's intake admits it; see `HeldActors`.
"""

import asyncio
import math
import time
from collections import OrderedDict, deque
from collections.abc import Awaitable, Callable, Iterator
from contextvars import Context
from functools import partial
from itertools import islice
from typing import TYPE_CHECKING, Any, cast

from ringcast._timing.clock import monotonic

from ....actors.ref import is_spawned
from ...activation.placement.class_names import stored_name
from ...flow.slices import UPDATE, SlicedWork
from ..rows.agenda import Agenda

if TYPE_CHECKING:
    from ...activation.host import Host
    from ...activation.placement.hosted_classes import HostedClass
    from ..access.node_store import NodeStore
    from ..backpressure.intake import ClassIntake, Intakes
    from ..turn.cell import TransactionalCell

LOOKAHEAD = 12.0
"""Seconds that a poll looks ahead. It exceeds the time between polls, so that a late one delays no reminder."""

HELD_PER_ACTIVATION = 32
"""So many actors are held in the time of one activation, so that those of other classes are reached soon."""

STORE_REQUESTS_MAX = 32
"""From this many paced requests to the store on, only one actor of each kind is served per `MIN_DELAY`."""

MIN_DELAY, MAX_DELAY = 0.001, 60.0
"""Bounds on the timer's delay in seconds. The wall clock may be adjusted during a long one."""

NOTED_MAX = 1000
"""How many of the reminders that were set after a clock jump are remembered, to be named in the log."""

BATCH = 8
"""The active actors, and the idle actors, that are served in one loop iteration."""

LOOKUP_DELAY = 0.25
"""Seconds before the handlers are looked up. A short burst is over by then, and costs no further reads."""

LOOKUP_ROWS = 32
"""The rows that one lookup reads from each end of the queue."""

UNKNOWN_HANDLER = "(unknown)"
"""Stands for the handlers that a lookup cannot find. They need a share too, as those of others can fill the limit."""


class HeldActors:
    """The due actors of one class that wait for admission on one node. Only their keys are kept.

    At first it is unknown for which handler an actor is due. If the wait lasts, a task reads that from the store, and
    moves the actor to a queue for its handler. Each queue asks the intake for admission, so a short one passes a long
    one.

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


class Alarms:
    """Schedules work by Unix time.

    Attributes:
        set_back: The seconds by which the clock has been set back so far; see `WallClock`.
    """

    def __init__(
        self,
        host: Host,
        store: NodeStore,
        intakes: Intakes,
        find_handlers: Callable[[HostedClass, list[Any]], Awaitable[dict[Any, str]]],
    ) -> None:
        """`find_handlers` returns for which handlers some idle actors are due."""
        self._host = host
        self._store = store
        self._callbacks: Agenda[Callable[[], None]] = Agenda()
        self._idle: Agenda[tuple[HostedClass, Any]] = Agenda()
        self._intakes = intakes
        self._find_handlers = find_handlers
        self._held: dict[HostedClass, HeldActors] = {}
        self._timer: asyncio.Handle | None = None
        self._armed_for = math.inf
        self.set_back = 0.0
        self._noted: deque[tuple[float, str, str]] = deque(maxlen=NOTED_MAX)
        self.diverts: Callable[[HostedClass, Any], bool] = lambda kind, key: False
        """Takes over an actor that may be due only to expire, and returns whether it has."""
        self.is_diverted: Callable[[], bool] = lambda: False
        """Returns whether such work is under way."""
        host.wall_clock.listen(self._on_clock_jump)

    @property
    def earliest(self) -> float:
        """The Unix time of the first work, or infinity."""
        has_held = any(held.since for held in self._held.values())
        return 0.0 if has_held or self.is_diverted() else self._first

    @property
    def _first(self) -> float:
        return min(self._callbacks.earliest(), self._idle.earliest())

    def note_set(self, actor: str, reminder: str) -> None:
        """Remember that a reminder was given a fixed time, which may have been computed from a wrong clock."""
        self._noted.append((self._host.wall_clock.now(), actor, reminder))

    def _on_clock_jump(self, fall: float) -> None:
        """Set the timer anew. After a step back, have each actor look at its times."""
        if fall:
            self.set_back += fall
            for callback in list(self._callbacks):
                self._callbacks.put(callback, 0.0)
            now = self._host.wall_clock.now()
            while self._noted and self._noted[-1][0] > now:
                _, actor, reminder = self._noted.pop()
                what = "a reminder was set while the date was ahead; if its time came from that date, it fires late"
                self._host.log.warning(what, actor=actor, reminder=reminder, by_seconds=round(fall))
        if self._armed_for != -math.inf:
            self._armed_for = math.inf
            self._arm(self._first)

    def call_at(self, due: float, callback: Callable[[], None]) -> None:
        """Schedule a callback, or move it if it is scheduled."""
        self._callbacks.put(callback, due)
        self._arm(due)

    def cancel(self, callback: Callable[[], None]) -> None:
        """Remove a callback if it is scheduled."""
        self._callbacks.discard(callback)

    def expect(self, actor_class: HostedClass, key: Any, due: float) -> None:
        """Activate a keyed actor at the Unix time `due`, if this node still owns it then.

        Times more than `LOOKAHEAD` seconds away are left to a later poll.
        """
        if due - time.time() <= LOOKAHEAD and not is_spawned(key) and key not in self._held_since(actor_class):
            self._idle.put((actor_class, key), due)
            self._arm(due)

    def forget(self, actor_class: HostedClass, key: Any) -> None:
        """Undo `expect`."""
        self._idle.discard((actor_class, key))
        if actor_class in self._held:
            self._held[actor_class].discard(key)

    def stop(self) -> None:
        """Drop everything, and never set the timer again."""
        self._callbacks = Agenda()
        self._idle = Agenda()
        self._armed_for = -math.inf
        for held in self._held.values():
            held.clear()
        self._held.clear()
        if self._timer is not None:
            self._timer.cancel()

    def _arm(self, due: float) -> None:
        if due >= self._armed_for:
            return
        if self._timer is not None:
            self._timer.cancel()
        loop = self._host.loop
        wait = due - self._host.wall_clock.now()
        self._armed_for = due if wait > 0 else -math.inf
        if wait <= 0 and self._store.paced < STORE_REQUESTS_MAX:
            self._timer = loop.call_soon(self._ring, context=Context())
        else:
            self._timer = loop.call_later(min(max(wait, MIN_DELAY), MAX_DELAY), self._ring, context=Context())

    def _ring(self) -> None:
        now = self._host.wall_clock.now()
        self._armed_for = -math.inf
        try:
            for _ in range(BATCH if self._store.paced < STORE_REQUESTS_MAX else 1):
                if (callback := self._callbacks.take(now)) is not None:
                    callback()
                self._wake_next(now)
        finally:
            self._timer = None
            self._armed_for = math.inf
            self._arm(self._first)

    def _wake_next(self, now: float) -> None:
        """Wake the next idle actor that is due, or several if they are only held."""
        for _ in range(HELD_PER_ACTIVATION):
            actor = self._idle.take(now)
            if actor is None:
                return
            actor_class, key = actor
            if self._owns(actor_class, key) and not self.diverts(actor_class, key):
                self.wake(actor_class, key)
            if not self._held_since(actor_class):
                return

    def _owns(self, actor_class: HostedClass, key: Any) -> bool:
        host = self._host
        return (
            actor_class.is_here
            and host.router.stopped is None
            and host.classes.owner_or_none(actor_class, key) == host.node_id
        )

    def wake(self, actor_class: HostedClass, key: Any) -> None:
        """Activate a keyed actor, if this node owns it, as soon as its class takes more stored work."""
        is_in_memory = key in actor_class.cells
        if is_in_memory or (not self._held_since(actor_class) and self._intakes.of(actor_class).try_admit()):
            self._activate(actor_class, key)
        else:
            self._hold(actor_class, key)

    def _activate(self, actor_class: HostedClass, key: Any) -> None:
        if not self._owns(actor_class, key):
            return
        cell = actor_class.cells.get(key) or self._host.activate(actor_class, key)
        if cell.actor is None and cell.task is None:
            cast("TransactionalCell", cell).is_dormant = True
            cell.start()
        else:
            self._store.claims.insist(cell)

    # ---- held actors -----------------------------------------------------------------------------

    def _hold(self, actor_class: HostedClass, key: Any) -> None:
        if actor_class not in self._held:
            self._held[actor_class] = HeldActors(
                self._host,
                self._intakes.of(actor_class),
                activate=partial(self._activate, actor_class),
                after_due_ticks=self._call_for_next_batch,
                find_handlers=partial(self._find_handlers, actor_class),
            )
        self._held[actor_class].add(key)

    def _call_for_next_batch(self, callback: Callable[[], None]) -> None:
        """Schedule a callback that activates `BATCH` held actors. While the store is behind, it waits for each one."""
        pause = 0.0 if self._store.paced < STORE_REQUESTS_MAX else BATCH * MIN_DELAY
        self.call_at(self._host.wall_clock.now() + pause, callback)

    def _held_since(self, actor_class: HostedClass) -> dict[Any, float]:
        """Return the keys of a class's held actors, with the monotonic time since when each is held."""
        return self._held[actor_class].since if actor_class in self._held else {}

    def held_period(self, actor_class: HostedClass, key: Any) -> tuple[float, float] | None:
        """If an actor is held, return the Unix time at which that began, and the present one."""
        if key not in self._held_since(actor_class):
            return None
        now = self._host.wall_clock.now()
        return now - (monotonic() - self._held_since(actor_class)[key]), now

    def describe_held(self) -> Iterator[tuple[str, int, float]]:
        """Yield each class that has held actors, their number, and the monotonic time when the first was held."""
        for actor_class, held in self._held.items():
            if held.since:
                yield stored_name(actor_class.actor), len(held.since), next(iter(held.since.values()))

    def view_changed(self) -> None:
        """Forget the held actors that now belong to another node."""

        def forget_moved() -> SlicedWork:
            for actor_class, held in list(self._held.items()):
                for key in list(held.since):
                    if not self._owns(actor_class, key):
                        held.discard(key)
                    yield UPDATE

        if self._held:
            self._host.run_in_slices(forget_moved())
