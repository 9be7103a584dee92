"""A cell holds one activation of an actor, with its mailbox, and runs its turns.

A drain task handles messages one at a time, in order. It exists only while there is work, so an idle actor costs no
task and no queue. A turn may also start *inline*, on the stack of the code that delivers the message (`run_now`; see
`runner`). Each turn starts in a clean context, so context variables do not outlive it.

`read_only` handlers run concurrently, each in its own task, as *side turns*. An exclusive turn waits for them.

The host decides what happens to an activation that fails, is idle or must move.
"""

from __future__ import annotations

import asyncio
import contextvars
import math
from collections import OrderedDict
from collections.abc import Awaitable, Iterable
from functools import partial
from typing import TYPE_CHECKING, Any, Final

from ringcast.clock import monotonic
from ringcast.errors import WrongArguments

from ...actors.actor import Actor
from ...actors.blame import Blame, blame
from ...actors.context import Context, Timer
from ...actors.messages import Message
from ...actors.ref import ActorRef
from ...actors.supervisor import Supervisor
from ...actors.turn import set_turn
from ..flow.in_flight import LIGHT, Account, Weighed
from ..flow.slices import TASK, Job, run_to_end
from .context import ActivationContext
from .envelope import Envelope, key_of
from .handler_tasks import tasks_to_end
from .mailbox import Mailbox, uncharge
from .outcomes import bounded, classify_error, expire, forget_cancel, handle_error, shed
from .ownership import FENCED, NOT_ADMITTED, RESTARTABLE_REASONS
from .runner import DONE, RUNNING, Runner, Suspended, swap_task
from .side_turns import SideTurn, SideTurns
from .streams import serve_stream

if TYPE_CHECKING:
    from ..flow.queue_delay import QueueDelay
    from .host import Host
    from .idempotency import Remembered
    from .interfaces import Children, SpawnState, Transaction
    from .keyed_queue import Queue
    from .kinds import Kind

INLINE_WINDOW = 0.004
"""Seconds per loop iteration during which local calls may start their turns inline."""
INLINE_DEPTH = 8
"""Maximum nesting depth of inline turns."""

_GRACEFUL_REASONS = frozenset({"idle", "moved", "leaving"})
"""Stop reasons that let running streams finish first."""

_NO_CHAIN: Final = ()
"""The empty tuple. An identity test against it recognises a local message without a call chain."""

NOT_NOW = object()
SUSPENDED = object()


