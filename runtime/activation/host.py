"""The host creates and removes the activations of one node.

It removes a cell when the actor is idle, ends or belongs to another node, and redelivers the messages left in its
mailbox. The owner of a keyed actor is a pure function of the view; see `kinds`.

Views come from `discovery`, messages from `links` and `routing`. Spawned actors are managed by `supervision`.
"""

from __future__ import annotations

import asyncio
import contextlib
import math
import random
import zlib
from collections import Counter
from collections.abc import Callable, Iterable, Iterator
from functools import partial
from itertools import chain
from typing import TYPE_CHECKING, Any, TypeVar

from ringcast.clock import monotonic
from ringcast.errors import (
    MAYBE_EXECUTED,
    NOT_SENT,
    ActorStopped,
    CallError,
    NodeStopped,
    RingcastError,
    StoreError,
    Unreachable,
)

from ...actors.ref import ActorRef, display, is_spawned
from ...actors.turn import Turn, current_turn
from ..codec.codec import Codec
from ..flow.dead_letters import DeadLetters
from ..flow.scheduler import Throttle
from ..flow.slices import CHECK, SHORT, TASK, UPDATE, Job, consume, run_to_end
from .cell import INLINE_WINDOW, Cell
from .eviction.idle_sweep import IdleSweep
from .eviction.lingering import LingeringActors, side_work
from .host_services import HostServices
from .lifecycle.ending import is_final
from .messages.call_errors import stopped
from .messages.delivery import DeliveryAttempt
from .messages.envelope import Envelope, Sink
from .messages.idempotency import apply_key
from .messages.mailbox import CreditGranter, Mailbox
from .overload.turn_queue import TurnQueue
from .placement.hosted_classes import HostedClass, HostedClasses
from .placement.ownership import PartitionOwnership
from .tasks.runner import RunnerPool
from .tracer import NO_SPAN, TracedStep
from .turns.call_cycles import enter
from .turns.handlers import Invoke, call_handler
from .turns.streams import QUIET, StreamWindow, warn_of_feeds
from .wall_clock import WallClock

if TYPE_CHECKING:
    from .interfaces import LifecyclePort, RouterPort, SharedPort
    from .placement.lease import LeaseWatch

T = TypeVar("T")

DRAIN_POLL_INTERVAL = 0.02
"""Seconds between checks on actors that must empty their mailboxes before the node leaves."""
DRAIN_FEW = 50
"""Up to this many remaining cells are checked again after each one that ends."""
DRAIN_CHECKS_PER_SECOND = 100_000
"""Maximum cells checked per second while the node waits for them to end."""
REVIVALS_MAX = 5
"""How often the last node activates one actor while it leaves, before it refuses asks from outside any turn."""
QUEUES_FOR, REFILLS_MAX = 2.0, 10
"""While the last node leaves, a busy actor takes asks from outside any turn for so many seconds. It takes so many of
them in any case, during the first half of the drain."""
LAST_TURNS = 2.0
"""Seconds at the end of a drain in which feeds hold no actor, so that its last turn is not cut off with them."""
STOPS_PER_ITERATION = 10
"""Maximum calls of `stop` that begin in one loop iteration."""


