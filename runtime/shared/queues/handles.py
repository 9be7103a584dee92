"""`QueueHandle`: the implementation of `Queue`."""

from __future__ import annotations

import asyncio
import inspect
from collections.abc import AsyncIterator, Callable, Mapping
from contextlib import suppress
from contextvars import ContextVar, Token
from types import MappingProxyType
from typing import TYPE_CHECKING, Any, Generic, TypeVar

from ringcast.errors import NOT_SENT, NodeStopped, StoreError

from ....actors.queues import FailedItem, Queue
from ....actors.supervision import Backoff
from ....actors.turn import running_turn
from ...durable.rows.value_format import checked_count
from ..handle import Handle, checked_seconds, key_text
from .ledger_owner import LedgerOwner, MemoryQueueOwner, QueueOwner
from .ledger_session import LedgerSession, Sessions, Taking, session_of, withdraw
from .queue_ledger import is_isolated

if TYPE_CHECKING:
    from ....actors.keys import ActorKey
    from ..shared import Shared

T = TypeVar("T")

AT_ONCE_MAX = 1_000_000
"""The most handlers of one `serve`. Each is a task from the start, so this many take gigabytes."""

_try_numbers: ContextVar[Mapping[str, int]] = ContextVar("try_numbers", default=MappingProxyType({}))
"""The try of the item that is being handled, by the name of its queue."""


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
        expose: bool = False,
        **schema: Any,
    ) -> None:
        """See `Node.queue`."""
        super().__init__(shared, "queue", name, of, **schema)
        for option, value in (("durable", durable), ("expose", expose)):
            if not isinstance(value, bool):
                raise ValueError(f"{option}={value!r:.100}: it takes True or False")
        if not isinstance(backoff, Backoff):
            raise ValueError(f"backoff={backoff!r:.100}: it takes Backoff(first=…, limit=…)")
        self._tries = checked_count("tries", tries)
        self._backoff = backoff
        self._max_waiting = None if max_waiting is None else checked_count("max_waiting", max_waiting)
        self._owner: LedgerOwner = shared.ref(QueueOwner if durable else MemoryQueueOwner, name)
        if expose:
            shared.exposed_queues[name] = self

    def _session(self) -> LedgerSession:
        return session_of(self._shared, self._owner, self._what)

    async def put(self, item: T, *, delay: float = 0.0, id: ActorKey | None = None) -> None:
        """See `Queue`."""
        entry = self._entry(item, delay=delay, id=id)
        await self._session().put(entry, self._max_waiting)

    def _entry(self, item: T, *, delay: float = 0.0, id: ActorKey | None = None) -> list[Any]:
        value = self._format.pack(item)
        seconds = checked_seconds("delay", delay)
        return [value, seconds, None if id is None else key_text(id), self._max_waiting]

    def _as_message(self, method: str, /, *args: Any, **kwargs: Any) -> tuple[Callable[..., Any], tuple[Any, ...]]:
        """Return the owner's message and its arguments that do what `put` does; for `Context.send`."""
        if method != "put":
            raise TypeError(f"send takes the method put of {self._what}, not {method}")
        return self._owner.add, (self._entry(*args, **kwargs),)

    def take(self) -> _Block[T]:
        """See `Queue`."""
        return _Block(self)

    async def _next(self) -> tuple[Taking, T]:
        """Wait for an item. One that does not load goes back, so it cannot stop the takers."""
        while True:
            taker = self._session().want(self._tries)
            try:
                taking = await taker
            except asyncio.CancelledError:
                withdraw(taker)
                raise
            if not (taking.begin() and _may_run(taking)):
                continue
            [packed] = taking.grant.values
            try:
                return taking, self._format.unpack_item(packed)
            except StoreError as error:
                if self._format.is_newer(packed):
                    self._postpone(taking, error)
                else:
                    self._log_failure(taking, error)
                    taking.fail(error, self._backoff)

    def _postpone(self, taking: Taking, error: StoreError) -> None:
        taking.postpone(str(error))
        self._shared.host.log.warning("a queue's item waits for newer code", queue=self.name, error=str(error))

    @property
    def try_number(self) -> int:
        """See `Queue`."""
        return _try_numbers.get().get(self.name, 0)

    def _note_try(self, taking: Taking) -> Token[Mapping[str, int]]:
        return _try_numbers.set({**_try_numbers.get(), self.name: taking.grant.tries + 1})

    def _log_failure(self, taking: Taking, error: BaseException) -> None:
        log = self._shared.host.log
        tries = taking.grant.tries + 1
        if tries < self._tries:
            log.warning("a queue's item failed, and is tried again", queue=self.name, tries=tries, error=repr(error))
        else:
            log.error("a queue's item failed, and is put aside", queue=self.name, tries=tries, exc_info=error)

    async def serve(self, handle: Callable[[T], object], *, at_once: int = 1) -> None:
        """See `Queue`."""
        if not callable(handle):
            raise TypeError(f"serve takes a function of one item, not {handle!r:.100}")
        checked_count("at_once", at_once, AT_ONCE_MAX)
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
            # In a task of its own, because a handler can cancel its task, or leave it marked as being cancelled.
            call = asyncio.create_task(self._handle(handle, taking, item))
            try:
                await call
            except BaseException as error:
                if task.cancelling() or not isinstance(error, Exception | asyncio.CancelledError):
                    if call.done() and not call.cancelled() and call.exception() is None:
                        taking.finish()  # the cancellation came just after the handler had returned
                    else:
                        taking.release()
                    raise
                self._log_failure(taking, error)
                taking.fail(error, self._backoff)
            else:
                taking.finish()
            service.serving[task] = False

    async def _handle(self, handle: Callable[[T], object], taking: Taking, item: T) -> None:
        self._note_try(taking)
        if inspect.isawaitable(result := handle(item)):
            await result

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
        return bool(await self._session().command("retry", id_of(failed)))

    async def drop(self, failed: FailedItem[T] | str) -> bool:
        """See `Queue`."""
        return bool(await self._session().command("drop", id_of(failed)))

    async def cancel(self, id: ActorKey) -> bool:
        """See `Queue`."""
        return bool(await self._session().operate("cancel", key_text(id)))

    async def clear(self) -> int:
        """See `Queue`."""
        return await self._clear("waiting")

    async def delete(self) -> None:
        """See `Queue`."""
        for what in ("ids", "unfinished", "failed"):
            await self._clear(what)
        await self._session().operate("deleted")

    async def _clear(self, what: str) -> int:
        total, start = await self._session().operate("clear", what, None)
        while start is not None:
            count, start = await self._session().operate("clear", what, start)
            total += count
        return int(total)


