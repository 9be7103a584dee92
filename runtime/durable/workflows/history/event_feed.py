"""`EventFeed`: takes what the steps of one run emit, and wakes its followers. `events` has the rules."""

from __future__ import annotations

import asyncio
from typing import TYPE_CHECKING, Protocol

from ringcast.delays import delays
from ringcast.errors import CodecError, StoreError

from .archive import stored_events
from .event_log import OVERHEAD, EmittedEvent, EventLog

if TYPE_CHECKING:
    from ..actor_host import ActorHost
    from .records import RunHeader, RunMetadata

STEPS_IN_A_RUN = 8
"""A run may emit as much as this many steps. One try of a step may emit ``max_state_bytes``."""


class EmittingRun(Protocol):
    """The run of a feed, as of its last write."""

    id: str
    header: RunHeader
    metadata: RunMetadata


class EventFeed:
    """The events of one run in one activation. Followers read the same log, so one that is slow costs no memory.

    Attributes:
        log: None until the stored events are read.
    """

    def __init__(self, actor: ActorHost, run: EmittingRun) -> None:
        """Use `WorkflowRun.open_feed`."""
        self.log = None if run.metadata.events else EventLog()
        self._actor, self._run = actor, run
        self._waiters: dict[asyncio.Future[None], None] = {}
        self._loading = asyncio.Lock()

    async def loaded(self) -> EventLog:
        """Return the log, or raise `StoreError`."""
        async with self._loading:
            if self.log is None:
                pages = [page async for page in stored_events(self._actor.store, self._actor.row_name, self._run.id)]
                self.log = EventLog(event for page in pages for event in page)
            return self.log

    async def begin_try(self, step: str) -> None:
        """Have followers drop what a step has emitted so far. This waits for the store, if that is away."""
        pauses = delays(0.05, 2.0)
        while self.log is None:
            try:
                await self.loaded()
            except StoreError:
                await asyncio.sleep(next(pauses))
        if step in self.log.shown:
            self.add(step, None)

    def emit(self, step: str, item: object) -> None:
        """See `Context.emit`."""
        store, log = self._actor.store, self.log
        assert log is not None, "a try begins with the log"
        try:
            packed, most = store.codec.pack([item]), store.max_state_bytes
        except CodecError:
            raise self._refusal(step, f"an item that cannot be stored: {store.codec.explain(item, 'item')}") from None
        size = len(packed) + OVERHEAD
        if log.shown.get(step, 0) + size > most or log.size + size > STEPS_IN_A_RUN * most:
            limit = f"a try may emit NodeConfig(max_state_bytes={most}), and a run {STEPS_IN_A_RUN} times as much"
            raise self._refusal(step, f"too much: {limit}, with {OVERHEAD} bytes more for each item. Emit less")
        self.add(step, packed)

    def _refusal(self, step: str, what: str) -> CodecError:
        return CodecError(f"{self._actor.name}.{self._run.header.method}: its step {step!r} emits {what}")

    def add(self, step: str, packed: bytes | None) -> None:
        """Append an encoded item, or with None a restart."""
        assert self.log is not None, "a try begins with the log"
        self.log.add(EmittedEvent(step, packed, self._actor.epoch, self._run.metadata.events))
        if self._waiters:
            self.wake()

    def wake(self) -> None:
        """Have the followers look again."""
        waiters, self._waiters = self._waiters, {}
        for waiter in waiters:
            if not waiter.done():
                waiter.set_result(None)

    async def changed(self) -> None:
        """Wait for the next `wake`."""
        self._waiters[waiter := self._actor.loop.create_future()] = None
        try:
            await waiter
        finally:
            self._waiters.pop(waiter, None)
