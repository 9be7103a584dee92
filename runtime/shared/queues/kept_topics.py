"""Kept topics: messages in `LOGS` logs in the store; see `log_ledger`."""

from __future__ import annotations

import asyncio
import zlib
from collections import deque
from typing import TYPE_CHECKING, Any, Self, TypeVar

from ....actors.supervision import Backoff
from ....actors.topics import Inbox, Topic, WhenFull
from ...flow.wakeup import Signal
from ..value_format import ValueFormat, key_text
from .ledger import Lane
from .ledger_owner import LogOwner
from .ledger_session import Session, Taking, session_of, withdraw

if TYPE_CHECKING:
    from ..shared import Shared

T = TypeVar("T")

LOGS = 16
"""The logs of a topic. A key chooses one; messages without a key go to the first. Stored data depends on it."""


class KeptTopic(Topic[T]):
    """A topic whose messages are stored."""

    def __init__(self, shared: Shared, name: str, of: Any, keep: float) -> None:
        """See `Node.topic`."""
        super().__init__(name, of, keep)
        self._shared = shared
        self._format = ValueFormat(shared, f"topic {name!r}", of)
        self._owners: dict[int, LogOwner] = {}

    def _session(self, log: int) -> Session:
        if log not in self._owners:
            self._owners[log] = self._shared.ref(LogOwner, (self.name, log))
        return session_of(self._shared, self._owners[log], self._format.what)

    async def publish(self, message: T, *, key: Any = None) -> None:
        """See `Topic`."""
        value, order = self._format.pack(message), None if key is None else key_text(key)
        await self._session(0 if order is None else zlib.crc32(order.encode()) % LOGS).put([value, order, self.keep])

    def _subscribe(self, buffer: int, when_full: WhenFull, cursor: str | None) -> Inbox[T]:
        return KeptInbox(self, cursor)  # the store is the buffer


class KeptInbox(Inbox[T]):
    """Merges the logs of a topic. It has asked each log for one grant, except the log that it is reading."""

    def __init__(self, topic: KeptTopic[T], cursor: str | None) -> None:
        """Start unsubscribed."""
        self._topic, self._cursor = topic, cursor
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
            raise RuntimeError("an inbox is entered once; call subscribe() again")
        self._is_open = False
        sessions = map(self._topic._session, range(LOGS))
        answers = await asyncio.gather(*(session.command("subscribe", self._cursor) for session in sessions))
        self._lanes = [lane for lane, _ in answers]
        self.missed = self._unreported = sum(missed for _, missed in answers)
        self._is_open = True
        return self

    async def __aexit__(self, *error: object) -> None:
        """Give back what is not done. After an exception, the current message comes again with a backoff."""
        self._is_open = False
        self._arrived()
        while self._asked:
            withdraw(self._asked.popitem()[1])
        if self._current is not None:
            taking, self._current = self._current, None
            if error and isinstance(error[1], Exception):
                await taking.fail(error[1], Backoff())
            else:
                taking.release()

    async def __anext__(self) -> T:
        """See `Inbox`."""
        if self._is_open is None:
            raise RuntimeError("read an inbox inside `async with topic.subscribe() as inbox:`")
        if self._is_reading:
            raise RuntimeError("one task at a time reads a kept topic's inbox; subscribe again with the same cursor")
        self._count_missed(0)
        self._is_reading = True
        try:
            while self._is_open and not self._values:
                await self._advance()
        finally:
            self._is_reading = False
        if not self._is_open:
            raise StopAsyncIteration
        message: T = self._topic._format.unpack(self._values.popleft())[1]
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
        self._values.extend(grant.values)
        if self._cursor is None:
            self._lanes[log] += grant.missed + len(grant.values)
        self._count_missed(grant.missed)

    def _count_missed(self, count: int) -> None:
        self.missed += count
        count, self._unreported = count + self._unreported, 0
        if count and self.on_missed is not None:
            self.on_missed(count)
