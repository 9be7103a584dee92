"""Kept topics: messages in `LOGS` logs in the store; see `log_ledger`."""

from __future__ import annotations

import asyncio
import re
import zlib
from collections import deque
from collections.abc import AsyncIterator, Callable
from typing import TYPE_CHECKING, Any, Self, TypeVar

from ringcast.errors import ConfigError, NodeStopped

from ....actors.queues import FailedItem
from ....actors.shared import checked_name
from ....actors.supervision import Backoff
from ....actors.topics import Cursor, Inbox, Topic, WhenFull
from ...durable.rows.value_format import ValueFormat
from ...flow.wakeup import Signal
from ..handle import key_text
from ..topics.kept_names import KeptNames
from .handles import id_of
from .ledger import Lane
from .ledger_owner import LogOwner
from .ledger_session import LedgerSession, Taking, session_of, withdraw

if TYPE_CHECKING:
    from ..shared import Shared

T = TypeVar("T")

LOGS = 16
"""The logs of a topic. A key chooses one; messages without a key go to the first. Stored data depends on it."""


class KeptTopic(Topic[T]):
    """A topic whose messages are stored."""

    def __init__(self, shared: Shared, name: str, of: Any, keep: float, **schema: Any) -> None:
        """See `Node.topic`."""
        super().__init__(name, of, keep)
        self._shared = shared
        self.format = ValueFormat(shared, f"topic {name!r}", of, **schema)
        self._owners: dict[int, LogOwner] = {}

    def _owner(self, log: int) -> LogOwner:
        if log not in self._owners:
            self._owners[log] = self._shared.ref(LogOwner, (self.name, log))
        return self._owners[log]

    def _session(self, log: int) -> LedgerSession:
        return session_of(self._shared, self._owner(log), self.format.what)

    def _names(self) -> KeptNames:
        self._shared.require_member(self.format.what)
        return self._shared.service(KeptNames)

    async def _operate(self, name: str, *args: Any) -> list[Any]:
        """Run an operation in every log."""
        return await asyncio.gather(*(session.operate(name, *args) for session in [*map(self._session, range(LOGS))]))

    async def publish(self, message: T, *, key: Any = None) -> None:
        """See `Topic`."""
        log, entry = self._entry(message, key=key)
        await self._names().use(self.name)
        await self._session(log).put(entry)

    def _entry(self, message: T, *, key: Any = None) -> tuple[int, list[Any]]:
        value = self.format.pack(message)
        order = None if key is None else key_text(key)
        return 0 if order is None else zlib.crc32(order.encode()) % LOGS, [value, order, self.keep]

    def _as_message(self, method: str, /, *args: Any, **kwargs: Any) -> tuple[Callable[..., Any], tuple[Any, ...]]:
        """Return the owner's message and its arguments that do what `publish` does; for `Context.send`."""
        if method != "publish":
            raise TypeError(f"send takes the method publish of {self.format.what}, not {method}")
        log, entry = self._entry(*args, **kwargs)
        self._names().use_without_waiting(self.name)
        return self._owner(log).add, (entry,)

    def _subscribe(self, buffer: int, when_full: WhenFull, cursor: str | None) -> Inbox[T]:
        return KeptInbox(self, cursor)  # the store is the buffer

    def cursor(self, name: str) -> Cursor[T]:
        """See `Topic`."""
        return KeptCursor(self, checked_name("cursor", name))

    async def cursors(self) -> list[str]:
        """See `Topic`."""
        return sorted({name for names in await self._operate("cursors") for name in names})


class KeptCursor(Cursor[T]):
    """A cursor's positions in all logs. The id of a failed message is its log and offset."""

    def __init__(self, topic: KeptTopic[T], name: str) -> None:
        """Describe the cursor; this sends nothing."""
        self._topic = topic
        self.name = name

    def __repr__(self) -> str:
        """Show the names of the cursor and the topic."""
        return f"<cursor {self.name!r} of {self._topic.format.what}>"

    async def waiting(self) -> int:
        """See `Cursor`."""
        return int(sum(await self._topic._operate("waiting", self.name)))

    async def failed(self) -> AsyncIterator[FailedItem[T]]:
        """See `Cursor`."""
        for log, messages in enumerate(await self._topic._operate("failed", self.name)):
            for offset, tries, value, error in messages:
                yield FailedItem(f"{log}-{offset}", self._topic.format.salvage(value), error, tries)

    async def skip(self, failed: FailedItem[T] | str) -> bool:
        """See `Cursor`."""
        place = re.fullmatch(r"([0-9]{1,2})-([0-9]{1,18})", id_of(failed))
        if place is None or int(place[1]) >= LOGS:
            return False
        return bool(await self._topic._session(int(place[1])).operate("skip", self.name, int(place[2])))

    async def clear(self) -> int:
        """See `Cursor`."""
        return int(sum(await self._topic._operate("clear", self.name)))

    async def delete(self) -> bool:
        """See `Cursor`."""
        return any(await self._topic._operate("delete", self.name))