def _may_run(taking: Taking) -> bool:
    """Postpone an isolated item while one of another queue runs here. Each owner sees only its own queue."""
    service = taking.session.service
    if is_isolated(taking.grant.key):
        if service.isolated is not None and service.isolated.is_held:
            taking.postpone("another item that was lost before is running on its node")
            return False
        service.isolated = taking
    return True


def id_of(failed: FailedItem[Any] | str) -> str:
    """Return the id of a failed item, which may be given as that id."""
    id = failed.id if isinstance(failed, FailedItem) else failed
    if not isinstance(id, str) or not id.isprintable():
        raise TypeError(f"expected what failed() yields, or its id; not {failed!r:.100}")
    return id


class _Block(Generic[T]):
    """The context manager of `Queue.take`."""

    def __init__(self, queue: QueueHandle[T]) -> None:
        self._queue = queue
        self._is_entered = False

    async def __aenter__(self) -> T:
        if self._is_entered:
            raise RuntimeError("the result of queue.take() can be entered only once: call take() once for each item")
        self._is_entered = True
        queue = self._queue
        is_in_turn = running_turn() is not None
        taking, item = await queue._next()
        host = taking.session.host
        if not is_in_turn:
            if host.is_leaving:
                taking.release()
                why = f"{queue._what}: node {host.node_id} is leaving its cluster; take the item on another node"
                raise NodeStopped(why, certainty=NOT_SENT, node=host.node_id)
            taking.session.service.blocks.add(taking)
        self._try = queue._note_try(taking)
        self._taking = taking
        return item

    async def __aexit__(self, kind: object, error: BaseException | None, traceback: object) -> None:
        taking = self._taking
        service = self._taking.session.service
        with suppress(ValueError):  # the garbage collector closes a coroutine in another context
            _try_numbers.reset(self._try)
        service.blocks.discard(taking)
        service.block_ended()
        if error is None:
            await taking.finish()
        elif isinstance(error, Exception):
            await taking.fail(error, self._queue._backoff)
        else:
            taking.release()