class Host(HostServices):
    """The activations of one node."""

    def __init__(
        self,
        node_id: str,
        router: RouterPort,
        kinds: HostedClasses,
        codec: Codec,
        dead: DeadLetters,
        lease_watch: LeaseWatch,
    ) -> None:
        """Create an empty host. The node later sets the attributes that are only annotated here."""
        super().__init__(node_id, kinds, codec, dead)
        self.router = router
        self.wall_clock = WallClock(self.log)
        self.gate = lease_watch.gate
        self.ownership: PartitionOwnership
        self.lease_watch = lease_watch
        self.lifecycle: LifecyclePort
        self.shared: SharedPort
        self.durable_cell: Callable[[Host, HostedClass, Any], Cell]
        """Creates the cell of a durable actor."""
        self.forward: Callable[[HostedClass, Any, Envelope, int], None]
        """Sends a message on to the node that owns its actor."""
        self.rng = random.Random(zlib.crc32(node_id.encode()))
        """Draws the jitter of restarts and retries."""
        self.move_seconds = math.inf
        """Seconds that a turn may keep running after its actor was assigned to another node."""
        self.runners = RunnerPool()
        self.turn_queue = TurnQueue(self.runners)
        self.invoke: Invoke = call_handler
        """Returns the coroutine of a turn: its handler, inside the node's carried variables and middleware."""
        self.refuse_if_store_is_late: Callable[[Cell, Envelope], bool] | None = None
        """Set while the store is overloaded. Fails an ask that would be saved too late, and says whether it has."""
        self.stops = Throttle(STOPS_PER_ITERATION)
        self.inline_until = 0.0
        self._window_open = False
        self.on_stream: Callable[[Sink, int, float], None] = lambda sink, number, limit: None
        """Called when a stream begins, with the seconds that its reader has for each item."""
        self.outflows: dict[Sink, dict[int, StreamWindow]] = {}
        """The open streams by reader and call number."""
        self.activations = 0
        self.epochs = 0
        """The number of fencing tokens issued."""
        self.restarts = 0
        self._retired = asyncio.Event()
        self._retirements: dict[Cell, asyncio.Event] = {}
        self.lingering = LingeringActors(self)
        self._idle_sweep = IdleSweep(self)
        self._is_drained = self._has_ended_feeds = False
        self._revivals: Counter[tuple[HostedClass, Any]] = Counter()
        """The activations of each keyed actor since the node began to leave."""
        self._refills: Counter[tuple[HostedClass, Any]] = Counter()
        """The asks from outside any turn to each actor since then."""
        self._overfilled: set[tuple[HostedClass, Any]] = set()
        self._queues_until = self._refills_until = math.inf
        self.spawned_while_fencing: list[Cell] | None = None
        """The actors that were spawned since `fence_activations` began; None at other times."""

    # ---- the view --------------------------------------------------------------------------------

    def ref_to(self, cell: Cell) -> ActorRef:
        """Return the ref of an activation of this node."""
        return self.kinds.ref_by_name(cell.kind.name, cell.key, None if cell.spawn_state is None else self.node_id)

    def release_moved(self) -> None:
        """Retire the keyed actors that the current view assigns to other nodes, except those that linger.

        An actor keeps running until its slice comes. That is safe because it is still counted, so the next owner waits.
        It is retired even if a later view returns it, because its partition must drain before it opens again.
        """
        kinds = [kind for kind in self.kinds.by_name.values() if kind.cells and not self.ownership.stays(kind)]
        owners = {kind: self.kinds.owners(kind) for kind in kinds}
        waited_for = list(self.ownership.paused) if kinds else []
        cells = chain(waited_for, *(kind.pages.walk() for kind in kinds))

        def has_moved(cell: Cell) -> bool:
            if cell.spawn_state is not None or cell.kind not in owners:
                return False
            stays = self.ownership.belongs_here(cell, owners[cell.kind]) or self.lingering.keeps(cell)
            return not stays and not cell.life.is_ending

        def release() -> Job:
            slow: list[Cell] = []
            yield from self.retire_each(cells, "moved", has_moved, slow)
            me = self.kinds.members.get(self.node_id)
            if slow and not (me is not None and me.leaving):  # on a leaving node `drain` enforces the timeout
                self.loop.call_later(self.move_seconds, self.run_in_slices, self._cancel_overdue(slow))

        self.run_in_slices(release())

    def release_spawned(self) -> None:
        """Move spawned actors to other nodes: this node's credential has ended, so it will soon be unreachable."""

        def must_move(cell: Cell) -> bool:
            goes_on = (
                cell.spawn_state is not None
                and cell.spawn_state.outlives_its_node
                and not cell.life.is_ending_permanently
            )
            return goes_on and not self.lifecycle.stops_with_its_parent(cell)

        self.run_in_slices(self.retire_each(self.walk(), "leaving", must_move))

    def _cancel_overdue(self, cells: list[Cell]) -> Job:
        """Cancel the turns of moving activations that did not finish within `move_seconds`."""
        for cell in consume(cells):
            if cell.is_registered:
                self.cancel_overdue_turns(cell)
                yield TASK
            yield CHECK

    def cancel_overdue_turns(self, cell: Cell) -> None:
        """Cancel the turns of an activation that must end. Its children and `on_stop` have time limits of their own."""
        if not cell.life.is_deactivating:
            cell.cancel_turns()

    # ---- activating and delivering ----------------------------------------------------------------

    def activate(self, kind: HostedClass, key: Any) -> Cell:
        """Create the cell of a keyed actor that this node owns.

        Raises:
            ActorStopped: If the key names a spawned actor, which has ended.
            Unreachable: If this process cannot instantiate the class.
        """
        if type(key) is not str and type(key) is not int and is_spawned(key):
            raise ActorStopped(
                f"{display(kind.name, key)} has ended; spawn it again",
                certainty=NOT_SENT,
                actor=display(kind.name, key),
                node=self.node_id,
            )
        if not kind.is_here or kind.actor.required:
            raise Unreachable(
                f"{display(kind.name, key)} cannot be activated: node {self.node_id} has not imported its class, or "
                f"its constructor needs arguments there",
                certainty=NOT_SENT,
                actor=display(kind.name, key),
                node=self.node_id,
            )
        idle_after = kind.actor.options.idle_after
        if idle_after is not None and idle_after < self._idle_sweep.shortest_timeout:
            self._idle_sweep.reschedule(idle_after)
        if self.is_leaving:
            self._revivals[kind, key] += 1
        return self.make_cell(kind, key)

    def make_cell(self, kind: HostedClass, key: Any) -> Cell:
        """Create and register the cell of an actor whose class is imported."""
        cell = kind.cells[key] = self.durable_cell(self, kind, key) if kind.is_durable else Cell(self, kind, key)
        cell.page = kind.pages.add(cell)
        self.activations += 1
        return cell

    def open_window(self, now: float) -> bool:
        """Open this loop iteration's window for inline turns; return False if it was already used.

        Without the limit, a caller whose turns all finish inline would never yield to the loop.
        """
        if self._window_open or not self.loop.is_running():  # the caller may run a second loop in this thread
            return False
        self._window_open = True
        self.inline_until = now + INLINE_WINDOW
        self.loop.call_soon(self._close_window)
        return True

    def _close_window(self) -> None:
        self._window_open = False
        self.inline_until = 0.0

    def admit(
        self,
        cell: Cell,
        envelope: Envelope,
        once: str | None = None,
        granter: CreditGranter | None = None,
        accepted: asyncio.Future[None] | None = None,
        may_wait: bool = True,
    ) -> asyncio.Future[None] | None:
        """Put a message that was routed here into its mailbox, unless it closes a cycle, repeats a call or is late.

        Args:
            cell: The actor's activation.
            envelope: The message.
            once: Its idempotency key.
            granter: The link whose credit it has spent. Such a message never waits for room.
            accepted: The future to resolve when a message that had to wait is queued.
            may_wait: False to queue the message even if the mailbox is full.

        Returns:
            The future that a tell's sender awaits, if the message waits for room.
        """
        if envelope.trace is not None and self.tracer is not None and envelope.cause is None:
            envelope.cause = self.tracer.cause_in(envelope.message, envelope.trace)
        if envelope.sink is not None and (
            (enter(cell, envelope) if envelope.chain else self.is_leaving and self._refuse_insistent(cell, envelope))
            or apply_key(cell, envelope, once, self.codec)
            or (envelope.message.options.resumable and cell.overtakes_mailbox(envelope))
            or (cell.backlog is not None and cell.backlog.turns_away(cell, envelope, monotonic()))
            or (self.turn_queue.line is not None and self.turn_queue.turns_away(cell, envelope))
            or (self.refuse_if_store_is_late is not None and self.refuse_if_store_is_late(cell, envelope))
            or (cell.children is not None and self.lifecycle.answer_lookup(cell, envelope))
        ):
            if granter is not None:
                granter.grant(envelope.message, cell.key, 1)
        elif (
            granter is None
            and may_wait
            and (queue := cell.queue) is not None
            and (cell.parked or len(queue) >= cell.kind.bound)
        ):
            return cell.park(envelope, accepted)
        else:
            cell.put(envelope, granter)
        return None

    def _refuse_insistent(self, cell: Cell, envelope: Envelope) -> bool:
        """Refuse an ask that keeps the last node from leaving, by reviving or refilling an actor; return whether so."""
        is_busy = (cell.queue or cell.current) and not cell.life.is_ending
        is_refilled, actor, now = False, (cell.kind, cell.key), monotonic()
        if not cell.kind.traits.leaves_last and current_turn.get() is None:
            self._refills[actor] += 1
            has_had_enough = self._refills[actor] > REFILLS_MAX or now > self._refills_until
            if is_busy and has_had_enough and now > self._queues_until:
                self._overfilled.add(actor)  # for good, or the last of its callers would go on alone
            is_refilled = actor in self._overfilled
        is_revived = self._revivals[actor] > REVIVALS_MAX
        if (
            not (is_revived or is_refilled)
            or isinstance(envelope.sink, DeliveryAttempt)
            or self.lifecycle.has_successors()
        ):
            return False
        self.refuse(envelope, cell.key, self._not_begun(cell.name, envelope))
        return True

    async def wait_until_hosted(self, kind: HostedClass) -> None:
        """Wait until a member hosts a newly imported class, or none is going to; see `HostedClasses.is_coming`."""
        end = monotonic() + self.router.ask_timeout
        while self.kinds.is_about_to_host(kind) and (left := end - monotonic()) > 0:
            await self.wait_for_view(left)

    def owns(self, task: asyncio.Task[Any]) -> bool:
        """Return whether a task is one of this node's runners or background tasks."""
        return task in self.runners.tasks or task in self._background

    def cancel(self, kind: HostedClass, key: Any, sink: Sink, number: int, expired: bool) -> bool:
        """Cancel a call that is here; return whether it was found."""
        cell = kind.cells.get(key)
        return cell is not None and cell.cancel_call(sink, number, expired)

    def pull(self, sink: Sink, number: int, count: int) -> None:
        """Give a stream's handler room for more items."""
        outflow = self.outflows.get(sink, {}).get(number)
        if outflow is not None:
            outflow.pull(count)

    def stop_stream(self, sink: Sink, number: int) -> None:
        """Cancel a stream whose reader has already been notified of its end."""
        outflow = self.outflows.get(sink, {}).get(number)
        if outflow is not None:
            outflow.cell.cancel_call(sink, number, expired=False)

    def break_stream(self, sink: Sink, number: int) -> None:
        """Make a stream fail instead of continuing, because one of its items was dropped."""
        if (outflow := self.outflows.get(sink, {}).get(number)) is not None:
            outflow.has_gap = True
            outflow.pull(1)  # the reader makes no room for items that it never gets

    def close_streams(self, sink: Sink) -> None:
        """End the streams of a reader whose link has ended."""

        def close(numbers: list[int]) -> Job:
            for number in numbers:
                self.stop_stream(sink, number)
                yield TASK

        self.run_in_slices(close(list(self.outflows.get(sink, ()))))

    # ---- failure and shutdown --------------------------------------------------------------------

    def started(self, cell: Cell) -> None:
        """Report that a spawned actor has started. A supervisor is reported later, once its children have."""
        if cell.spawn_state is None:
            return
        for terms in cell.spawn_state.subscriptions:
            self.shared.open("subscriptions", cell).resume(terms)
        if not cell.kind.supervises:
            self.lifecycle.started(cell)

    def start_failed(self, cell: Cell, error: BaseException) -> Callable[[Envelope], RingcastError]:
        """Log that an actor could not start, fail the waiting calls, and fail its life.

        Returns:
            A function that builds the error for one message.
        """
        self.log.error("actor could not be started", actor=cell.name, exc_info=error)

        def refusal(envelope: Envelope) -> RingcastError:
            if isinstance(error, StoreError):
                return error  # it already explains the problem with the actor's state
            advice = "the log of its node has the traceback, and calls after a pause try again"
            what = f"{cell.name} could not be started: {type(error).__name__}: {error}; {advice}"
            failure = cell.error(ActorStopped, envelope.message, what)
            failure.__cause__ = error
            return failure

        cell.refuse_waiting(refusal)
        cell.life.fail(error)
        return refusal

    def failed(self, cell: Cell, error: BaseException, envelope: Envelope) -> None:
        """Log that a turn failed its actor. The cell recovers after the turn."""
        trace = self.router.trace_of(Turn(cell, cell.turn, envelope)).partition(" ")[0]
        self.log.error("actor failed", actor=cell.name, trace=trace, method=envelope.message.name, exc_info=error)
        if self.tracer is not None:
            self.tracer.failed(cell, envelope.cause)
        cell.life.fail(error)

    def retire_each(
        self, cells: Iterable[Cell], reason: str, is_due: Callable[[Cell], bool], slow: list[Cell] | None = None
    ) -> Job:
        """Retire the cells for which `is_due` holds. Add those that end only later to `slow`."""
        cost = 0
        for cell in cells:
            cost += CHECK
            if cell.is_registered and is_due(cell):
                cost += UPDATE * (1 + cell.waiting)
                self.retire_now(cell, reason)
                if cell.is_registered:
                    cost += TASK
                    if slow is not None:
                        slow.append(cell)
            if cost >= SHORT:
                yield cost
                cost = 0
        yield cost

    def retire_now(self, cell: Cell, reason: str) -> None:
        """Retire an activation, synchronously if nothing is running and nothing must be awaited."""
        if cell.task is None and not (cell.side or cell.spawn_state or cell.children) and cell.can_end_at_once:
            cell.life.cut(reason)
            cell.cancel_timers()
            self.remove(cell, reason)
            cell.actor = None  # breaks the cycle through the actor's context, so no garbage collection is needed
        else:
            cell.retire(reason)

    def remove(self, cell: Cell, reason: str) -> None:
        """Unregister a cell, and redeliver or fail the messages left in its mailbox."""
        cells = cell.kind.cells
        if cells.get(cell.key) is cell:
            del cells[cell.key]
            cell.kind.pages.remove(cell, cell.page)
            cell.kind.ended_turns += (cell.number or 1) - 1
        cell.flush_credit()
        self._pass_on(cell, reason)
        self.lifecycle.removed(cell, reason)
        self.ownership.leave(cell)
        self.lingering.removed(cell)
        self.signal_retired(cell)

    def _pass_on(self, cell: Cell, reason: str) -> None:
        """Fail or redeliver the messages of a removed cell. Redelivery takes one step, or later ones would overtake."""
        if is_final(cell, reason):
            cell.refuse_waiting(partial(stopped, cell))
            return
        for envelope in cell.take_waiting():
            if self.lifecycle.is_notice(envelope):
                self.lifecycle.repeat_notice(cell, envelope)
            elif isinstance(sink := envelope.sink, DeliveryAttempt):  # its sender repeats it, in order
                sink.fail(envelope.number, self.lost(cell, envelope, "was not begun before its activation ended"))
            elif cell.spawn_state is None:
                self.redeliver(cell.kind, cell.key, envelope)
            else:
                self.lifecycle.seek(cell, envelope)

    def redeliver(self, kind: HostedClass, key: Any, envelope: Envelope) -> None:
        """Deliver a message of a removed cell to a new activation, here or on the new owner."""
        try:
            if self.kinds.owner(kind, key, None) == self.node_id and self.router.stopped is None:
                if self._is_drained and not self.kinds.pins.is_mine((kind.name, key)):
                    raise self._not_begun(display(kind.name, key), envelope)
                self.admit(kind.cells.get(key) or self.activate(kind, key), envelope, may_wait=False)
            else:
                self.forward(kind, key, envelope, 0)
        except CallError as error:
            self.refuse(envelope, key, error)
        except Exception as error:  # one bad message must not block later ones, or the handover
            actor, method = display(kind.name, key), envelope.message.name
            self.log.exception("a message could not be handed over", actor=actor)
            reason = f"{actor}.{method} was lost when the actor moved: {error!r:.1000}"
            self.refuse(envelope, key, CallError(reason, actor=actor, method=method))

    def _not_begun(self, actor: str, envelope: Envelope) -> NodeStopped:
        """Return the error for a message that no remaining node can take."""
        method = envelope.message.name
        what = f"{actor}.{method} was not begun: node {self.node_id} leaves, and no other can run it"
        what += "; let callers finish before the node leaves"
        return NodeStopped(what, certainty=NOT_SENT, actor=actor, method=method, node=self.node_id)

    @property
    def serves_feeds(self) -> bool:
        """Whether the node leaves, and an actor with a stream that may be quiet for ever still stays and answers."""
        return self.is_leaving and not self._has_ended_feeds

    async def drain(self, seconds: float) -> None:
        """Retire all activations and wait up to `seconds` for them, then cancel the remaining turns."""
        end, self._queues_until = monotonic() + seconds, monotonic() + QUEUES_FOR
        self._refills_until, warn_at = end - seconds / 2, monotonic() + 2 * QUIET
        while True:
            self.lifecycle.refuse_spawns()
            self._retired.clear()
            activations = self.activations
            is_awaited = await self._retire_all()
            if self.activations != activations:
                # A node that is cut off still owns its keys, so queued messages recreate each retired cell at once.
                self._retired.clear()
                is_awaited = True
            left, count = end - monotonic(), self.count()
            if left < min(LAST_TURNS, seconds / 2) and not self._has_ended_feeds:
                self._has_ended_feeds = True
                self.lingering.check_all()
            if monotonic() > warn_at and self.serves_feeds:
                warn_at = math.inf
                warn_of_feeds(self)
            if left <= 0 or not count:
                break
            with contextlib.suppress(TimeoutError):
                async with asyncio.timeout(min(left, DRAIN_POLL_INTERVAL if is_awaited else 0.5)):
                    await self._retired.wait()
            if count > DRAIN_FEW:  # a pass after each retirement would take quadratic time
                await asyncio.sleep(min(count / DRAIN_CHECKS_PER_SECOND, end - monotonic()))
        self._is_drained = True
        await run_to_end(self._cancel_remaining())
        for _ in range(50):
            if not self.count() and self.kinds.pins.is_clear:
                break
            await asyncio.sleep(0.02)

    def _cancel_remaining(self) -> Job:
        for cell in self.walk():
            if cell.is_registered:
                if not cell.life.is_ending_permanently and not self.lifecycle.stops_with_its_parent(cell):
                    cell.retire("leaving")
                cell.cancel_turns()
            yield 2 * TASK

    async def _retire_all(self) -> bool:
        """Retire activations because the node is leaving; return whether some must be checked again soon.

        If no other member can take over, an actor first handles its queued messages, including new local calls.
        """
        is_awaited = False
        has_users = any(kind.cells and not kind.traits.leaves_last for kind in self.kinds.by_name.values())

        def may_retire(cell: Cell) -> bool:
            nonlocal is_awaited
            if cell.life.is_ending_permanently or self.lifecycle.stops_with_its_parent(cell):
                return False
            if self.kinds.pins.is_mine((cell.kind.name, cell.key)):
                return False  # `LingeringActors` retires it
            if side_work(cell) is not None:
                is_awaited = True
                return False
            # The last turns may need their locks and topics. A pool must not wait, because it stops its children.
            if has_users and cell.kind.traits.leaves_last and cell.spawn_state is None:
                return False
            if cell.queue and not self.lifecycle.has_successors():
                if cell.pause is None:
                    is_awaited = True
                    return False
                cell.refuse_waiting(partial(self._not_begun, cell.name))  # the actor is in a restart backoff
            return True

        await run_to_end(self.retire_each(self.walk(), "leaving", may_retire))
        return is_awaited

    def signal_retired(self, cell: Cell) -> None:
        """Wake the callers of `retired`: an activation has ended, though its cell may remain."""
        self._retired.set()
        self.runners.handler_tasks.sweep_soon()
        if (retired := self._retirements.pop(cell, None)) is not None:
            retired.set()

    async def wait_until_retired(self, cell: Cell) -> None:
        """Wait until the activation in a registered cell ends, or the cell is removed."""
        await self._retirements.setdefault(cell, asyncio.Event()).wait()

    def cells(self) -> list[Cell]:
        """Return a snapshot of this node's activations. Work in slices uses `walk` instead."""
        return list(self.walk())

    def walk(self) -> Iterator[Cell]:
        """Return the present activations without copying them all; see `Pages.walk`."""
        return chain.from_iterable([kind.pages.walk() for kind in list(self.kinds.by_name.values()) if kind.cells])

    def count(self) -> int:
        """Return the number of this node's activations."""
        return sum(len(kind.cells) for kind in self.kinds.by_name.values())

    def stats(self) -> dict[str, int | float]:
        """Return counts, by name."""
        return {
            "actors": self.count(),
            "actors_lingering": len(self.lingering),
            "activations": self.activations,
            "restarts": self.restarts,
            "streams_open": sum(map(len, self.outflows.values())),
            **self.ownership.stats(),
        }

    async def stop_background(self, max_wait: float = 0.0) -> None:
        """End the node's own tasks, and the runners."""
        await super().stop_background(max_wait)
        self.runners.handler_tasks.close()

    def _close_tasks(self) -> list[asyncio.Task[Any]]:
        self.runners.close()
        sweep = self._idle_sweep.task
        return [*([] if sweep is None else [sweep]), *self.runners.tasks]

    # ---- for cells ---------------------------------------------------------------------------------

    def dead_letter(self, cell: Mailbox, envelope: Envelope, reason: str) -> None:
        """Count a told message that was not handled. A watch's notice is delivered again instead."""
        if not (self.lifecycle.is_notice(envelope) and self.lifecycle.repeat_notice(cell, envelope)):
            self.dead.record(envelope.message, cell.key, reason)

    def cut_short(self, cell: Cell, envelope: Envelope, why: str) -> None:
        """Report that the runtime has cancelled a running call: to its caller, or as a dead letter for a tell."""
        if cell.life.is_fenced:
            return  # `fence_activations` has reported it
        if (sink := envelope.sink) is not None:
            sink.fail(envelope.number, self.lost(cell, envelope, why))
        elif envelope.message is not cell.kind.hooks["on_start"]:
            limit = "; a move waits for a handler with @handler(timeout=…)" if cell.life.reason == "moved" else ""
            self.dead_letter(cell, envelope, f"it had begun, and {why}{limit}")

    def lost(self, cell: Cell, envelope: Envelope, why: str) -> CallError:
        """Return the error for a caller whose running turn was aborted."""
        what = f"{cell.name}.{envelope.message.name} {why}; ask again if it may run twice"
        return cell.error(Unreachable, envelope.message, what, MAYBE_EXECUTED)

    def log_of(self, cell: Cell) -> Any:
        """Return a logger bound to node, actor and trace."""
        turn = current_turn.get()
        trace = None if turn is None else self.router.trace_of(turn).partition(" ")[0]  # without the baggage
        return self.log.bind(actor=cell.name, trace=trace, **({} if self.tracer is None else self.tracer.log_fields()))

    def span(self, step: TracedStep, cell: Cell) -> contextlib.AbstractContextManager[None]:
        """Return the block in which an activation takes a step: a span, if the node traces it."""
        return NO_SPAN if self.tracer is None else self.tracer.step(step, cell) or NO_SPAN
