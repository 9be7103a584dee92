"""`RunStreams`: serves the requests of a `RunHandle` whose replies are streamed.

* ``result`` yields ``[]`` now and then while the run goes on, and at its end ``[result]``, or fails with its exception.
* ``outcome`` yields ``[status, value]``, or yields ``[status]`` and then fails with the run's exception. So that
  exception travels like any other: a client gets no traceback, and an unknown class becomes a `RemoteError`.
* ``follow`` yields lists of events, which are empty now and then while the run is quiet, and None at its end.

A handle may pass an option: for a first ``[]`` at once, or for the run's status instead of that None.

The empty items are heartbeats, by which a handle knows that the node is still there. A stream holds no turn. It does
not keep its actor from moving either: it is cut off, and the handle opens another at the new node.

A run that was found is a `WorkflowRun` if it is live, an `ArchivedRun` if it has ended and is kept, and a `StoredReply`
if only its outcome is left. A live run's *feed* holds the events that its steps emit, and wakes those who wait for any
change of the run.
"""

import asyncio
import math
from collections.abc import AsyncGenerator, Callable, Iterable
from contextvars import Context
from typing import TYPE_CHECKING, Any

from ringcast._timing.clock import monotonic
from ringcast.errors import MAYBE_EXECUTED, CallError, UnknownRun, Unreachable, WrongArguments

from .....actors.approvals import ForMembers
from .....actors.messages import Message
from .....actors.run_handle import AT_ONCE, HEARTBEAT, WITH_STATUS
from .....actors.run_operations import split_operation
from ....activation.messages.envelope import ClientReplyTarget, Envelope, ReplyTarget
from ....activation.turns.streams import serve_stream
from ...turn.stored_errors import mark_final, rebuild_error
from ..history.archive import ArchivedRun, stored_events
from ..history.event_log import Follower, FollowerEvent
from ..history.keys import FOR_HTTP_USER
from ..lifecycle.run import WorkflowRun
from .lookup import Found, StoredReply, find_run, outcome_of, unknown_run
from .requests import status_for_handle, steps_of, wait_for_replay
from .senders import is_from_member

if TYPE_CHECKING:
    from ..lifecycle.runner import WorkflowRunner

BATCH_BYTES = 16 << 10
"""About the most bytes of events in one item of a follower's stream."""

BATCH_EVENTS = 256
"""The most events in one item of a follower's stream."""

GATHER = 0.002
"""Seconds for which events are collected if they come faster than this, so that they are sent together."""


