"""A cell holds one activation of an actor, with its mailbox, and runs its turns.

A turn runs in one of three ways, and `Host.invoke` calls its handler in each:

* *Inline*, on the stack of the code that delivers the message, if the actor is idle (`run_now`; see `runner`).
* *From the mailbox*, which a drain task works through in order (`_turns`). That task exists only while there is work.
* As a *side turn*, in a runner of its own (`alongside`). Exclusive turns wait for `read_only` handlers, but not
  for their streams or for `background` handlers.

Each turn starts in a clean context, so context variables do not outlive it. `life` decides what becomes of an
activation that fails or must end, and `ending` carries that out.
"""

from __future__ import annotations

import asyncio
import math
from collections import OrderedDict, deque
from collections.abc import Awaitable, Iterable
from functools import partial
from typing import TYPE_CHECKING, Any

from ringcast.clock import boot_time, monotonic
from ringcast.errors import MAYBE_EXECUTED, NOT_SENT, MailboxFull, WrongArguments

from ...actors.actor import Actor
from ...actors.blame import Blame, blame
from ...actors.context import Context, Timer
from ...actors.messages import Message
from ...actors.ref import ActorRef
from ...actors.supervisor import Supervisor
from ...actors.turn import Turn, set_turn
from ..flow.in_flight import LIGHT
from ..flow.refusals import mailbox_full
from .context.activation_context import ActivationContext
from .lifecycle import ending
from .lifecycle.life import LifeState, NextAction
from .lifecycle.lifespan import Lifespan
from .messages.call_errors import cancelled_by_actor, classify_error, timed_out, where
from .messages.envelope import Envelope, Sink, key_of
from .messages.mailbox import Mailbox, uncharge
from .overload.backlog import MailboxBacklog, reviewed
from .placement.ownership import NOT_ADMITTED
from .tasks.runner import DONE, INLINE_DEPTH, TurnRunner, raising, resumed
from .turns import side_runner
from .turns.side_turns import SideTurn, SideTurns
from .turns.streams import end_quiet_feeds, stream_turn

if TYPE_CHECKING:
    from .context.conditions import WaitingConditions
    from .context.explicit_turn import TurnRequest
    from .host import Host
    from .interfaces import ChildrenPort, SharedCommitPort, SpawnStatePort, TransactionPort
    from .messages.idempotency import IdempotentCall
    from .messages.keyed_queue import Queue
    from .placement.hosted_classes import HostedClass

AFTER_SAVE = 0.02
"""Seconds until a cancellation is tried again that has met a save."""
INLINE_WINDOW = 0.004
"""Seconds per loop iteration during which local calls may start their turns inline."""

UPKEEP = "ringcast:upkeep"
"""The name of the turns that a durable actor takes without a message."""

NOT_NOW = object()
SUSPENDED = object()


