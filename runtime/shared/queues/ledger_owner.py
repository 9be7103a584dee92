"""The built-in actors that own queues and the logs of kept topics; see `ledger` for the protocol.

No handler waits for items or room. A node that got less than it asked for is woken when asking again is worthwhile.
"""

from __future__ import annotations

import math
import time
from abc import ABC, abstractmethod
from collections.abc import Awaitable, Callable
from typing import Any, NamedTuple, TypeVar

from ....actors.actor import Actor
from ....actors.durable import DurableActor
from ....actors.reminders import At
from ..items import MemoryItems, StoredItems
from ..shared import cell_of, shared_of
from .ledger import Lane, Ledger, Request, Response, decode, encode
from .ledger_session import Sessions
from .log_ledger import LogLedger
from .queue_ledger import QueueLedger

T = TypeVar("T")

SWEEP = 60.0
"""Seconds after its expiry at which data is deleted if nobody uses the queue or topic."""


class _Waiting(NamedTuple):
    lanes: list[Lane]
    until: float
    """When the node asks again by itself."""
    entry: Any
    """Its first put that found no room, or None."""


class LedgerOwner(Actor, ABC, name="ringcast:LedgerOwner"):
    """Runs a `Ledger`, with one commit for each message."""

    def __init__(self) -> None:
        """Start unloaded, so that a failure to load reaches a caller."""
        self._cell, self._shared = cell_of(self), shared_of(self)
        self._shared.service(Sessions)  # reports the queues that are owned here
        self._ledger: Ledger | None = None
        self._waiting: dict[str, _Waiting] = {}

    @abstractmethod
    def _new_ledger(self) -> Ledger: ...

    async def _plan_sweep(self, ledger: Ledger) -> None:
        """Arrange for expired data to be deleted without further use. Only durable owners do."""

    async def exchange(self, node: str, incarnation: int, view_number: int, packed: bytes) -> bytes | None:
        """Return the `Response` to a `Request`, or None if the node has to ask again when the views agree."""
        host = self._cell.host
        member = host.kinds.members.get(node)
        if member is None or member.incarnation != incarnation or view_number > host.view_number:
            return None
        request = Request(*decode(packed))

        async def apply(ledger: Ledger) -> Response | None:
            response = await ledger.exchange(f"{node} {incarnation}", request)
            if response is not None:
                served = [lane for lane, _ in response.grants]
                lanes = [lane for lane, count in request.wants if served.count(lane) < count]
                entry = next((entry for number, entry in request.puts if number > response.last_put), None)
                self._waiting.pop(node, None)
                if lanes or entry:
                    self._waiting[node] = _Waiting(lanes, ledger.now + response.wait, entry)
            return response

        response = await self._commit(apply)
        return None if response is None else encode(response)

    async def command(self, verb: str, argument: Any) -> Any:
        """See `Ledger.command`."""
        return await self._commit(lambda ledger: ledger.command(verb, argument))

    async def _commit(self, work: Callable[[Ledger], Awaitable[T]]) -> T:
        ledger = self._ledger
        try:
            if ledger is None:
                ledger = self._new_ledger()
                await ledger.load()
            members = self._cell.host.kinds.members.values()
            await ledger.advance(time.time(), {f"{member.id} {member.incarnation}" for member in members})
            result = await work(ledger)
            await self._plan_sweep(ledger)
            await ledger.items.commit()
        except BaseException:
            self._ledger = None
            raise
        self._ledger = ledger
        for node, (lanes, until, entry) in list(self._waiting.items()):
            if any(ledger.due(lane) < until - 0.001 for lane in lanes) or (entry and ledger.has_room(entry)):
                del self._waiting[node]
                self._shared.system.post(node, "shared", Sessions.name, "wake", self._cell.kind.name, self._cell.key)
        return result

    def _snapshot(self) -> dict[str, Any] | None:
        """Return a loaded queue's counts."""
        if not isinstance(ledger := self._ledger, QueueLedger):
            return None
        return {
            "name": self._cell.key,
            "durable": self._cell.kind.is_durable,
            "waiting": ledger.head["waiting"],
            "taken": sum(len(account.held) for account in ledger.accounts.values()),
            "failed": ledger.head["failed"],
        }


class DurableOwner(LedgerOwner, DurableActor[dict[str, Any]], name="ringcast:DurableOwner"):
    """An owner whose ledger is in the store."""

    async def sweep(self) -> None:
        """Delete what has expired. Run by a reminder."""
        self.state.pop("sweep", None)
        await self._commit(self._plan_sweep)

    async def _plan_sweep(self, ledger: Ledger) -> None:
        if ledger.expires < self.state.get("sweep", math.inf):
            self.state["sweep"] = ledger.expires
            left = ledger.expires - ledger.now
            await self.context.remind(
                "sweep", At(time.time() + (min(left, 1e9) + SWEEP if left > 0 else 0.1)), self.sweep
            )

    async def _commit(self, work: Callable[[Ledger], Awaitable[T]]) -> T:
        if self._ledger is not None and self._ledger.head is not self.state:
            self._ledger = None  # a turn was rolled back after its handler had returned
        return await super()._commit(work)


class QueueOwner(DurableOwner, name="ringcast:Queue"):
    """The owner of a durable queue. Its key is the queue's name."""

    def _new_ledger(self) -> Ledger:
        return QueueLedger(StoredItems(self))


class MemoryQueueOwner(LedgerOwner, name="ringcast:MemoryQueue", idle_after=None):
    """The owner of a queue with ``durable=False``."""

    def _new_ledger(self) -> Ledger:
        return QueueLedger(MemoryItems())


class LogOwner(DurableOwner, name="ringcast:Log"):
    """The owner of one log of a kept topic. Its key is the topic's name and the log's number."""

    def _new_ledger(self) -> Ledger:
        return LogLedger(StoredItems(self))