class RunStreams:
    """The open streams of handles at one activation."""

    def __init__(self, runner: WorkflowRunner) -> None:
        self._runner = runner
        self._cell = runner.cell
        self._streams: dict[Envelope, WorkflowRun | None] = {}
        """The request of each open stream, with the live run that it is watching, if any."""
        self._heartbeat_timer: asyncio.TimerHandle | None = None
        self._heartbeats = 0
        """How often the timer has fired. A stream sends a heartbeat when it sees that this has changed."""

    async def serve(self, envelope: Envelope) -> None:
        """Serve one stream until it ends. This runs beside the actor's turns."""
        self._streams[envelope] = None
        if self._heartbeat_timer is None:
            self._schedule_heartbeat()
        try:
            await serve_stream(self._cell, envelope, self._items(envelope))
        finally:
            del self._streams[envelope]
            if not self._streams and self._heartbeat_timer is not None:
                self._heartbeat_timer.cancel()
                self._heartbeat_timer = None

    def _schedule_heartbeat(self) -> None:
        self._heartbeat_timer = self._cell.host.loop.call_later(HEARTBEAT, self._send_heartbeats, context=Context())

    def _send_heartbeats(self) -> None:
        """Wake each stream that watches a run, so that it sends an empty item. One timer serves them all."""
        self._heartbeats += 1
        self._schedule_heartbeat()
        for run in self._streams.values():
            if run is not None and run.feed is not None:
                run.feed.wake()

    def release(self) -> None:
        """Cut off the streams, because the activation wants to end. Their handles will ask its successor.

        A stream stays while a function of its run is still executing here. The move waits for that anyway, and the
        followers should get what it emits meanwhile.
        """
        # Each stream is one of the calls that run beside the actor's turns. Without any such call there is no stream.
        side_turns = self._cell.side
        if side_turns is None:
            return
        for envelope, run in list(self._streams.items()):
            assert envelope.reply_to is not None
            turn = side_turns.turn_of(envelope.reply_to, envelope.number)
            if turn is not None and not self._is_executing_function(run):
                side_turns.cancel(turn)

    def _is_executing_function(self, run: WorkflowRun | None) -> bool:
        """Return whether some step of a run is executing a function in this activation, outside any turn."""
        if run is None or run.execution is None or self._runner.is_closed:
            return False
        return any(step.is_outside and step.calling for step in run.execution.steps.values())

    async def _items(self, envelope: Envelope) -> AsyncGenerator[Any]:
        """Yield the items of one stream. Its arguments are the run's id, a position for ``follow``, and an option."""
        cell = self._cell
        name, operation = split_operation(envelope.message.name)
        handler = cell.actor_class.actor.messages[name]
        padded: list[object] = [*envelope.args, None, None, None]
        id, after, option = padded[:3]
        found = await find_run(self._runner, handler, id, envelope)
        if operation == "outcome":
            async for answer in self._outcome(envelope, handler, found):
                yield answer
            return
        if found is None:
            _fail(envelope, unknown_run(self._runner.cell, handler, id))
            return
        if operation == "result":
            async for answer in self._result(envelope, handler, found, answers_at_once=option == AT_ONCE):
                yield answer
            return

        try:
            follower = Follower("" if isinstance(found, StoredReply) else found.id, after)
        except ValueError as error:
            shown_id = str(id).removeprefix(FOR_HTTP_USER)
            what = f"{cell.name}.{name}, run {shown_id!r:.100}: follow(after={after!r:.100}): {error}"
            _fail(envelope, cell.error(WrongArguments, handler, what))
            return
        async for events in self._events(envelope, found, follower):
            if not events:
                yield []
            for start in range(0, len(events), BATCH_EVENTS):
                try:
                    batch = self._as_sent(events[start : start + BATCH_EVENTS], envelope)
                except Unreachable as error:  # It cannot be told yet who follows. The handle asks again.
                    _fail(envelope, error)
                    return
                yield batch
        yield _final_status(found) if option == WITH_STATUS else None

    # ---- follow ----

    def _as_sent(self, events: Iterable[FollowerEvent], envelope: Envelope) -> list[list[Any]]:
        """Return events as a handle gets them: the position, the step, whether it is a restart, and the item."""
        codec = self._cell.store.codec
        sent: list[list[Any]] = []
        for position, step, encoded in events:
            item = None if encoded is None else codec.unpack_stored(encoded, value_at=0)[0]
            if isinstance(item, ForMembers):
                item = item.item if is_from_member(self._runner, envelope) else item.for_others
            sent.append([position, step, encoded is None, item])
        return sent

    async def _events(
        self, envelope: Envelope, found: Found, follower: Follower
    ) -> AsyncGenerator[list[FollowerEvent]]:
        """Yield lists of the events that a follower has not seen, from memory or the archive, until the run ends."""
        if isinstance(found, WorkflowRun):
            self._streams[envelope] = found
            async for events in self._live_events(found, follower):
                yield events
        elif isinstance(found, ArchivedRun) and found.metadata.events:
            async for index, page in stored_events(self._cell.store, self._cell.row.name, found.id):
                follower.skip_to(index)
                yield follower.read(page)
        # The follower may have seen items that a crash has lost, of a step that emitted nothing afterwards.
        if follower.may_need_restarts:
            steps = await steps_of(self._runner, found)
            yield follower.finish(step["name"] for step in steps)

    async def _live_events(self, run: WorkflowRun, follower: Follower) -> AsyncGenerator[list[FollowerEvent]]:
        """Yield lists of a live run's events as they are emitted, and heartbeats, until it has ended or failed."""
        feed = run.open_feed(self._runner.actor)
        log = feed.log or await feed.loaded()
        last_heartbeat = -1  # So a heartbeat comes at once, and the follower knows that the run was found.
        last_sent = -math.inf
        while True:
            # A run that continues as new drops its oldest events, perhaps before this follower has read them.
            follower.skip_to(log.first)
            events = log.part(follower.index, BATCH_BYTES)
            if events:
                comes_quickly = monotonic() < last_sent + GATHER
                last_sent = monotonic()
                yield follower.read(events)
                # A model emits tokens faster than it pays to send them singly. So let some more arrive.
                if comes_quickly and follower.index == log.end:
                    await asyncio.sleep(GATHER)
                    last_sent = monotonic()
            # All events are sent, and the run has ended, or has failed and waits for an operator.
            elif run not in self._runner.table or run.header.error is not None:
                return
            elif last_heartbeat != self._heartbeats:
                last_heartbeat = self._heartbeats
                yield []
            else:
                await feed.changed()

    # ---- outcome ----

    async def _outcome(self, envelope: Envelope, handler: Message, found: Found | None) -> AsyncGenerator[list[Any]]:
        """Report where a run stands. The stream is never one of the run's callers, so no failure counts as heard."""
        if found is None:
            yield [None, None]
            return
        result = error = None
        if isinstance(found, WorkflowRun):
            await wait_for_replay(found)
            if found.is_forced or found not in self._runner.table:
                return  # It is ending just now. The handle asks again, and then finds it in the archive.
            if found.header.failure is not None:
                error = mark_final(rebuild_error(found.header.failure, self._cell.store.codec))
            elif found.header.error is not None:
                error = self._crash_error(found, handler)
        else:
            result, error = await outcome_of(self._cell, handler, found)
            # That error may be the run's own, or say that the run has expired since it was found.
            if (
                isinstance(error, UnknownRun)
                and await find_run(self._runner, handler, envelope.args[0], envelope) is None
            ):
                yield [None, None]
                return

        status = status_for_handle(found)
        if error is None:
            yield [status, result]
        else:
            yield [status]
            _fail(envelope, error)

    def _crash_error(self, run: WorkflowRun, handler: Message) -> BaseException:
        """Return the error for a failed run that has no exception, because it was stopped for crashing its process."""
        what = f"{self._cell.name}.{handler.name} is put aside (dead-lettered), because {run.header.error}"
        return mark_final(self._cell.error(CallError, handler, what, MAYBE_EXECUTED))

    # ---- result ----

    async def _result(
        self, envelope: Envelope, handler: Message, found: Found, *, answers_at_once: bool
    ) -> AsyncGenerator[list[Any]]:
        """Yield heartbeats while a run goes on, and then ``[result]``. If it has raised, fail the stream with that."""
        if not isinstance(found, WorkflowRun):
            result, error = await outcome_of(self._cell, handler, found)
        elif found not in self._runner.table:
            return  # It has ended while the archive was searched. The handle asks again, and then finds it there.
        else:
            assert envelope.reply_to is not None
            self._streams[envelope] = found
            waiter = _ResultWaiter(envelope.reply_to, found.open_feed(self._runner.actor).wake)
            # The stream waits as one of the run's callers, so that a failure counts as heard, and is not put aside.
            ask = Envelope(handler, reply_to=waiter, deadline=math.inf)
            self._runner.callers.add(found, ask)
            try:
                async for heartbeat in self._heartbeats_until_answered(found, handler, waiter, answers_at_once):
                    yield heartbeat
            finally:
                if ask in found.callers:
                    self._runner.callers.remove(found, ask)
            assert waiter.outcome is not None
            # If the result could not be stored, a later `result()` would get that error. So this one does too.
            result, error = waiter.outcome if found.unstored is None else (None, found.unstored)
        if error is None:
            yield [result]
        else:
            _fail(envelope, error)

    async def _heartbeats_until_answered(
        self, run: WorkflowRun, handler: Message, waiter: _ResultWaiter, starts_with_one: bool
    ) -> AsyncGenerator[list[Any]]:
        """Yield an empty list at each heartbeat, until `waiter`, a caller of a live run, has got an outcome."""
        cell = self._cell
        feed = run.open_feed(self._runner.actor)
        last_heartbeat = self._heartbeats
        if run.header.failure is not None:
            # The run has failed earlier, and was kept because nobody was there to hear of it. Now somebody is.
            self._runner.finisher.finish(run, None, rebuild_error(run.header.failure, cell.store.codec))
        # The handle wants a heartbeat at once, unless the run is about to end anyway. No count of heartbeats is -1.
        if starts_with_one and not (run.is_forced or self._runner.finisher.is_ending(run)):
            last_heartbeat = -1
        while waiter.outcome is None:
            if run.header.error is not None and run.header.failure is None:
                waiter.fail(0, self._crash_error(run, handler))  # The run stays for an operator.
            elif last_heartbeat != self._heartbeats:
                last_heartbeat = self._heartbeats
                yield []
            else:
                await feed.changed()