class Cell(Mailbox):
    """One activation of an actor. Only the host creates cells.

    Attributes:
        transaction: The running turn of a durable actor; None for other actors.
        is_saving: Whether the running turn is being saved, which no cancellation may interrupt.
        shared: The commit that the running turn shares with others, if it does.
        is_dormant: Whether only the store's leftovers have activated it. Its hooks then wait for a first message,
            because what `on_stop` leaves over would cause the next activation, for ever.
        page: Its page in `HostedClass.pages`, set by the host.
    """

    transaction: TransactionPort | None = None
    shared: SharedCommitPort | None = None
    is_saving: bool = False
    is_dormant: bool = False
    page: list[Cell]

    __slots__ = (
        "__weakref__",
        "actor",
        "backlog",
        "cancelling",
        "charged",
        "children",
        "conditions",
        "current",
        "epoch",
        "first_turn",
        "last_used",
        "life",
        "lifespan",
        "number",
        "page",
        "partition",
        "pause",
        "remembered",
        "requests",
        "side",
        "since",
        "spawn_state",
        "tasks",
        "timers",
        "turn",
    )

    def __init__(self, host: Host, kind: HostedClass, key: Any) -> None:
        """Create an empty cell. The actor is instantiated before its first turn."""
        super().__init__(host, kind, key)
        self.actor: Actor | None = None
        self.epoch = 0
        self.number = 0
        self.turn = 0
        self.first_turn = 0
        """The number of the turn that created the actor. Lower numbers belong to earlier activations in this cell."""
        self.current: Envelope | None = None
        self.since = 0.0
        self.cancelling = 0
        self.charged: Envelope | None = None
        """The running turn's message, if it is large and still charged to its peer's account."""
        self.side: SideTurns | None = None
        self.requests: deque[TurnRequest] | None = None
        """The `Context.turn` blocks that wait, after the one that is running."""
        self.tasks: dict[asyncio.Task[Any], None] | None = None
        """The unfinished tasks that handlers have started."""
        self.conditions: WaitingConditions | None = None
        self.lifespan: Lifespan | None = None
        self.timers: set[Timer] | None = None
        self.remembered: OrderedDict[tuple[str, str], IdempotentCall] | None = None
        self.children: ChildrenPort | None = None
        """The actors that this actor supervises."""
        self.spawn_state: SpawnStatePort | None = None
        self.life = LifeState(is_spawned=False)
        self.pause: asyncio.Future[None] | None = None
        """The future that `_begin` awaits during a restart backoff."""
        self.last_used = monotonic()
        self.backlog: MailboxBacklog | None = None
        """Present while the mailbox has fallen behind."""
        self.partition = NOT_ADMITTED
        """The partition that counts this activation, or `UNCOUNTED`, or `NOT_ADMITTED`; see `ownership`."""

    # ---- turns -------------------------------------------------------------------------------

    def run_now(self, envelope: Envelope, now: float) -> Any:
        """Start a turn inline if the actor is idle. The caller has checked `Message.may_begin`.

        Returns:
            The handler's result; `SUSPENDED` if the turn goes on in its runner, which then answers the sink, also with
            an exception; `NOT_NOW` if the turn was not started.
        """
        host = self.host
        runners = host.runners
        if (
            self.task is not None
            or self.queue  # earlier messages wait until the cell is admitted again
            or not self.life.is_serving
            or (self.side is not None and self.side.blocking)
            or runners.depth >= INLINE_DEPTH
            or (host.turn_queue.line is not None and not envelope.chain)
            or boot_time() >= host.gate.until
            or (self.actor is None and not self._can_create_inline())
        ):
            return NOT_NOW
        runner = runners.parked.pop() if runners.parked else runners.take()
        self.task = runner.task
        running = None if self.actor is not None else self._create_inline(runner, envelope, now)
        self.number = self.turn = number = self.number + 1
        self.current = envelope
        self.since = self.last_used = now
        if running is None:
            running = (
                self._open_transaction(envelope) if envelope.message.is_transaction else host.invoke(self, envelope)
            )
        rest = runners.begin(runner, Turn(self, number, envelope), running)
        if rest is None:
            if self.transaction is None:
                self.task = self.current = None  # the usual case of `release`, without a call
                if self.conditions or self.queue or self.requests or not self.life.is_serving:
                    self.release()
                return runners.release(runner)
            if (value := self.transaction.save_inline(runner)) is not NOT_NOW:
                return value
            rest = resumed(runner.pump, DONE, runner)
        if envelope.message.is_side:  # a reader holds the actor only during its first step
            side_runner.add(self, number, envelope, runner.task)
            runner.give(partial(side_runner.run, self, envelope, number, rest))
            self.release()
        else:
            runner.give(partial(self.drain, rest))
        return SUSPENDED

    def _open_transaction(self, envelope: Envelope) -> Awaitable[Any]:
        """Return the coroutine of a durable actor's inline turn."""
        raise AssertionError("only the cell of a durable actor has transactions")

    def release(self) -> None:
        """Free the actor after an inline turn, and drain what has arrived during it."""
        self.task = self.current = None
        has_woken = self.conditions is not None and self.conditions.check()
        if has_woken or self.queue or self.requests or not self.life.is_serving:
            self.start()

    def _has_woken(self) -> bool:
        """Try the conditions after a turn. Return whether the next turn must let a waiter run first."""
        self.current = None
        return self.conditions is not None and self.life.fault is None and self.conditions.check()

    def _create_inline(self, runner: TurnRunner, envelope: Envelope, now: float) -> Awaitable[Any] | None:
        """Instantiate the actor in a runner. If that fails, return what raises the call's error instead of its turn."""

        async def create() -> Awaitable[Any] | None:
            try:
                self._make(now)
            except KeyboardInterrupt as error:
                return raising(error)
            except BaseException as error:
                return raising(self.host.start_failed(self, error)(envelope))
            self.host.started(self)
            return None

        return self.host.runners.begin(runner, None, create()) or runner.value

    def _can_create_inline(self) -> bool:
        """Return whether the actor can be instantiated inline: it has no stored state and no `on_start`."""
        return (
            self.kind.can_start_inline
            and self.spawn_state is None
            and not (self.life.not_before or self.host.is_leaving)  # while the node leaves, `Host.admit` decides
            and (self.partition != NOT_ADMITTED or self.host.ownership.enter(self))
        )

    def start(self) -> None:
        """Drain the mailbox from the next loop iteration, or as soon as the cell is admitted."""
        if self.requests or not self.life.is_serving or self.host.ownership.admits(self):
            self.task = self.host.runners.start(self.drain).task

    async def drain(self, begun: Awaitable[Any] | None = None) -> None:
        """Run turns until the mailbox is empty, then take the life's next step. `begun` is an inline turn to finish."""
        life = self.life
        try:
            if begun is not None:
                assert self.current is not None
                await self._turn(begun if self.transaction is None else self.transaction.finish(begun), self.current)
                self.current = None
                if self.cancelling:
                    await self._take_late_cancel()
                if self.conditions and self._has_woken():
                    await asyncio.sleep(0)
            if self.requests and life.fault is None:
                await self.run_requested_turn()
                if self.conditions and self._has_woken():
                    await asyncio.sleep(0)
            if life.fault is None and (self.actor is not None or await self._begin()) and self.queue:
                try:
                    await self._turns(self.queue)
                except asyncio.CancelledError:
                    if not life.is_ending or self.host.runners.is_closed or self.task is None:
                        raise
                    self.task.uncancel()  # it was hurried between two turns; the normal shutdown must still run
            self.current = None
            if life.fault is not None:
                await ending.recover(self)
        finally:
            if self.cancelling and self.task is not None:
                self._forget_cancel(self.task)
            self.task = self.current = None
            if self.charged is not None:
                self.uncharge_current()
        step = life.drained(
            is_held=self.side is not None and self._ends_after_side_turns(),
            has_blocks=bool(self.requests),
            has_work=bool(self.queue)
            or (self.actor is None and (life.is_spawned or self.is_always_on) and self.is_registered),
        )
        if step is NextAction.REST:
            self.queue, self.backlog, self.last_used = None, None, monotonic()
        elif step is NextAction.DRAIN:  # a failure left work behind, or this runner's context is dirty
            self.start()
        elif step is NextAction.STOP:
            self.task = asyncio.current_task()
            await ending.stop(self)

    async def _begin(self) -> bool:
        """Instantiate and start the actor, unless the activation ends. Return False if it cannot start now."""
        while (wait := self.life.not_before - monotonic()) > 0 and not self.life.is_ending:
            await self.sleep(wait)
        if self.life.is_ending:
            return True
        if not self.host.ownership.admits(self):
            return False
        has_started = False
        try:
            if self.actor is not None:  # a message wakes a dormant actor
                self._begin_first_turn(monotonic())
            elif await self.prepare_start():
                with self.host.span("make", self):
                    self._make(monotonic())
            else:
                return False
            assert self.actor is not None
            if self.is_dormant and self.stays_dormant():
                return True
            if self.children is not None:
                self.children.reopen()  # the children were kept across the restart
            if type(self.actor).on_start is not Actor.on_start:
                await self.held().start(partial(self._start_actor, self.actor))
            elif not self.kind.can_start_inline:
                await self._start_actor(self.actor)
            has_started = True
            if isinstance(self.actor, Supervisor):
                await self.host.lifecycle.declare(self, self.actor)
            elif self.children is not None:
                self.host.lifecycle.adopt_children(self)
            if self.kind.is_durable:
                await self.resume_work()
        except asyncio.CancelledError:
            if self.life.is_ending and not self.host.runners.is_closed and self.task is not None:
                self.task.uncancel()  # the start took too long; the normal shutdown still runs
                return True
            self.actor = None
            raise
        except (Exception, SystemExit, BaseExceptionGroup) as error:
            self.actor = self.actor if has_started else None  # `on_stop` releases what `on_start` has taken
            self.host.start_failed(self, error)
            return False
        self._has_woken()
        self.host.started(self)
        return True

    async def prepare_start(self) -> bool:
        """Prepare to instantiate the actor. An override that cannot must handle the waiting calls and return False."""
        return True

    def stays_dormant(self) -> bool:
        """Decide whether the hooks go on waiting; see `is_dormant`."""
        return False

    def _begin_first_turn(self, now: float) -> None:
        """Begin the turn in which a dormant actor runs `on_start`."""
        self.number = self.turn = number = self.number + 1
        self.since = now
        self.current = current = Envelope(self.kind.hooks["on_start"])
        set_turn(Turn(self, number, current))

    async def _start_actor(self, actor: Actor) -> None:
        with self.host.span("start", self):
            await self.run_on_start(actor)

    async def run_on_start(self, actor: Actor) -> None:
        await actor.on_start()

    async def resume_work(self) -> None:
        """Take up the work that an earlier activation has left, before any message. Only durable actors have any."""

    def finishing_seconds(self) -> float:
        """Return for how long an end that is not graceful waits for work that would otherwise be repeated."""
        return 0.0

    async def run_on_stop(self, actor: Actor, reason: str) -> None:
        """Run the actor's `on_stop`. The caller has set the current turn."""
        await actor.on_stop(reason)

    async def save_leftovers(self) -> None:
        """Save what is left to save, as the last thing that an activation does. Only durable actors have any."""

    def held(self) -> Lifespan:
        """Return the task in which the activation enters and exits what it holds."""
        if self.lifespan is None:
            self.lifespan = Lifespan(self)
        return self.lifespan

    def next_epoch(self) -> int:
        """Return the next fencing token: the admitting or else the current view's number, above a 32-bit counter."""
        host = self.host
        host.epochs += 1
        return (self.epoch >> 32 or host.view_number) << 32 | host.epochs

    def create_context(self) -> ActivationContext:
        """Create the object that implements the actor's `Context`."""
        return ActivationContext(self)

    def load_state(self, actor: Actor) -> None:
        """Give a new actor its state before its ``__init__`` runs. Only durable actors have any."""

    async def sleep(self, seconds: float) -> None:
        """Sleep for `seconds`, or until `wake` is called."""
        self.pause = asyncio.get_running_loop().create_future()
        timer = None if seconds == math.inf else self.host.loop.call_later(seconds, self.wake)
        try:
            await self.pause
        finally:
            self.pause = None
            if timer is not None:
                timer.cancel()

    def wake(self) -> None:
        """Make the cell's task look again, if it sleeps or waits for side turns."""
        if self.pause is not None and not self.pause.done():
            self.pause.set_result(None)
        if self.side is not None:
            self.side.wake()

    def _make(self, now: float) -> None:
        """Instantiate the actor in a turn of its own. This does not run `on_start`."""
        self.epoch = self.next_epoch()
        self.number = self.turn = self.first_turn = number = self.number + 1
        self.since = now
        self.current = current = Envelope(self.kind.hooks["on_start"])
        set_turn(Turn(self, number, current))
        cls = self.kind.actor.cls
        actor = cls.__new__(cls)
        actor.context = Context(self)
        self.load_state(actor)
        if self.spawn_state is None:
            actor.__init__()  # type: ignore[misc]
        else:
            actor.__init__(*self.spawn_state.args, **self.spawn_state.kwargs)  # type: ignore[misc]
        self.actor = actor

    async def _turns(self, mailbox: Queue) -> None:
        """Run the queued messages, until a `Context.turn` waits: those blocks and the messages take turns."""
        assert self.task is not None
        runners, life = self.host.runners, self.life
        context = runners.tasks[self.task].context
        gate = self.host.gate
        crowd = self.host.turn_queue
        slice_end = 0.0 if crowd.holds(self) else monotonic() + runners.share()
        while mailbox and life.is_serving and len(context) <= 1:  # dirty: a new runner
            self.current = None
            now = monotonic()
            if now > slice_end:
                if crowd.line is None or mailbox[0].chain:
                    await asyncio.sleep(0)
                if crowd.holds(self):
                    await crowd.wait(self)
                now = monotonic()
                slice_end = now + runners.share()
                self.backlog = reviewed(self, now)
                continue
            if self.side is not None and side_runner.must_wait(self, self.side, mailbox[0].message):
                if self.requests or not await side_runner.wait(self, self.side):
                    return
                continue  # the next call may have been cancelled meanwhile
            if boot_time() >= gate.until:
                return
            if self.is_dormant and mailbox[0].message.name != UPKEEP:
                if not await self._begin():
                    return
                continue
            if self.backlog is not None and self.backlog.drops_head(self, now):
                continue
            envelope = mailbox.popleft()
            message = envelope.message
            if envelope.weight is not None:
                if (weight := envelope.weight).is_light:
                    weight.account.remove(LIGHT)
                else:
                    self.charged = envelope
                    weight.leave()
            if self.parked or self.withheld_credit:
                self.use_freed_room()
            if now > envelope.deadline:
                self.expire(envelope)
            elif message.has_company and (message.is_side or (mailbox and self.can_share_commit(envelope, mailbox[0]))):
                if message.is_side:
                    side_runner.start(self, envelope)
                elif await self.run_shared_commit(envelope):
                    return
            else:
                self.number = self.turn = turn = self.number + 1
                self.current = envelope
                self.since = now
                set_turn(Turn(self, turn, envelope))
                try:  # `_turn`, without a second coroutine for each message
                    if message.streams:
                        await stream_turn(self, envelope, self.run_handler)
                    else:
                        value = await self.run_handler(envelope)
                        if envelope.sink is not None:
                            envelope.sink.reply(envelope.number, value)
                except BaseException as error:
                    if self.handle_error(envelope, error):
                        return
            if self.charged is not None:
                self.uncharge_current()
            if (self.conditions is not None and not message.is_side and self._has_woken()) or self.requests:
                return

    def can_share_commit(self, envelope: Envelope, following: Envelope) -> bool:
        """Return whether two messages can share a commit. Only those of a durable actor can."""
        return False

    async def run_shared_commit(self, envelope: Envelope) -> bool:
        """Run a message in one commit with some that follow it; return whether the actor has failed."""
        raise AssertionError("only the cell of a durable actor has transactions")

    def uncharge_current(self) -> None:
        """Take a large message off its peer's account when its turn has ended."""
        if self.charged is not None:
            envelope, self.charged = self.charged, None
            uncharge(envelope)

    async def _turn(self, running: Awaitable[Any], envelope: Envelope) -> bool:
        """Run an inline turn to its end; return whether the actor has failed."""
        sink, number = envelope.sink, envelope.number
        try:
            value = await running
            if sink is not None:
                sink.reply(number, value)
        except BaseException as error:
            return self.handle_error(envelope, error)
        return False

    def run_handler(self, envelope: Envelope) -> Awaitable[Any]:
        """Return the coroutine of a turn that does not start inline."""
        return self.host.invoke(self, envelope)

    # ---- calls that end without a reply ----------------------------------------------------------
    # A queued call that is cancelled or expires has certainly not run. A running one is cancelled only if its handler
    # allows that. `blame` decides whether an error fails the actor.

    def handle_error(self, envelope: Envelope, error: BaseException) -> bool:
        """Handle an exception from a handler; return whether the actor has failed."""
        if isinstance(error, asyncio.CancelledError):
            task = asyncio.current_task()
            assert task is not None
            if self._was_cancelled(task, envelope):
                return False
            if task.cancelling():
                raise error
        self.current = None  # a CancelledError here came from something that the handler awaited
        return self.report_error(envelope, classify_error(self, envelope.message, error))

    def _was_cancelled(self, task: asyncio.Task[Any], envelope: Envelope) -> bool:
        """Handle a `CancelledError` from a handler; return whether nothing more needs to be done."""
        by_caller = self.cancelling == self.turn
        self._forget_cancel(task)
        if by_caller:
            return True
        if not task.cancelling():
            return False
        if self.life.is_ending:
            why = "was cancelled because its activation is ending"
        else:
            why = "was cancelled from outside: some code cancelled the reused task of an earlier turn"
        self.host.cut_short(self, envelope, why)
        if self.host.runners.is_closed:
            return False
        task.uncancel()  # later turns and the normal shutdown must still run
        return True

    def _forget_cancel(self, task: asyncio.Task[Any]) -> None:
        """Withdraw a caller's cancellation from the task, so that it does not affect later turns."""
        if self.cancelling:
            self.cancelling = 0
            task.uncancel()

    async def _take_late_cancel(self) -> None:
        """Receive a caller's cancellation that is still pending, because its turn has ended without suspending."""
        assert self.task is not None
        try:
            await asyncio.sleep(0)
        except asyncio.CancelledError:
            if self.host.runners.is_closed:
                raise
        self.cancelling = 0
        while self.task.uncancel():  # no turn runs that any other cancellation could be meant for
            pass

    def cancel_call(self, sink: Sink, number: int, expired: bool) -> bool:
        """Cancel a call, or report where it is if its time has run out.

        Returns:
            Whether the call was found in this activation.
        """
        if self.parked and (parked := self.parked.pop((sink, number), None)) is not None:
            if expired:
                self.record_missed_deadline()
                place = where(self, "waiting for room in the mailbox")
                sink.fail(number, mailbox_full(self.name, parked[0].message.name, self.host.node_id, place))
            return True
        if (envelope := self.withdraw((sink, number))) is not None:
            uncharge(envelope)
            self.use_freed_room()
            if expired:
                self.expire(envelope)
            return True
        current = self.current
        if current is not None and current.sink == sink and current.number == number:
            self._cancel_running(current, self.turn, self.task, self.since, expired)
            return True
        if self.side and (turn := self.side.turn_of(sink, number)) is not None:
            envelope, task, since, _ = self.side[turn]
            self._cancel_running(envelope, turn, task, since, expired)
            return True
        return False

    def overtakes_mailbox(self, envelope: Envelope) -> bool:
        """Take a message to a workflow that must not wait in the mailbox, and return whether it was one."""
        return False

    def revoke_call(self, sink: Sink, number: int) -> bool:
        """Cancel a call that its caller is no longer allowed to make. Return whether it was found."""
        return self.cancel_call(sink, number, expired=False)

    def expire(self, envelope: Envelope) -> None:
        """Fail a message whose deadline passed while it was queued."""
        message, sink = envelope.message, envelope.sink
        place = where(self, "queued")
        self.record_missed_deadline()
        if sink is None:
            self.host.dead_letter(self, envelope, f"its time ran out while it was {place}")
        else:
            sink.fail(envelope.number, timed_out(self, message, NOT_SENT, place))

    def expire_waiting(self) -> None:
        """Fail the queued messages, whose deadlines have all passed."""
        self.refuse_waiting(lambda envelope: timed_out(self, envelope.message, NOT_SENT, where(self, "queued")))

    def record_missed_deadline(self) -> None:
        """Record that a call has missed its deadline here. That is a sign of overload only if others wait."""
        self.host.turn_queue.missed(self)
        if self.queue:
            now = monotonic()
            self.backlog = self.backlog or MailboxBacklog(now)
            self.backlog.missed(now)

    def _cancel_running(
        self, envelope: Envelope, turn: int, task: asyncio.Task[None] | None, since: float, expired: bool
    ) -> None:
        message, sink = envelope.message, envelope.sink
        if expired and sink is not None:
            self.record_missed_deadline()
            place = f"running for {monotonic() - since:.1f} s on node {self.host.node_id}"
            sink.fail(envelope.number, timed_out(self, message, MAYBE_EXECUTED, place))
        if task is not None and sink is not None and (message.options.cancellable or message.streams):
            if self.is_saving and (task is self.task or not message.streams):  # the save need not be the call's last
                self.host.loop.call_later(AFTER_SAVE, self.cancel_call, sink, envelope.number, False)
            elif task is self.task:
                self.cancelling = turn
                task.cancel()
            elif self.side:
                self.side.cancel(turn)

    def report_error(self, envelope: Envelope, error: BaseException) -> bool:
        """Pass a turn's error to the caller, the supervisor or the dead letters; return whether the actor failed."""
        sink, number = envelope.sink, envelope.number
        refusals = (WrongArguments, MailboxFull) if envelope.message.options.resumable else (WrongArguments,)
        not_called = isinstance(error, refusals) and (error.actor, error.method) == (self.name, envelope.message.name)
        self.kind.handler_errors += 1
        whose = blame(error, is_asked=sink is not None, has_run=not not_called, failures=self.kind.actor.failures)
        if sink is not None:
            sink.fail(number, error)
            if isinstance(error, (KeyboardInterrupt, GeneratorExit)) and not whose & Blame.SUPERVISOR:
                raise error
        elif isinstance(error, KeyboardInterrupt):
            raise error
        elif not whose:
            self.host.dead_letter(self, envelope, str(error))
        if not whose & Blame.SUPERVISOR:
            return False
        self.host.failed(self, error, envelope)
        return True

    # ---- explicit turns --------------------------------------------------------------------------

    def request_turn(self, request: TurnRequest) -> None:
        """Queue a `Context.turn` block. It goes ahead of the mailbox, and is served even while the activation ends."""
        if self.requests is None:
            self.requests = deque()
        self.requests.append(request)
        self.wake()
        if self.task is None:
            self.start()

    async def run_requested_turn(self) -> None:
        """Run the first waiting `Context.turn` block as an exclusive turn."""
        assert self.requests, "a block is waiting"
        request = self.requests[0]
        envelope = request.envelope
        try:
            while self.side is not None and self.side.blocking:
                await self.side.unblocked(is_timed=False)
            if request.may_begin():
                self.number = self.turn = turn = self.number + 1
                self.current = envelope
                self.since = monotonic()
                set_turn(Turn(self, turn, envelope))
                await request.run(self.run_handler(envelope))
        except BaseException as error:
            self.handle_error(envelope, error)
        finally:
            request.close()
            self.current = None
            self.requests.popleft()
            self.requests = self.requests or None

    @property
    def is_sound(self) -> bool:
        """Whether the actor's memory may still be changed: it exists, and no other activation can have replaced it."""
        return self.actor is not None and not self.life.is_fenced

    def record_task_step(self) -> None:
        """Record that code of the actor runs outside a turn. A durable actor then looks for changes to its state."""

    # ---- running calls ---------------------------------------------------------------------------

    def cancel_calls(self, message: Message, own: Envelope | None) -> int:
        """Cancel the running calls of a handler, except the call `own`, and return how many there were."""
        side, current = self.side or SideTurns(), self.current
        turns = [
            turn for turn, (envelope, *_) in side.items() if envelope.message == message and not _is_same(envelope, own)
        ]
        count = sum(side.cancel(turn, by_actor=True) for turn in turns)
        is_running = current is not None and current.message == message and self.turn != self.cancelling
        if current and is_running and not _is_same(current, own) and self.task is not None and not self.is_saving:
            cancelled_by_actor(self, current)
            self.cancelling = self.turn
            count += self.task.cancel()
        return count

    @property
    def side_turns(self) -> Iterable[SideTurn]:
        """The running side turns."""
        return self.side.values() if self.side else ()

    def _has_readers(self) -> bool:
        """Return whether side turns are running that block exclusive turns."""
        return self.side is not None and self.side.blocking > 0

    def has_background(self) -> bool:
        """Return whether calls of `background` handlers are running."""
        return self.side is not None and self.side.background > 0

    def _ends_after_side_turns(self) -> bool:
        return self._has_readers() or (self.has_background() and self.life.is_graceful and self.is_sound)

    def is_running(self, turn: int) -> bool:
        """Return whether the turn of this number has begun and not ended."""
        return (self.turn == turn and self.current is not None) or (self.side is not None and turn in self.side)

    def calls(self) -> list[Envelope]:
        """Return the messages that run or wait here."""
        if self.task is None and not self.queue and not self.side:
            return []  # most activations are idle
        others = (envelope for envelope, *_ in (*self.side_turns, *(self.parked or {}).values()))
        return [*([] if self.current is None else [self.current]), *others, *(self.queue or ())]

    def holds(self, envelope: Envelope) -> bool:
        """Return whether a message is still queued or running here."""
        return (
            self.current is envelope
            or (self.side is not None and self.side.holds(envelope))
            or self.is_queued(key_of(envelope))
        )

    # ---- stopping ----------------------------------------------------------------------------

    def retire(self, reason: str) -> None:
        """End the activation after its running turn; see `LifeState.end`."""
        if self.life.end(reason):
            if self.conditions is not None:
                self.conditions.cancel_calls()
            self.wake()
            if self.task is None and not (self.side if self.life.is_graceful else self._has_readers()):
                self.start()
            elif self.side and self.life.is_graceful:
                end_quiet_feeds(self)

    def fail(self, error: BaseException) -> None:
        """Fail the actor from outside its turns, for example because its children failed too often."""
        if self.life.interrupt(error):
            self.wake()
            if self.task is None and not self._has_readers():
                self.start()

    def revive_at(self, when: float) -> None:
        """Restart the actor at the monotonic time `when`, without waiting for a message."""
        self.life.start_at(when)
        self.wake()
        if self.task is None:
            self.start()

    def cancel_timers(self) -> None:
        """End the timers of this activation."""
        for timer in list(self.timers or ()):
            timer.cancel()
        self.timers = None

    def cancel_turns(self) -> None:
        """Cancel the running turns, including side turns."""
        if self.task is not None:
            self.task.cancel()
        side = self.side or SideTurns()
        for turn, (_, task, _, _) in side.items():
            if not side.cancel(turn):
                task.cancel()  # it has outlived an earlier cancellation

    @property
    def can_end_at_once(self) -> bool:
        """Whether the activation, once it is idle, has nothing to await: no `on_stop`, tasks or context managers."""
        has_hook = self.actor is not None and type(self.actor).on_stop is not Actor.on_stop
        return not (has_hook or self.tasks or self.lifespan)

    @property
    def is_registered(self) -> bool:
        """Whether the host still has this cell."""
        return self.kind.cells.get(self.key) is self

    @property
    def is_always_on(self) -> bool:
        """Whether the actor keeps running: it does not go idle, and starts without a message."""
        return self.host.lifecycle.always_on.keeps(self)

    @property
    def is_idle(self) -> bool:
        """Whether the cell has no running turn, queued message, timer or stream."""
        return self.task is None and not self.side and not self.queue and not self.timers

    @property
    def me(self) -> ActorRef:
        """The actor's own ref."""
        return self.host.ref_to(self)

    def run_hook(self, message: Message, *args: Any) -> None:
        """Queue a hook like a told message. If it raises, the actor fails."""
        self.post(message, args)
        if self.side is not None:
            self.side.limit_wait()


def _is_same(envelope: Envelope, other: Envelope | None) -> bool:
    """Return whether two envelopes are the same call, which its caller may have sent twice."""
    return other is not None and key_of(envelope) == key_of(other)