class Cell(Mailbox):
    """One activation of an actor. Only the host creates cells.

    Attributes:
        transaction: The running turn of a durable actor; None for other actors.
        is_saving: Whether the running turn is being saved, and can no longer be cancelled.
        page: Its page in `Kind.pages`, set by the host.
    """

    transaction: Transaction | None = None
    is_saving: bool = False
    page: list[Cell]

    __slots__ = (
        "__weakref__",
        "actor",
        "backlog",
        "cancelling",
        "charged",
        "children",
        "current",
        "epoch",
        "failures",
        "fault",
        "last_used",
        "not_before",
        "number",
        "page",
        "partition",
        "pause",
        "remembered",
        "retiring",
        "side",
        "since",
        "spawn_state",
        "timers",
        "turn",
    )

    def __init__(self, host: Host, kind: Kind, key: Any) -> None:
        """Create an empty cell. The actor is instantiated before its first turn."""
        self.host = host  # `Mailbox.__init__`, inlined: it is on the path of an actor's first message
        self.kind = kind
        self.key = key
        self.queue = self.task = self.parked = self.deferred = self.debts = None
        self.actor: Actor | None = None
        self.epoch = 0
        self.number = 0
        self.turn = 0
        self.current: Envelope | None = None
        self.since = 0.0
        self.cancelling = 0
        self.charged: Envelope | None = None
        """The running turn's message, if it is large and still charged to its peer's account."""
        self.side: SideTurns | None = None
        self.timers: set[Timer] | None = None
        self.remembered: OrderedDict[tuple[str, str], Remembered] | None = None
        self.children: Children | None = None
        """The actors that this actor supervises."""
        self.spawn_state: SpawnState | None = None
        self.retiring: str | None = None
        self.fault: BaseException | None = None
        self.failures = 0
        self.not_before = 0.0
        self.pause: asyncio.Future[None] | None = None
        """The future that `_begin` awaits during a restart backoff."""
        self.last_used = monotonic()
        self.backlog: QueueDelay | None = None
        """Queue delay measurements, kept while the mailbox is overloaded; see `shed`."""
        self.partition = NOT_ADMITTED
        """The partition that counts this activation, or `UNCOUNTED`, or `NOT_ADMITTED`; see `ownership`."""

    # ---- turns -------------------------------------------------------------------------------

    def run_now(self, envelope: Envelope, now: float) -> Any:
        """Start a turn inline if the actor is idle.

        The caller must have checked that the handler is plain, the call has no keywords, and no task drains the
        mailbox.

        Returns:
            The handler's result; `SUSPENDED` if the handler continues later and then answers the sink;
            `NOT_NOW` if the turn was not started.

        Raises:
            BaseException: Any exception of the handler. It has not been passed to the sink.
        """
        host = self.host
        runners = host.runners
        parked = runners.parked
        actor = self.actor
        if (
            self.side is not None
            or self.retiring is not None
            or self.queue  # earlier messages wait until the cell is admitted again
            or not parked
            or runners.depth >= INLINE_DEPTH
            or now >= host.gate.until_monotonic
            or (actor is None and not self._can_create_inline())
        ):
            return NOT_NOW
        message = envelope[0]
        args = envelope[1]
        function = message.function  # calling a local is faster than calling an attribute
        runner = parked.pop()
        self.task = task = runner.task
        loop = runners.loop
        swap = swap_task
        running_tasks = RUNNING
        if swap is not None:
            caller = swap(loop, task)
        else:
            caller = running_tasks.get(loop)
            running_tasks[loop] = task
        runners.depth += 1
        try:
            if actor is None:
                runner.run(self._make, now)
                host.started(self)  # a simulation observes activations here
                actor = self.actor
            self.number = self.turn = number = self.number + 1
            self.current = envelope
            self.since = self.last_used = now
            running = function(actor, args[0]) if len(args) == 1 else function(actor, *args)  # type: ignore[misc]
            yielded = runner.context.run(runner.step, ((self, number, envelope), running))
        except BaseException as error:
            if self.actor is None:
                refusal = host.start_failed(self, error)
                self._end_inline(runner)
                if isinstance(error, KeyboardInterrupt):
                    raise
                raise refusal(envelope) from error
            classified = classify_error(self, message, error)
            has_run = classified is error
            runner.renew()
            if blame(error, is_asked=True, has_run=has_run, failures=self.kind.actor.failures) & Blame.SUPERVISOR:
                host.failed(self, error, envelope)
            self._end_inline(runner)
            if not has_run:
                raise classified from None
            raise
        finally:
            runners.depth -= 1
            if swap is not None:
                swap(loop, caller)
            elif caller is None:
                del running_tasks[loop]
            else:
                running_tasks[loop] = caller
        if yielded is not DONE:
            runner.give(partial(self._drain, Suspended(runner, yielded)))
            return SUSPENDED
        value = runner.value
        self.task = self.current = runner.value = None  # `_end_inline`, inlined
        if len(runner.context) > 1:
            runners.discard(runner)
        else:
            parked.append(runner)
        if self.queue or self.retiring is not None or self.fault is not None:
            self.start()
        return value

    def move_now(self, message: Message, args: Any, now: float) -> Any:
        """Run a whole turn of a handler that only moves values, if the actor is idle; see `run_now`.

        Returns:
            The handler's result, or `NOT_NOW` if it was not started or raised. The caller then takes the normal path,
            where the handler raises again and the error is handled.
        """
        host = self.host
        actor, function = self.actor, message.function
        if (
            actor is None
            or self.side is not None
            or self.retiring is not None
            or self.queue
            or now >= host.gate.until_monotonic
        ):
            return NOT_NOW
        moved = host.runners.moved
        try:
            value = moved(function(actor, args[0]) if len(args) == 1 else function(actor, *args))  # type: ignore[misc]
        except Exception:
            host.runners.renew()
            return NOT_NOW
        self.number += 1  # `turn` and `since` matter only while a turn can be observed
        self.last_used = now
        return value

    def _can_create_inline(self) -> bool:
        """Return whether the actor can be instantiated inline: it has no stored state and no `on_start`."""
        return (
            self.kind.can_start_inline
            and self.spawn_state is None
            and not self.not_before
            and (self.partition != NOT_ADMITTED or self.host.ownership.enter(self))
        )

    def _end_inline(self, runner: Runner) -> None:
        """Clean up after an inline turn that finished without suspending."""
        self.task = None
        self.current = None
        runners = self.host.runners
        if len(runner.context) > 1:
            runners.discard(runner)
        else:
            runners.parked.append(runner)
        if self.queue or self.retiring is not None or self.fault is not None:
            self.start()

    def start(self) -> None:
        """Drain the mailbox from the next loop iteration, or as soon as the cell is admitted."""
        if self.retiring is None and self.fault is None and not self.host.ownership.admits(self):
            return
        self.task = self.host.runners.start(self._drain).task

    async def _drain(self, begun: Awaitable[Any] | None = None) -> None:
        """Run turns until the mailbox is empty. `begun` is a suspended inline turn to finish first."""
        try:
            if begun is not None:
                assert self.current is not None
                await self._turn(self._resumed(begun, self.current), self.current)
                self.current = None
            if self.fault is None and (self.actor is not None or await self._begin()):
                await self._turns()
            self.current = None
            if self.fault is not None:
                await self.host.recover(self)
                self.fault = None
        finally:
            if self.cancelling and self.task is not None:
                forget_cancel(self, self.task)
            self.task = None
            self.current = None
            self.uncharge_current()
        if self.retiring is not None:
            if self._has_readers():
                return  # the last side turn restarts the drain
            self.task = asyncio.current_task()
            await self.host.retire(self)
            return
        goes_on = self.spawn_state is not None and self.actor is None and self.is_registered
        if self.queue or goes_on:  # a failure left work behind, or this runner's context is dirty
            self.start()
            return
        self.queue = None
        self.last_used = monotonic()

    def _resumed(self, begun: Awaitable[Any], envelope: Envelope) -> Awaitable[Any]:
        """Return the awaitable that finishes a suspended inline turn."""
        return begun

    async def _begin(self) -> bool:
        """Instantiate and start the actor, unless the cell is retiring. Return False if it cannot start now."""
        while (wait := self.not_before - monotonic()) > 0 and self.retiring is None:
            await self._sleep(wait)
        if self.retiring is not None:
            return True
        if not self.host.ownership.admits(self):
            return False
        try:
            if not await self._prepare():
                return False
            self._make(monotonic())
            assert self.actor is not None
            if self.children is not None:
                self.children.reopen()  # the children were kept across the restart
            if not self.kind.can_start_inline:
                await self._run_on_start(self.actor)
            if isinstance(self.actor, Supervisor):
                await self.host.lifecycle.declare(self, self.actor)
            elif self.children is not None:
                self.host.lifecycle.adopt_children(self)
        except asyncio.CancelledError:
            if self.retiring is not None and not self.host.runners.is_closed and self.task is not None:
                self.task.uncancel()  # the start took too long; the normal shutdown still runs
                return True
            self.actor = None
            raise
        except (Exception, SystemExit, BaseExceptionGroup) as error:
            self.actor = None
            self.host.start_failed(self, error)
            return False
        self.current = None
        self.host.started(self)
        return True

    async def _prepare(self) -> bool:
        """Prepare to instantiate the actor. An override that cannot must handle the waiting calls and return False."""
        return True

    async def _run_on_start(self, actor: Actor) -> None:
        await actor.on_start()

    async def run_on_stop(self, actor: Actor, reason: str) -> None:
        """Run the actor's `on_stop`. The caller has set the current turn."""
        await actor.on_stop(reason)

    def _next_epoch(self) -> int:
        """Return the next fencing token: the admitting or else the current view's number, above a 32-bit counter."""
        host = self.host
        host.epochs += 1
        return (self.epoch >> 32 or host.view_number) << 32 | host.epochs

    def create_context(self) -> ActivationContext:
        """Create the object that implements the actor's `Context`."""
        return ActivationContext(self)

    def _load_state(self, actor: Actor) -> None:
        """Give a new actor its state before its ``__init__`` runs. Only durable actors have any."""

    async def _sleep(self, seconds: float) -> None:
        """Sleep for `seconds`, or until `_wake` is called."""
        self.pause = asyncio.get_running_loop().create_future()
        timer = None if seconds == math.inf else self.host.loop.call_later(seconds, self._wake)
        try:
            await self.pause
        finally:
            self.pause = None
            if timer is not None:
                timer.cancel()

    def _wake(self) -> None:
        if self.pause is not None and not self.pause.done():
            self.pause.set_result(None)

    def _make(self, now: float) -> None:
        """Instantiate the actor in a turn of its own. This does not run `on_start`."""
        self.epoch = self._next_epoch()
        self.number = self.turn = number = self.number + 1
        self.since = now
        self.current = current = (self.kind.hooks["on_start"], (), None, None, 0, math.inf, (), None)
        set_turn((self, number, current))
        cls = self.kind.actor.cls
        actor = cls.__new__(cls)
        actor.context = Context(self)
        self._load_state(actor)
        if self.spawn_state is None:
            actor.__init__()  # type: ignore[misc]
        else:
            actor.__init__(*self.spawn_state.args, **self.spawn_state.kwargs)  # type: ignore[misc]
        self.actor = actor

    async def _turns(self) -> None:
        """Run the queued messages. `current` keeps the last one until the drain yields to the loop or ends."""
        mailbox = self.queue
        if mailbox is None:
            return
        assert self.task is not None
        runners = self.host.runners
        context = runners.tasks[self.task].context
        actor = self.actor
        gate = self.host.gate
        light: Weighed | None = None  # cached: the chain of the last small message from a peer, and its account
        account: Account | None = None
        slice_end = monotonic() + runners.share()
        while mailbox and self.retiring is None and len(context) <= 1:  # a dirty context needs a new runner
            now = monotonic()
            if now > slice_end:
                self.current = None
                left_off = now
                await asyncio.sleep(0)
                now = monotonic()
                slice_end = now + runners.share()
                shed(self, now, now - left_off)
                continue
            if self.side and mailbox[0][0].waits_for_readers and self._has_readers():
                self.current = None
                if not await self._readers_done() or self.fault is not None:
                    return
                continue  # the next call may have been cancelled meanwhile
            if now >= gate.until_monotonic:
                return
            envelope = mailbox.popleft()
            message, args, kwargs, sink, number, deadline, chain, _ = envelope
            if chain is light and account is not None:  # `Account.remove`, inlined
                account.waiting -= LIGHT
                if account.is_held:
                    account.remove(0)
            elif chain is not _NO_CHAIN and type(chain) is Weighed:
                if chain.is_light:
                    light, account = chain, chain.account
                    account.remove(LIGHT)
                else:
                    self.charged = envelope
                    chain.leave()
            if self.parked or self.deferred:
                self.room()
            if now > deadline:
                self.current = None
                expire(self, envelope)
                self.uncharge_current()
                continue
            if message.is_plain and not kwargs:
                self.number = self.turn = turn = self.number + 1
                self.current = envelope
                self.since = now
                set_turn((self, turn, envelope))
                function = message.function  # calling a local is faster than calling an attribute
                try:
                    if len(args) == 1:  # avoiding `*args` saves a tenth of the turn's time
                        value = await function(actor, args[0])  # type: ignore[misc]
                    else:
                        value = await function(actor, *args)  # type: ignore[misc]
                    if sink is not None:
                        sink.reply(number, value)
                except BaseException as error:
                    if handle_error(self, envelope, error):
                        return
                else:
                    if message.only_computes and mailbox and await self._run_batch(envelope, mailbox, slice_end):
                        return
            elif not message.is_plain and message.options.read_only:
                self.start_side_turn(envelope)
                continue
            else:
                self.number = self.turn = turn = self.number + 1
                self.current = envelope
                self.since = now
                set_turn((self, turn, envelope))
                if await self._turn(self._run_handler(envelope), envelope):
                    return
            if self.charged is not None:
                self.uncharge_current()

    async def _run_batch(self, last: Envelope, mailbox: Queue, slice_end: float) -> bool:
        """Run the following calls of the same compute-only handler as one batch.

        Such turns are short and never suspend, and only the operators of their values could observe them. So they are
        counted together and share one current turn, which like a hook's has no deadline, chain or trace.

        Returns:
            Whether the actor failed. More calls of the same handler may remain queued.
        """
        if self.side or self.parked or self.deferred or self.charged is not None:
            return False
        message, chain = last[0], last[6]
        actor, function, gate = self.actor, message.function, self.host.gate
        assert self.task is not None
        context = self.host.runners.tasks[self.task].context
        set_turn((self, self.turn, (message, (), None, None, 0, math.inf, _NO_CHAIN, None)))
        envelope, before = last, len(mailbox)
        try:
            while mailbox and len(context) <= 1:
                now = monotonic()
                if now > slice_end or now >= gate.until_monotonic:
                    break
                envelope = mailbox[0]
                follows, args, kwargs, sink, number, deadline, its_chain, _ = envelope
                if follows is not message or its_chain is not chain or kwargs or now > deadline:
                    break
                mailbox.popleft()
                value = await (function(actor, args[0]) if len(args) == 1 else function(actor, *args))  # type: ignore[misc]
                if sink is not None:
                    sink.reply(number, value)
        except BaseException as error:
            return handle_error(self, envelope, error)
        finally:
            turns = before - len(mailbox)
            self.number = self.turn = self.number + turns
            if type(chain) is Weighed:
                chain.account.remove(LIGHT * turns)
        return False

    def uncharge_current(self) -> None:
        """Take a large message off its peer's account when its turn has ended."""
        if self.charged is not None:
            envelope, self.charged = self.charged, None
            uncharge(envelope)

    async def _turn(self, running: Awaitable[Any], envelope: Envelope) -> bool:
        """Run one turn to its end; return whether the actor has failed."""
        sink, number = envelope[3], envelope[4]
        try:
            value = await running
            if sink is not None and not envelope[0].streams:
                sink.reply(number, value)
        except BaseException as error:
            return handle_error(self, envelope, error)
        return False

    async def _run_handler(self, envelope: Envelope) -> Any:
        """Run a handler that streams, has its own timeout, or is called with keywords."""
        message, args, kwargs, *_ = envelope
        if message.streams:
            await serve_stream(self, envelope)
            return None
        try:
            running = message.function(self.actor, *args, **(kwargs or {}))  # type: ignore[misc]
        except TypeError as error:
            raise classify_error(self, message, error) from None
        if message.options.timeout is not None:
            running = bounded(self, running, envelope)
        return await running

    def raised(self, envelope: Envelope, error: BaseException) -> bool:
        """Pass a turn's error to the caller, the supervisor or the dead letters; return whether the actor failed."""
        sink, number = envelope[3], envelope[4]
        not_called = isinstance(error, WrongArguments) and (error.actor, error.method) == (
            self.name,
            envelope[0].name,
        )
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

    # ---- side turns: read-only and reentrant handlers ----------------------------------------

    def start_side_turn(self, envelope: Envelope) -> None:
        """Run a side turn in its own task. It blocks exclusive turns unless it is a stream."""
        if self.side is None:
            self.side = SideTurns()
        self.number = turn = self.number + 1
        message = envelope[0]
        holds = not message.streams
        task = asyncio.Task(self._side_turn(envelope, turn), loop=self.host.loop, context=contextvars.Context())
        self.side.add(turn, (envelope, task, monotonic(), holds))
        if (charged := self.charged) is not None:  # None if the message is small or was never queued
            self.charged = None
            task.add_done_callback(lambda _: uncharge(charged))

    async def _side_turn(self, envelope: Envelope, turn: int) -> None:
        sink, number = envelope[3], envelope[4]
        set_turn((self, turn, envelope))
        failed = False
        try:
            value = await self._run_handler(envelope)
            if sink is not None and not envelope[0].streams:
                sink.reply(number, value)
        except asyncio.CancelledError as error:
            task = asyncio.current_task()
            assert task is not None
            if not task.cancelling():
                failed = self.raised(envelope, error)
            else:
                self._fail_cancelled(envelope)
        except BaseException as error:
            failed = self.raised(envelope, error)
        finally:
            self._end_side_turn(turn, failed)

    def _fail_cancelled(self, envelope: Envelope) -> None:
        if (sink := envelope[3]) is not None and self.retiring != FENCED:
            sink.fail(envelope[4], self.host.lost(self, envelope, "was cancelled because its activation ended"))

    def _end_side_turn(self, turn: int, has_failed: bool) -> None:
        side = self.side
        assert side is not None, "a side turn is recorded until it ends"
        side.remove(turn)
        if not side:
            self.side = None
        self.last_used = monotonic()
        if self.task is None and not side.blocking and (has_failed or self.queue or self.retiring):
            self.start()

    def cancel_side_turn(self, turn: int) -> None:
        """Cancel a side turn, unless it has ended."""

        def clean_up(_: object) -> None:
            if self.side and turn in self.side:  # a task that is cancelled before its first step runs no `finally`
                self._fail_cancelled(self.side[turn][0])
                self._end_side_turn(turn, has_failed=False)

        if self.side and turn in self.side:
            task = self.side[turn][1]
            task.cancel()
            task.add_done_callback(clean_up)

    async def _readers_done(self) -> bool:
        """Wait for the blocking side turns; return False if the cell began to retire meanwhile.

        If that takes long, calls of `on_terminated` move to the head of the queue: a reader may be waiting for one.
        """
        may_have_notices = self.kind.actor.cls.on_terminated is not Actor.on_terminated
        while self.side and self.side.blocking:
            await self.side.unblocked(is_timed=may_have_notices)
            if self._has_readers() and self.queue and self.host.queues.promote(self.queue, "on_terminated"):
                break
            may_have_notices = False
        return self.retiring is None

    @property
    def side_turns(self) -> Iterable[SideTurn]:
        """The running side turns."""
        return self.side.values() if self.side else ()

    def _has_readers(self) -> bool:
        """Return whether side turns are running that block exclusive turns: any but streams."""
        return self.side is not None and self.side.blocking > 0

    def holds(self, envelope: Envelope) -> bool:
        """Return whether a message is still queued or running here."""
        return (
            self.current is envelope
            or (self.side is not None and self.side.holds(envelope))
            or (self.queue is not None and self.host.queues.holds(self.queue, key_of(envelope)))
        )

    # ---- stopping ----------------------------------------------------------------------------

    def retire(self, reason: str) -> None:
        """End the activation after its running turn; see `Host.retire`.

        A final reason replaces a reason that allows a restart.
        """
        if self.spawn_state is None and self.retiring in _GRACEFUL_REASONS and reason in ("stopped", "ended"):
            self.retiring = reason  # a keyed actor that stops while it moves or goes idle has ended, for its watchers
        if self.is_going or (self.retiring is not None and reason in RESTARTABLE_REASONS):
            return
        self.retiring = reason
        self._wake()
        if self.task is None and not (self.side if reason in _GRACEFUL_REASONS else self._has_readers()):
            self.start()

    def fail(self, error: BaseException) -> None:
        """Fail the actor from outside its turns, because its children failed too often."""
        if self.retiring is None and self.fault is None:
            self.fault = error
            self.retiring = "failed"  # so that no further turn begins
            if self.task is None and not self._has_readers():
                self.start()

    @property
    def is_going(self) -> bool:
        """Whether the activation is ending permanently, with no restart in this cell."""
        if self.spawn_state is None:
            return self.retiring not in (None, "failed")
        return self.retiring is not None and (self.spawn_state.is_over or self.retiring not in RESTARTABLE_REASONS)

    def revive_at(self, when: float) -> None:
        """Restart the actor at the monotonic time `when`, without waiting for a message."""
        self.not_before = when
        self._wake()
        if self.task is None:
            self.start()

    def scheduled(self, message: Message, reminder: str | None = None) -> Message:
        """Return the message for the ticks of a timer or reminder. A traced cell marks it."""
        return message

    def cancel_timers(self) -> None:
        """End the timers of this activation."""
        for timer in list(self.timers or ()):
            timer.cancel()
        self.timers = None

    def cancel_turns(self) -> None:
        """Cancel the running turns, including side turns."""
        if self.task is not None:
            self.task.cancel()
        for turn in self.side or ():
            self.cancel_side_turn(turn)

    async def end_tasks(self) -> None:
        """Cancel and await the side turns and the tasks that this activation's handlers started."""
        tasks: list[asyncio.Task[Any]] = []

        def cancel() -> Job:
            for turn in list(self.side or ()):
                if self.side and turn in self.side:
                    tasks.append(self.side[turn][1])
                    self.cancel_side_turn(turn)
                yield TASK

        if self.side:
            await run_to_end(cancel())
        for task in tasks_to_end(self):  # in one step: otherwise those that still run could start others
            task.cancel()
            tasks.append(task)
        if running := [task for task in tasks if not task.done()]:
            await asyncio.wait(running, timeout=5.0)

    @property
    def is_registered(self) -> bool:
        """Whether the host still has this cell."""
        return self.kind.cells.get(self.key) is self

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
        self.accept((message, args, None, None, 0, math.inf, (), None))
        if self.side is not None:
            self.side.limit_wait()
