"""`RunStreams`: serves the verbs of a `RunHandle` that are streams, ``result`` and ``follow``.

They hold no turn, and no actor that is to move: each is cut off as soon as its run calls no step there, and its handle
asks again. ``result`` gives ``[]`` while the run goes on, and then ``[result]`` or its exception. ``follow`` gives
lists of events, and None at the run's end.
"""

from __future__ import annotations

import asyncio
import math
from collections.abc import AsyncGenerator, Iterable
from contextvars import Context
from typing import TYPE_CHECKING, Any

from ringcast.clock import monotonic
from ringcast.errors import MAYBE_EXECUTED, CallError, WrongArguments

from .....actors.messages import Message
from .....actors.run_handle import HEARTBEAT
from .....actors.run_verbs import split_verb
from ....activation.envelope import ClientSink, Envelope, Sink
from ....activation.streams import serve_stream
from ...turn.stored_errors import mark_final, raised_again
from ..history.archive import ArchivedRun, stored_events
from ..history.event_log import Follower, FollowerEvent
from ..history.keys import FOR_HTTP_USER
from ..lifecycle.run import WorkflowRun
from .lookup import Found, find_run, outcome_of, unknown_run
from .requests import steps_of

if TYPE_CHECKING:
    from ..lifecycle.runner import WorkflowRunner

BATCH_BYTES = 16 << 10
"""About the most bytes in one item of a follower's stream."""

BATCH_EVENTS = 256

GATHER = 0.002
"""Seconds for which events that come faster than this are gathered, so that they travel together."""


