"""`QueueHandle`: the implementation of the public `Queue`, whose docstrings state the full contract."""

import asyncio
import inspect
from collections.abc import AsyncIterator, Callable, Mapping
from contextlib import suppress
from contextvars import ContextVar, Token
from types import MappingProxyType
from typing import Any

from ringcast.errors import NOT_SENT, NodeStopped, StoreError

from ....actors.keys import ActorKey
from ....actors.queues import FailedItem, Queue
from ....actors.supervision import Backoff
from ....actors.turn import running_turn
from ...durable.rows.value_format import checked_count
from ..handle import Handle, checked_seconds, key_text
from ..shared import Shared
from .ledger_owner import LedgerOwner, MemoryQueueOwner, QueueOwner
from .ledger_session import LedgerSession, ReceivedGrant, ServeState, Sessions, cancel_grant_request, session_of
from .queue_ledger import QueueItemEntry, is_isolated

AT_ONCE_MAX = 1_000_000
"""The most concurrent handlers of one `serve`. Each is a task from the start, so this many take gigabytes."""

_try_numbers: ContextVar[Mapping[str, int]] = ContextVar("try_numbers", default=MappingProxyType({}))
"""The number of the current try of the item that is being handled, by the name of its queue."""


class QueueHandle[T](Handle, Queue[T]):
    """A queue as one node uses it. It has only options; all handles of a queue share the node's session."""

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
        """Validate the options of `Node.queue`, and make a ref to the queue's owner. This sends nothing."""
        super().__init__(shared, "queue", name, of, **schema)
        for option, value in (("durable", durable), ("expose", expose)):
            if not isinstance(value, bool):
                raise ValueError(f"{option}={value!r:.100}: it takes True or False")
        if not isinstance(backoff, Backoff):
            raise ValueError(f"backoff={backoff!r:.100}: it takes Backoff(first=…, limit=…)")
        self._max_tries = checked_count("tries", tries)
        self._backoff = backoff
        self._max_waiting = None if max_waiting is None else checked_count("max_waiting", max_waiting)
        self._owner: LedgerOwner = shared.ref(QueueOwner if durable else MemoryQueueOwner, name)
        if expose:  # Clients of the cluster may put items through this handle.
            shared.exposed_queues[name] = self

    def _session(self) -> LedgerSession:
        """Return the node's session with the owner. It is looked up each time, because an unused session ends."""
        return session_of(self._shared, self._owner, self._what)

    # ---- producing -------------------------------------------------------------------------------

    async def put(self, item: T, *, delay: float = 0.0, id: ActorKey | None = None) -> None:
        """Add an item that is due after `delay` seconds, and wait until it is stored. A repeated `id` adds nothing."""
        entry = self._entry(item, delay=delay, id=id)
        await self._session().put(entry, self._max_waiting)

    def _entry(self, item: T, *, delay: float = 0.0, id: ActorKey | None = None) -> list[Any]:
        """Validate and encode the arguments of `put`, as the plain list that the owner reads."""
        entry = QueueItemEntry(
            value=self._format.pack(item),
            delay=checked_seconds("delay", delay),
            id=None if id is None else key_text(id),
            max_waiting=self._max_waiting,
        )
        return list(entry)

    def _as_message(self, method: str, /, *args: Any, **kwargs: Any) -> tuple[Callable[..., Any], tuple[Any, ...]]:
        """Turn ``context.send(queue.put, …)`` into a handler of the owner and its arguments, for the outbox."""
        if method != "put":
            raise TypeError(f"send takes the method put of {self._what}, not {method}")
        entry = self._entry(*args, **kwargs)
        return self._owner.add, (entry,)

    # ---- consuming -------------------------------------------------------------------------------

    def take(self) -> _TakeBlock[T]:
        """Return a context manager that waits for an item, and reports its result when the block ends."""
        return _TakeBlock(self)

    async def serve(self, handle: Callable[[T], object], *, at_once: int = 1) -> None:
        """Call `handle` for each item, in `at_once` concurrent tasks, until cancelled or until the node leaves."""
        if not callable(handle):
            raise TypeError(f"serve takes a function of one item, not {handle!r:.100}")
        checked_count("at_once", at_once, AT_ONCE_MAX)
        service = self._session().service
        tasks = [asyncio.create_task(self._consume(service, handle)) for _ in range(at_once)]
        for task in tasks:  # Register them, so that a leaving node can wait for them or cancel them.
            service.serve_tasks[task] = ServeState.WAITING
            task.add_done_callback(service.serve_tasks.pop)
        try:
            await asyncio.wait(tasks, return_when=asyncio.FIRST_EXCEPTION)
        finally:
            for task in tasks:
                task.cancel()
            outcomes = await asyncio.gather(*tasks, return_exceptions=True)
        # A handler's error does not end its task. An error here means that the queue itself cannot be used.
        for outcome in outcomes:
            if isinstance(outcome, Exception):
                raise outcome

    async def _consume(self, service: Sessions, handle: Callable[[T], object]) -> None:
        """Run one task of `serve`: handle one item after another, until cancelled or until the node leaves.

        Results are not awaited, so that each shares a request, and so a write, with the demand for the next item.
        """
        task = asyncio.current_task()
        assert task is not None
        while not (service.host.is_leaving or task.cancelling()):
            received, item = await self._next_item()
            service.serve_tasks[task] = ServeState.HANDLING
            # The handler gets a task of its own, because it may cancel its task, or leave it marked as being cancelled.
            call = asyncio.create_task(self._call_handler(handle, received, item))
            try:
                await call
            except BaseException as error:
                is_fatal = not isinstance(error, Exception | asyncio.CancelledError)  # such as SystemExit
                if task.cancelling() or is_fatal:
                    has_succeeded = call.done() and not call.cancelled() and call.exception() is None
                    if has_succeeded:  # The cancellation came just after the handler had returned.
                        received.acknowledge()
                    else:  # An interruption does not count as a try.
                        received.release()
                    raise
                self._fail_try(received, error)
            else:
                received.acknowledge()
            service.serve_tasks[task] = ServeState.WAITING

    async def _call_handler(self, handle: Callable[[T], object], received: ReceivedGrant, item: T) -> None:
        """Call the application's handler, which may be sync or async, with `try_number` set for its item."""
        self._set_try_number(received)
        result = handle(item)
        if inspect.isawaitable(result):
            await result

    async def _next_item(self) -> tuple[ReceivedGrant, T]:
        """Wait for an item that may run here, and return its grant and its decoded value.

        An item that cannot be decoded goes back to the owner instead of raising, so that it cannot stop the consumers.
        """
        while True:
            pending = self._session().request_grant(group=self._max_tries)
            try:
                received = await pending
            except asyncio.CancelledError:
                cancel_grant_request(pending)
                raise
            if not received.confirm_or_release():  # This node may have been declared lost since the grant.
                continue
            if is_isolated(received.grant.key) and not _start_isolated_or_postpone(received):
                continue
            [packed] = received.grant.values
            try:
                return received, self._format.unpack_item(packed)
            except StoreError as error:
                if self._format.is_newer(packed):
                    self._postpone_for_newer_code(received, error)
                else:
                    self._fail_try(received, error)

    def _postpone_for_newer_code(self, received: ReceivedGrant, error: StoreError) -> None:
        """Return an item of a newer schema, so that old nodes do not use up its tries during a rolling upgrade."""
        received.postpone(str(error))
        self._shared.host.log.warning("a queue's item waits for newer code", queue=self.name, error=str(error))

    def _fail_try(self, received: ReceivedGrant, error: BaseException) -> None:
        """Log a failed try and report it to the owner, which retries the item or finally dead-letters it."""
        log = self._shared.host.log
        tries = received.grant.tries + 1
        if tries < self._max_tries:
            log.warning("a queue's item failed, and is tried again", queue=self.name, tries=tries, error=repr(error))
        else:
            log.error("a queue's item failed, and is put aside", queue=self.name, tries=tries, exc_info=error)
        received.fail(error, self._backoff)

    @property
    def try_number(self) -> int:
        """The current attempt, starting at 1, inside a `take` block or a `serve` handler. Elsewhere it is 0."""
        return _try_numbers.get().get(self.name, 0)

    def _set_try_number(self, received: ReceivedGrant) -> Token[Mapping[str, int]]:
        """Set `try_number` for the code that handles an item, and return the token that resets it."""
        try_numbers = dict(_try_numbers.get())  # an enclosing block may be handling an item of another queue
        try_numbers[self.name] = received.grant.tries + 1
        return _try_numbers.set(try_numbers)

    # ---- inspecting and managing -----------------------------------------------------------------

    async def waiting(self) -> int:
        """Ask the owner for the number of items that are neither held nor dead-lettered, including delayed ones."""
        return int(await self._session().command("waiting", None))

    async def failed(self) -> AsyncIterator[FailedItem[T]]:
        """Iterate over the dead-lettered items, which are fetched from the owner a page at a time."""
        next_page = ""
        while next_page is not None:
            page, next_page = await self._session().command("failed", next_page)
            for id, tries, value, error in page:
                item = self._format.salvage(value)  # its raw fields or bytes, if it cannot be decoded
                yield FailedItem(id, item, error, tries)

    async def retry(self, failed: FailedItem[T] | str) -> bool:
        """Requeue a dead-lettered item with all its tries. Return whether it existed."""
        return bool(await self._session().command("retry", failed_item_id(failed)))

    async def drop(self, failed: FailedItem[T] | str) -> bool:
        """Delete a dead-lettered item. Return whether it existed."""
        return bool(await self._session().command("drop", failed_item_id(failed)))

    async def cancel(self, id: ActorKey) -> bool:
        """Delete the waiting item that was put with this `id`. Return whether there was one."""
        return bool(await self._session().operate("cancel", key_text(id)))

    async def clear(self) -> int:
        """Delete the waiting items, and return their number. Held and dead-lettered items stay."""
        return await self._clear("waiting")

    async def delete(self) -> None:
        """Delete all deduplication ids and items, and then tell the owner that it may remove the queue's row."""
        for kind in ("ids", "unfinished", "failed"):
            await self._clear(kind)
        await self._session().operate("deleted")

    async def _clear(self, kind: str) -> int:
        """Have the owner delete all records of a kind, such as ``waiting``, and return the number of deleted items.

        Each call to the owner deletes one page, which limits the size of its write.
        """
        total, next_page = await self._session().operate("clear", kind, None)
        while next_page is not None:
            count, next_page = await self._session().operate("clear", kind, next_page)
            total += count
        return int(total)


