"""`QueueHandle`: the implementation of `Queue`."""

from __future__ import annotations

import asyncio
import inspect
from collections.abc import AsyncIterator, Callable
from typing import TYPE_CHECKING, Any, Generic, TypeVar

from ringcast.errors import StoreError

from ....actors.queues import FailedItem, Queue
from ....actors.supervision import Backoff
from ..value_format import Handle, checked_count, checked_seconds, key_text
from .ledger_owner import LedgerOwner, MemoryQueueOwner, QueueOwner
from .ledger_session import Session, Sessions, Taking, session_of, withdraw

if TYPE_CHECKING:
    from ....actors.keys import ActorKey
    from ..shared import Shared

T = TypeVar("T")


class QueueHandle(Handle, Queue[T]):
    """A queue as one node uses it."""

    def __init__(
        self,
        shared: Shared,
        name: str,
        of: Any,
        *,
        durable: bool = True,
        tries: int = 5,
        backoff: Backoff = Backoff(),  # noqa: B008 (immutable)
        max_waiting: int | None = None,
        **schema: Any,
    ) -> None:
        """See `Node.queue`."""
        super().__init__(shared, "queue", name, of, **schema)
        if not isinstance(durable, bool):
            raise ValueError(f"durable={durable!r:.100}: it takes True or False")
        if not isinstance(backoff, Backoff):
            raise ValueError(f"backoff={backoff!r:.100}: it takes Backoff(first=…, limit=…)")
        self._tries, self._backoff = checked_count("tries", tries), backoff
        self._max_waiting = None if max_waiting is None else checked_count("max_waiting", max_waiting)
        self._owner: LedgerOwner = shared.ref(QueueOwner if durable else MemoryQueueOwner, name)

    def _session(self) -> Session:
        return session_of(self._shared, self._owner, self._what)

    async def put(self, item: T, *, delay: float = 0.0, id: ActorKey | None = None) -> None:
        """See `Queue`."""
        value, seconds = self._format.pack(item), checked_seconds("delay", delay)
        await self._session().put([value, seconds, None if id is None else key_text(id), self._max_waiting])

    def take(self) -> _Block[T]:
        """See `Queue`."""
        return _Block(self)

    async def _next(self) -> tuple[Taking, T]:
        """Wait for an item. One that does not load counts as a failed try, so it cannot stop the takers."""
        while True:
            taker = self._session().want(self._tries)
            try:
                taking = await taker
            except asyncio.CancelledError:
                withdraw(taker)
                raise
            if not taking.begin():
                continue
            try:
                return taking, self._format.unpack(taking.grant.values[0])[1]
            except StoreError as error:
                self._log_failure(taking, error)
                taking.fail(error, self._backoff)

    def _log_failure(self, taking: Taking, error: BaseException) -> None:
        log, tries = self._shared.host.log, taking.grant.tries + 1
        if tries < self._tries:
            log.warning("a queue's item failed, and is tried again", queue=self.name, tries=tries, error=repr(error))
        else:
            log.error("a queue's item failed, and is put aside", queue=self.name, tries=tries, exc_info=error)

    async def serve(self, handle: Callable[[T], object], *, at_once: int = 1) -> None:
        """See `Queue`."""
        if not callable(handle):
            raise TypeError(f"serve takes a function of one item, not {handle!r:.100}")
        checked_count("at_once", at_once)
        service = self._session().service
        tasks = [asyncio.create_task(self._serve(service, handle)) for _ in range(at_once)]
        for task in tasks:
            service.serving[task] = False
            task.add_done_callback(service.serving.pop)
        try:
            await asyncio.wait(tasks, return_when=asyncio.FIRST_EXCEPTION)
        finally:
            for task in tasks:
                task.cancel()
            outcomes = await asyncio.gather(*tasks, return_exceptions=True)
        for outcome in outcomes:
            if isinstance(outcome, Exception):
                raise outcome

    async def _serve(self, service: Sessions, handle: Callable[[T], object]) -> None:
        """Handle one item at a time. Its result and the wish for the next share a request, and so a write."""
        task = asyncio.current_task()
        assert task is not None
        while not (service.host.is_leaving or task.cancelling()):
            taking, item = await self._next()
            service.serving[task] = True
            try:
                if inspect.isawaitable(result := handle(item)):
                    await result
            except BaseException as error:
                if task.cancelling() or not isinstance(error, Exception | asyncio.CancelledError):
                    taking.release()
                    raise
                self._log_failure(taking, error)
                taking.fail(error, self._backoff)
            else:
                taking.finish()
            service.serving[task] = False

    async def waiting(self) -> int:
        """See `Queue`."""
        return int(await self._session().command("waiting", None))

    async def failed(self) -> AsyncIterator[FailedItem[T]]:
        """See `Queue`."""
        after = ""
        while after is not None:
            page, after = await self._session().command("failed", after)
            for id, tries, value, error in page:
                yield FailedItem(id, self._format.salvage(value), error, tries)

    async def retry(self, failed: FailedItem[T] | str) -> bool:
        """See `Queue`."""
        return bool(await self._session().command("retry", _id_of(failed)))

    async def drop(self, failed: FailedItem[T] | str) -> bool:
        """See `Queue`."""
        return bool(await self._session().command("drop", _id_of(failed)))


def _id_of(failed: FailedItem[Any] | str) -> str:
    id = failed.id if isinstance(failed, FailedItem) else failed
    if not isinstance(id, str) or not id.isprintable():
        raise TypeError(f"retry and drop take what failed() yields, or its id; not {failed!r:.100}")
    return id


class _Block(Generic[T]):
    """The context manager of `Queue.take`."""

    def __init__(self, queue: QueueHandle[T]) -> None:
        self._queue = queue
        self._is_entered = False

    async def __aenter__(self) -> T:
        if self._is_entered:
            raise RuntimeError("call take() once for each item")
        self._is_entered = True
        self._taking, item = await self._queue._next()
        return item

    async def __aexit__(self, kind: object, error: BaseException | None, traceback: object) -> None:
        if error is None:
            await self._taking.finish()
        elif isinstance(error, Exception):
            await self._taking.fail(error, self._queue._backoff)
        else:
            self._taking.release()
