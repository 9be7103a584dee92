"""The calling side of pools: each node chooses the actor for each message by itself.

A pool's ref has the name of the pool's supervisor, so that it can be stopped, watched and sent like any ref. It has the
methods of the pool's actors, and a `PoolCaller` in place of the router.

With `LeastBusy`, an ask waits here until an actor is free, rather than in a mailbox behind a slow call. Only while
replies keep coming quickly does an actor get several at a time. That line is under the rule of `flow.overload`.
"""

from __future__ import annotations

import asyncio
import contextlib
import itertools
import random
import zlib
from collections import Counter, deque
from collections.abc import AsyncIterator, Callable, Generator
from typing import TYPE_CHECKING, Any, NamedTuple, cast

from ringcast._timing.clock import monotonic
from ringcast.errors import NOT_SENT, ActorStopped, CallError, CallTimeout

from ....actors.call_limits import limited_calls
from ....actors.ref import POOL, ActorRef, UnknownRef, display, ref_class
from ....actors.turn import running_turn
from ....actors.verbs import tell, using
from ...flow.overload import Line
from ...flow.refusals import early
from ...links.calls import SCALARS
from ...transport import rpc
from ..shared import Shared, SharedObjectService

if TYPE_CHECKING:
    from ....actors.messages import Message

QUICK = 0.005
"""Seconds within which a reply counts as quick."""

STREAK, DEPTH_MAX = 16, 32
"""An actor may have one more unanswered call for every `STREAK` quick replies in a row, up to `DEPTH_MAX`."""

KNOWN_MAX = 1024
"""Pools whose actors a node remembers."""


class _Place(NamedTuple):
    """An ask that waits for a free actor. It gets None if it is refused."""

    actor: asyncio.Future[ActorRef | None]
    handler: str
    deadline: float


class Balancer:
    """One node's counts for one pool."""

    def __init__(self) -> None:
        self.actors: list[ActorRef] = []
        self.waiting: deque[_Place] = deque()
        self._line: Line | None = None
        self.fetching = asyncio.Lock()
        self._least = 1
        self._is_round_robin = False
        self._unanswered: Counter[ActorRef] = Counter()
        self._turn = random.Random().randrange(1 << 16)
        self._streak = 0

    def follow(self, roster: list[Any]) -> None:
        """Use the supervisor's roster: the actors, how many of them always stay, and whether they take turns."""
        self.actors, self._least, self._is_round_robin = roster
        self._dispatch()

    def choose(self, idempotency_key: str | None = None) -> ActorRef:
        """Return the actor for a message. A retry with an idempotency key goes to the actor that remembers it."""
        actors = self.actors
        if idempotency_key is not None:
            return actors[zlib.crc32(ascii(idempotency_key).encode()) % self._least]
        start = self._turn % len(actors)
        chosen = actors[start]
        if not self._is_round_robin and chosen in self._unanswered:
            chosen = min(actors[start:] + actors[:start], key=self._unanswered.__getitem__)
        self._turn += 1
        return chosen

    def begin(self, actor: ActorRef) -> ActorRef:
        """Count a call to an actor, until `end`."""
        self._unanswered[actor] += 1
        return actor

    def try_begin(self) -> ActorRef | None:
        """Count a call to an actor that is free, if there is one."""
        actor = self.choose()
        is_free = self._is_round_robin or self._unanswered[actor] <= self._streak // STREAK
        return self.begin(actor) if is_free else None

    async def wait(self, handler: str, deadline: float) -> ActorRef | None:
        """Wait in line until `try_begin` succeeds. Return None as soon as it is clear that the call would be late."""
        now = monotonic()
        line = self._line = self._line or Line(now)
        ahead = len(self.waiting) + len(self.actors) if self.waiting else 0
        if line.is_refusing:
            ahead = line.unexpired(ahead, (place.deadline for place in self.waiting), deadline - now, now)
            if not line.admits(ahead, deadline - now, now):
                return None
        place: asyncio.Future[ActorRef | None] = asyncio.get_running_loop().create_future()
        self.waiting.append(_Place(place, handler, deadline))
        try:
            return await place
        except asyncio.CancelledError:
            if not place.cancel() and not place.cancelled() and (actor := place.result()) is not None:
                self.end(actor, QUICK)
            if monotonic() >= deadline:
                self.missed()
            self._dispatch()
            raise

    def missed(self) -> None:
        """Note that a call has missed its deadline."""
        if self._line is not None:
            self._line.missed(monotonic())

    def end(self, actor: ActorRef, seconds: float, answered: str | None = None) -> None:
        """Count the end of a call that took `seconds`. `answered` names its handler, if that ran to its end."""
        if self._line is not None and answered is not None:
            self._line.served(answered, monotonic(), seconds)
        self._unanswered[actor] -= 1
        if not self._unanswered[actor]:
            del self._unanswered[actor]
        self._streak = min(self._streak + 1, STREAK * DEPTH_MAX - 1) if seconds < QUICK else self._streak // 2
        self._dispatch()
        if not self._unanswered:
            self._streak = 0  # the next burst may be of slow calls

    def _dispatch(self) -> None:
        waiting = self.waiting
        line = self._line
        if line is None:
            return
        now = monotonic()
        while waiting:
            place, handler, deadline = waiting[0]
            if place.done():
                pass
            elif not line.starts(handler, deadline - now, len(waiting) - 1, waiting[-1].deadline - now, now):
                place.set_result(None)
            elif (actor := self.try_begin()) is not None:
                place.set_result(actor)
            else:
                break
            waiting.popleft()
        if not waiting and len(self._unanswered) < len(self.actors):
            self._line = None