def _final_status(found: Found) -> str | None:
    """Return the status of a run whose follower has come to its end."""
    if not isinstance(found, WorkflowRun):
        return found.status
    # It was live when it was found. `ended_as` is set when it ends, but not when it stays as failed for an operator.
    return found.ended_as or ("failed" if found.header.error is not None else None)


def _fail(envelope: Envelope, error: BaseException) -> None:
    """End a stream with an error. Raising it instead could fail the actor, as the exception of a handler may."""
    assert envelope.reply_to is not None
    envelope.reply_to.fail(envelope.number, error)


class _ResultWaiter:
    """The reply target of a ``result`` stream among its run's callers. It keeps the outcome, and wakes the stream.

    Attributes:
        peer: The node of the stream's reader.
        is_handle: Tells `WaitingCallers` that this caller finds its run again after a move.
        outcome: None at first, and then ``(result, None)`` or ``(None, exception)``.
    """

    is_handle = True

    def __init__(self, stream: ReplyTarget, wake: Callable[[], None]) -> None:
        self.peer = stream.peer
        self.outcome: tuple[Any, BaseException | None] | None = None
        self._wake = wake
        self._link = stream.inner if isinstance(stream, ClientReplyTarget) else stream

    @property
    def is_up(self) -> bool:
        """Whether the connection to the stream's reader is up. A reader on this node has none that could be down."""
        return getattr(self._link, "is_up", True)

    def reply(self, number: int, value: Any = None) -> None:
        self.outcome = (value, None)
        self._wake()

    def fail(self, number: int, error: BaseException) -> None:
        self.outcome = (None, error)
        self._wake()

    item = end = reply  # Each reply target must have these, but a run's callers get no items.