def _start_isolated_or_postpone(received: ReceivedGrant) -> bool:
    """Make an item the one isolated item that runs on this node. If another is running, postpone it and return False.

    Each owner sees only its own queue. Without this check, a healthy item could use up its tries in the crashes that
    an item of another queue causes.
    """
    service = received.session.service
    if service.last_isolated is not None and service.last_isolated.is_held:
        received.postpone("another item that was lost before is running on its node")
        return False
    service.last_isolated = received
    return True


def failed_item_id(failed: FailedItem[Any] | str) -> str:
    """Return the id of a failed item, which the application may give as the item or as the id. Reject anything else."""
    id = failed.id if isinstance(failed, FailedItem) else failed
    if not isinstance(id, str) or not id.isprintable():
        raise TypeError(f"expected what failed() yields, or its id; not {failed!r:.100}")
    return id


class _TakeBlock[T]:
    """The context manager of `Queue.take`, which holds one item for the duration of its block."""

    def __init__(self, queue: QueueHandle[T]) -> None:
        self._queue = queue
        self._is_entered = False

    async def __aenter__(self) -> T:
        """Wait for an item and return it. A graceful shutdown of the node then waits for the block to end."""
        if self._is_entered:
            raise RuntimeError("the result of queue.take() can be entered only once: call take() once for each item")
        self._is_entered = True
        queue = self._queue
        is_in_actor = running_turn() is not None
        received, item = await queue._next_item()
        host = received.session.host
        if not is_in_actor:  # A leaving node waits for its actors' turns anyway, but other blocks must register.
            if host.is_leaving:  # The node may already have finished waiting for blocks.
                received.release()
                why = f"{queue._what}: node {host.node_id} is leaving its cluster; take the item on another node"
                raise NodeStopped(why, certainty=NOT_SENT, node=host.node_id)
            received.session.service.take_blocks.add(received)
        self._try_number_token = queue._set_try_number(received)
        self._received = received
        return item

    async def __aexit__(self, kind: object, error: BaseException | None, traceback: object) -> None:
        """Report to the owner how the block has ended, and let a shutdown that waits for it continue."""
        received = self._received
        service = received.session.service
        with suppress(ValueError):  # raised if the garbage collector closes the coroutine, in another context
            _try_numbers.reset(self._try_number_token)
        service.take_blocks.discard(received)
        service.take_block_ended()  # The shutdown wakes only at the next await, when the result below is pending.
        if error is None:
            await received.acknowledge()
        elif isinstance(error, Exception):
            await received.fail(error, self._queue._backoff)
        else:  # A cancellation or an exit does not count as a try.
            received.release()
