"""`EventFeed`: takes the items that the steps of one run emit, and wakes its followers. `event_log` has the rules."""

import asyncio
import weakref
from typing import TYPE_CHECKING, Protocol

from ringcast._timing.delays import delays
from ringcast.errors import CodecError, StoreError

from .archive import stored_events
from .event_log import OVERHEAD, EmittedEvent, EventLog

if TYPE_CHECKING:
    from ...access.node_store import NodeStore
    from ..actor_host import ActorHost
    from .records import RunExtras, RunHeader, RunMetadata

STEPS_IN_A_RUN = 8
"""One try of a step may emit ``max_state_bytes``, and one round of a run this many times as much."""


class EmittingRun(Protocol):
    """The run of a feed, as of its last write."""

    id: str
    header: RunHeader
    metadata: RunMetadata
    extras: RunExtras


def encode_item(store: NodeStore, item: object, bytes_of_try: int, bytes_of_run: int) -> bytes:
    """Encode an item that follows so many emitted bytes. Raise a `CodecError` whose text completes "it emits …"."""
    try:
        encoded = store.codec.pack([item])
    except CodecError:
        raise CodecError(f"an item that cannot be stored: {store.codec.explain(item, 'item')}") from None
    size = len(encoded) + OVERHEAD
    most = store.max_state_bytes
    if bytes_of_try + size > most or bytes_of_run + size > STEPS_IN_A_RUN * most:
        limit = (
            f"one attempt may emit NodeConfig(max_state_bytes={most}) bytes, and a run {STEPS_IN_A_RUN} times as much"
        )
        raise CodecError(f"too much: {limit}, with {OVERHEAD} bytes more for each item. Emit less")
    return encoded


class EventFeed:
    """The emitted events of one run in one activation. All followers read the same log, so a slow one costs no memory.

    Attributes:
        log: The events. If the run has stored any, it is None until those have been read.
    """

    def __init__(self, actor: ActorHost, run: EmittingRun) -> None:
        """Use `WorkflowRun.open_feed`."""
        self.log = None if run.metadata.events else EventLog()
        self._actor = actor
        self._run: EmittingRun = weakref.proxy(run)
        """The run holds its feed, and whoever uses the feed holds the run."""
        self._waiters: dict[asyncio.Future[None], None] = {}
        self._loading = asyncio.Lock()

    async def loaded(self) -> EventLog:
        """Return the log, after reading the stored events if that is still to do. Raise `StoreError` if that fails."""
        async with self._loading:
            if self.log is None:
                events: list[EmittedEvent] = []
                first = 0
                async for index, page in stored_events(self._actor.store, self._actor.row_name, self._run.id):
                    if index != first + len(events):  # The pages before this one were dropped, and are being deleted.
                        first = index
                        events = []
                    events += page
                self.log = EventLog(events, first, self._run.extras.round_first_event)
            return self.log

    async def begin_try(self, step: str) -> None:
        """Prepare for a try of a step. If an earlier try has emitted items, tell followers to discard those.

        That needs the stored events, so this waits for as long as the store is unavailable.
        """
        pauses = delays(0.05, 2.0)
        while self.log is None:
            try:
                await self.loaded()
            except StoreError:
                await asyncio.sleep(next(pauses))
        if step in self.log.shown:
            self.add(step, None)

    def emit(self, step: str, item: object) -> None:
        """Encode an item and add it to the log. Raise `CodecError` if it cannot be stored, or exceeds a limit."""
        log = self.log
        assert log is not None, "the log is loaded before a try begins"
        try:
            # `shown` has the bytes that each step has emitted in its present try, and `size` those of the run's round.
            encoded = encode_item(self._actor.store, item, log.shown.get(step, 0), log.size)
        except CodecError as what:
            raise self._refusal(step, str(what)) from None
        self.add(step, encoded)

    def _refusal(self, step: str, what: str) -> CodecError:
        """Return the error which says that a step emits `what`, and must not."""
        return CodecError(f"{self._actor.name}.{self._run.header.method}: its step {step!r} emits {what}")

    def add(self, step: str, encoded: bytes | None) -> None:
        """Append an encoded item to the log, or with None a restart of the step, and wake the followers."""
        assert self.log is not None, "the log is loaded before a try begins"
        saved_events = self._run.metadata.events
        self.log.add(EmittedEvent(step, encoded, self._actor.epoch, saved_events))
        if self._waiters:
            self.wake()

    def wake(self) -> None:
        """Wake all tasks that wait in `changed`: there is a new event, the run has changed, or a heartbeat is due."""
        waiters = self._waiters
        self._waiters = {}
        for waiter in waiters:
            if not waiter.done():
                waiter.set_result(None)

    async def changed(self) -> None:
        """Wait for the next call of `wake`."""
        waiter: asyncio.Future[None] = self._actor.loop.create_future()
        self._waiters[waiter] = None
        try:
            await waiter
        finally:
            self._waiters.pop(waiter, None)