class RunStreams:
    """The streams of the handles of one activation's runs."""

    def __init__(self, runner: WorkflowRunner) -> None:
        """Start with none."""
        self._runner, self._cell = runner, runner.cell
        self._watched: dict[Envelope, WorkflowRun | None] = {}
        self._timer: asyncio.TimerHandle | None = None
        self._beats = 0

    async def serve(self, envelope: Envelope) -> None:
        """Run the side turn of a stream."""
        self._watched[envelope] = None
        self._timer = self._timer or self._cell.host.loop.call_later(HEARTBEAT, self._beat, context=Context())
        try:
            await serve_stream(self._cell, envelope, self._items(envelope))
        finally:
            del self._watched[envelope]
            self._stop_if_unwatched()

    def _stop_if_unwatched(self) -> None:
        if not self._watched and self._timer is not None:
            self._timer.cancel()
            self._timer = None

    def _beat(self) -> None:
        self._beats += 1
        self._timer = self._cell.host.loop.call_later(HEARTBEAT, self._beat, context=Context())
        for run in self._watched.values():
            if run is not None and run.feed is not None:
                run.feed.wake()

    def release(self) -> None:
        """Cut off the streams whose runs are calling no step, because the activation ends."""
        side = self._cell.side
        for envelope, run in list(self._watched.items()) if side is not None else ():
            steps = (
                () if run is None or run.execution is None or self._runner.is_closed else run.execution.steps.values()
            )
            assert side is not None
            assert envelope.sink is not None
            turn = side.turn_of(envelope.sink, envelope.number)
            if turn is not None and not any(step.is_outside and step.calling for step in steps):
                side.cancel(turn)

    async def _items(self, envelope: Envelope) -> AsyncGenerator[Any, None]:
        cell, sink, (name, verb) = self._cell, envelope.sink, split_verb(envelope.message.name)
        handler, (id, after, *_) = cell.kind.actor.messages[name], (*envelope.args, None, None)
        assert sink is not None
        if (found := await find_run(self._runner, handler, id, envelope)) is None:
            sink.fail(envelope.number, unknown_run(cell, handler, id))
        elif verb == "result":
            async for answer in self._result(envelope, handler, found):
                yield answer
        else:
            try:
                follower = Follower(getattr(found, "id", ""), after)
            except ValueError as error:
                run = str(id).removeprefix(FOR_HTTP_USER)
                what = f"{cell.name}.{name}, run {run!r:.100}: follow(after={after!r:.100}): {error}"
                sink.fail(envelope.number, cell.error(WrongArguments, handler, what))
                return
            async for given in self._events(envelope, found, follower):
                for start in range(0, len(given) or 1, BATCH_EVENTS):
                    yield self._decoded(given[start : start + BATCH_EVENTS])
            yield None

    def _decoded(self, given: Iterable[FollowerEvent]) -> list[list[Any]]:
        unpack = self._cell.store.codec.unpack_stored
        return [[at, step, item is None, item and unpack(item, value_at=0)[0]] for at, step, item in given]

    async def _events(
        self, envelope: Envelope, found: Found, follower: Follower
    ) -> AsyncGenerator[list[FollowerEvent], None]:
        cell = self._cell
        if isinstance(found, WorkflowRun):
            self._watched[envelope], feed, beats = (
                found,
                found.open_feed(self._runner.actor),
                -1,
            )  # the first item comes at once
            log, sent = feed.log or await feed.loaded(), -math.inf
            while True:
                if events := log.part(follower.index, BATCH_BYTES):
                    is_hasty, sent = monotonic() < sent + GATHER, monotonic()
                    yield follower.read(events)
                    if is_hasty and follower.index == len(log.events):
                        await asyncio.sleep(GATHER)
                        sent = monotonic()
                elif found not in self._runner.table or found.header.error is not None:
                    break
                elif beats != (beats := self._beats):
                    yield []
                else:
                    await feed.changed()
        elif isinstance(found, ArchivedRun) and found.metadata.events:
            async for page in stored_events(cell.store, cell.row.name, found.id):
                yield follower.read(page)
        if follower.may_be_owed:
            yield follower.finish(step["name"] for step in await steps_of(self._runner, found))

    async def _result(self, envelope: Envelope, handler: Message, found: Found) -> AsyncGenerator[list[Any], None]:
        runner, cell, sink = self._runner, self._cell, envelope.sink
        assert sink is not None
        if isinstance(found, WorkflowRun) and found not in runner.table:  # it has ended while others were looked for
            return
        if isinstance(found, WorkflowRun):
            self._watched[envelope], feed, beats = found, found.open_feed(self._runner.actor), self._beats
            waiter = _Waiter(sink, feed.wake)
            runner.callers.add(found, asker := Envelope(handler, sink=waiter, deadline=math.inf))
            try:
                if found.header.failure is not None:  # now a caller sees it
                    runner.finisher.finish(found, None, raised_again(found.header.failure, cell.store.codec))
                while waiter.outcome is None:
                    if found.header.error is not None and found.header.failure is None:
                        what = f"{cell.name}.{handler.name} is put aside, because {found.header.error}"
                        waiter.fail(0, mark_final(cell.error(CallError, handler, what, MAYBE_EXECUTED)))
                    elif beats != (beats := self._beats):
                        yield []
                    else:
                        await feed.changed()
            finally:
                if asker in found.callers:
                    runner.callers.remove(found, asker)
            value, error = waiter.outcome if found.unstored is None else (None, found.unstored)
        else:
            value, error = await outcome_of(cell, handler, found)
        if error is None:
            yield [value]
        else:
            sink.fail(envelope.number, error)  # raised here, it could fail the actor once more


class _Waiter:
    """The sink of the ask as which a ``result`` waits for its run."""

    def __init__(self, stream: Sink, wake: Any) -> None:
        self.peer, self._wake = stream.peer, wake
        self._link = stream.inner if isinstance(stream, ClientSink) else stream
        self.outcome: tuple[Any, BaseException | None] | None = None

    @property
    def is_up(self) -> bool:
        return getattr(self._link, "is_up", True)

    def reply(self, number: int, value: Any = None) -> None:
        self.outcome = value, None
        self._wake()

    def fail(self, number: int, error: BaseException) -> None:
        self.outcome = None, error
        self._wake()

    item = end = reply