class Pools(SharedObjectService):
    """A node's balancers."""

    name = "pools"

    def __init__(self, shared: Shared) -> None:
        super().__init__(shared)
        self.balancers: dict[Any, Balancer] = {}
        self.serve(rpc.SURVEY, self._survey)

    def balancer(self, key: Any) -> Balancer:
        """Return the balancer of a pool."""
        if key not in self.balancers:
            if len(self.balancers) >= KNOWN_MAX:
                del self.balancers[next(iter(self.balancers))]
            self.balancers[key] = Balancer()
        return self.balancers[key]

    def fenced(self) -> None:
        """Have the rosters fetched again: in another generation, a pool has other actors."""
        self.balancers.clear()

    async def _survey(self, key: Any, roster: list[Any], actors: list[ActorRef]) -> list[Any]:
        """Take an elastic pool's roster. Return whether calls wait here, and the load of its `actors` that run here."""
        if (balancer := self.balancers.get(key)) is not None:
            balancer.follow(roster)
        loads: list[tuple[ActorRef, int]] = []
        for actor in actors:
            if (cell := self.host.classes.named(actor._type_name).cells.get(actor._key)) is not None:
                loads.append((actor, (cell.task is not None) + len(cell.side or ()) + len(cell.queue or ())))
        return [bool(balancer and balancer.waiting), loads]


class _Ask:
    """The `PendingCall` of an ask to a pool."""

    def __init__(self, number: int, task: asyncio.Task[Any]) -> None:
        self.number = number
        self._task = task

    def __await__(self) -> Generator[Any, Any, Any]:
        return self._task.__await__()

    def done(self) -> bool:
        return self._task.done()