class KeptInbox(Inbox[T]):
    """Merges the logs of a topic. It has asked each log for one grant, except the log that it is reading."""

    def __init__(self, topic: KeptTopic[T], cursor: str | None, *, starts_at_end: bool = False) -> None:
        """Start unsubscribed. A new cursor starts with the oldest message, unless it `starts_at_end`."""
        self._topic = topic
        self._cursor = cursor
        self._starts_at_end = starts_at_end
        self._is_open: bool | None = None
        """None before the block."""
        self._lanes: list[Lane] = []
        self._asked: dict[int, asyncio.Future[Taking]] = {}
        """By log, in the order of asking, so that the logs take turns."""
        self._current: Taking | None = None
        self._values: deque[bytes] = deque()
        self._unreported = 0
        """The part of `missed` that `on_missed` has not been called with."""
        self._is_reading = False
        self._arrived = Signal()

    async def __aenter__(self) -> Self:
        """See `Inbox`."""
        if self._is_open is not None:
            raise RuntimeError("a topic's inbox can be entered only once; call subscribe() again")
        self._is_open = False
        self._names = self._topic._names()
        await self._names.use(self._topic.name)
        answers = await asyncio.gather(*map(self._subscribe, [*map(self._topic._session, range(LOGS))]))
        self._lanes = [lane for lane, _ in answers]
        self.missed = self._unreported = sum(missed for _, missed in answers)
        self._is_open = True
        self._names.keep_for(self._topic.name, self)
        return self

    async def _subscribe(self, session: LedgerSession) -> Any:
        if not self._starts_at_end:
            return await session.command("subscribe", self._cursor)
        try:
            return await session.operate("follow", self._cursor)
        except ConfigError:  # an owner of an earlier release can start at the end only without a cursor
            return await session.command("subscribe", None)

    def fail(self, error: Exception, backoff: Backoff) -> bool:
        """Have the current message come again after a backoff. Return False if no cursor holds it."""
        if self._current is None or not self._current.grant.key:
            return False
        self._current.fail(error, backoff)
        self._current = None
        return True

    async def __aexit__(self, *error: object) -> None:
        """Give back what is not done. After an exception, the current message comes again with a backoff."""
        self._is_open = False
        self._names.release(self._topic.name, self)
        self._arrived()
        while self._asked:
            withdraw(self._asked.popitem()[1])
        if self._current is not None:
            taking = self._current
            self._current = None
            if error and isinstance(error[1], Exception):
                await taking.fail(error[1], Backoff())
            else:
                taking.release()

    async def __anext__(self) -> T:
        """See `Inbox`."""
        if self._is_open is None:
            raise RuntimeError("read an inbox inside `async with topic.subscribe() as inbox:`")
        if self._is_reading:
            raise RuntimeError(
                "only one task at a time may read a kept topic's inbox; subscribe again with the same cursor"
            )
        self._count_missed(0)
        self._is_reading = True
        try:
            while self._is_open and not self._values:
                await self._advance()
        except NodeStopped:
            self._is_open = False
        finally:
            self._is_reading = False
        if not self._is_open:
            raise StopAsyncIteration
        message: T = self._topic.format.unpack_item(self._values.popleft())
        return message

    async def _advance(self) -> None:
        """Finish the current grant, or else begin or wait for the next."""
        stored = None if self._current is None else self._current.finish()
        self._current = None
        for log, lane in enumerate(self._lanes):
            if log not in self._asked:
                self._asked[log] = self._topic._session(log).want(lane)
                self._asked[log].add_done_callback(lambda _: self._arrived())
        if stored is not None:
            await stored  # so that a crash repeats only the message under way
        elif (ready := next((log for log, taker in self._asked.items() if taker.done()), None)) is None:
            await self._arrived.wait()
        else:
            self._begin(ready, self._asked.pop(ready).result())

    def _begin(self, log: int, taking: Taking) -> None:
        grant = taking.grant
        if not taking.begin():
            return
        self._current = taking
        self.try_number = grant.tries + 1
        self._values.extend(grant.values)
        if isinstance(self._lanes[log], int):
            self._lanes[log] += grant.missed + len(grant.values)
        self._count_missed(grant.missed)

    def _count_missed(self, count: int) -> None:
        self.missed += count
        count = count + self._unreported
        self._unreported = 0
        if count and self.on_missed is not None:
            self.on_missed(count)