class PoolCaller:
    """The `Caller` of a pool's ref."""

    def __init__(self, shared: Shared, supervisor: ActorRef) -> None:
        """Call the actors of this supervisor."""
        self._shared = shared
        self._supervisor = supervisor
        self._asks: dict[int, asyncio.Task[Any]] = {}
        self._numbers = itertools.count(1)

    async def balancer(self, stopped: ActorRef | None = None) -> Balancer:
        """Return the pool's balancer. Fetch the roster if there is none, or it lists an actor that has `stopped`."""
        balancer = self._shared.service(Pools).balancer(self._supervisor._key)
        known = balancer.actors
        if not known or (stopped is not None and stopped in known):
            async with balancer.fetching:
                if balancer.actors is known:
                    balancer.follow(await cast("Any", self._supervisor).roster())
        return balancer

    def ask(self, ref: ActorRef, message: Message, args: tuple[Any, ...], kwargs: dict[str, Any]) -> _Ask:
        """See `Caller.ask`."""
        router = self._shared.router
        if kwargs or not SCALARS.issuperset(map(type, args)):  # the call may wait, while the caller changes them
            args, kwargs = router.isolate_arguments(args, kwargs, router.route_for(self._supervisor, message), message)
        number = next(self._numbers)
        task = self._asks[number] = asyncio.create_task(self._ask(ref, message, args, kwargs))
        task.add_done_callback(lambda _: self._asks.pop(number))
        return _Ask(number, task)

    async def _ask(self, ref: ActorRef, message: Message, args: tuple[Any, ...], kwargs: dict[str, Any]) -> Any:
        end = monotonic() + self._limit(ref, message)
        if ref._options is None or not ref._options.timeout:
            # A workflow's step must not take the timeout below for its program's own. This holds only in this task.
            limited_calls.set(None)
        stopped: ActorRef | None = None
        while True:
            balancer, actor, has_waited = await self._acquire(ref, message, end, stopped)
            began = monotonic()
            target = _with_options(actor, ref)
            answered: str | None = message.name
            try:
                if has_waited:
                    target = using(target, timeout=max(end - began, 0.001))
                return await getattr(target, message.name)(*args, **kwargs)
            except CallError as error:
                answered = None
                if isinstance(error, CallTimeout):
                    balancer.missed()
                # An error of a call that the handler made names another actor.
                is_own = error.certainty is NOT_SENT and error.actor == display(actor._type_name, actor._key)
                if not (isinstance(error, ActorStopped) and is_own):
                    raise
                stopped = actor
            finally:
                balancer.end(actor, monotonic() - began, answered)

    def _limit(self, ref: ActorRef, message: Message) -> float:
        options = ref._options
        turn = running_turn()
        limit = (options.timeout if options else None) or message.options.timeout or self._shared.router.ask_timeout
        return (
            limit
            if turn is None or (options and options.detached)
            else min(limit, turn.envelope.deadline - monotonic())
        )

    async def _acquire(
        self, ref: ActorRef, message: Message, end: float, stopped: ActorRef | None
    ) -> tuple[Balancer, ActorRef, bool]:
        """Count a call to one of the actors. Also return whether that has used up some of its time."""
        key = ref._options.idempotency_key if ref._options else None
        is_direct = key is not None or message.options.read_only or message.options.reentrant

        def free(balancer: Balancer) -> ActorRef | None:
            return balancer.begin(balancer.choose(key)) if is_direct else balancer.try_begin()

        balancer = self._shared.service(Pools).balancer(self._supervisor._key)
        if balancer.actors and stopped is None and (actor := free(balancer)) is not None:
            return balancer, actor, False
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(end - monotonic()):
                if stopped is not None:
                    await asyncio.sleep(QUICK)  # its supervisor may not know yet
                balancer = await self.balancer(stopped)
                if (actor := free(balancer) or await balancer.wait(message.name, end)) is not None:
                    return balancer, actor, True
        why = "became free in time" if monotonic() >= end else "would become free in time: it is overloaded"
        error = CallTimeout(
            f"none of the pool's {len(balancer.actors)} actors {why}; give it a larger size=, or "
            f"the call more time with using(ref, timeout=…)",
            certainty=NOT_SENT,
            actor=display(POOL, ref._key),
            method=message.name,
            node=self._shared.host.node_id,
        )
        raise early(error, end - monotonic())

    def abandon(self, number: int) -> None:
        """See `Caller.abandon`."""
        if (task := self._asks.get(number)) is not None:
            task.cancel()

    async def stream(
        self, ref: ActorRef, message: Message, args: tuple[Any, ...], kwargs: dict[str, Any]
    ) -> AsyncIterator[Any]:
        """See `Caller.stream`."""
        balancer = await self.balancer()
        actor = balancer.begin(balancer.choose())
        items = self._shared.router.stream(_with_options(actor, ref), message, args, kwargs)
        try:
            async for item in items:
                yield item
        finally:
            balancer.end(actor, QUICK)
            await items.aclose()

    async def tell(self, ref: ActorRef, message: Message, args: tuple[Any, ...], kwargs: dict[str, Any]) -> None:
        """See `Caller.tell`. A tell is not counted, because it has no reply."""
        actor = _with_options((await self.balancer()).choose(), ref)
        await tell(getattr(actor, message.name), *args, **kwargs)

    async def watch(self, ref: ActorRef, notice: Callable[[str], None]) -> Callable[[], None]:
        """See `Caller.watch`."""
        return await self._shared.router.watch(self._supervisor, notice)


def _with_options(actor: ActorRef, ref: ActorRef) -> ActorRef:
    if ref._options is None:
        return actor
    return type(actor)(actor._caller, actor._type_name, actor._key, actor._node, ref._options)


def pool_ref(shared: Shared, key: Any, node: str | None) -> ActorRef:
    """Return the ref of the pool whose supervisor has this key, which ends in ``/class name#pool name``."""
    classes = shared.host.classes
    supervisor = ref_class(classes.named(POOL).actor)(shared.router, POOL, key, node)
    name = key[1][1:].rpartition("#")[0]
    actor_class = (
        classes.named(name) if classes.is_known(name) else None
    )  # a client's made-up names must not be recorded
    cls = ref_class(actor_class.actor) if actor_class is not None and actor_class.is_here else UnknownRef
    return cls(PoolCaller(shared, supervisor), POOL, key, node)
