"""The built-in actors that own queues and the logs of kept topics; see `ledger` for the protocol.

No handler waits for items or room. A node that got less than it asked for is woken when asking again is worthwhile.
"""

from __future__ import annotations

import math
import time
from abc import ABC, abstractmethod
from collections.abc import Awaitable, Callable
from typing import Any, NamedTuple, TypeVar

from ringcast._timing.clock import boot_time
from ringcast.errors import NOT_SENT, MailboxFull

from ....actors.actor import Actor
from ....actors.context import Timer
from ....actors.durable import DurableActor
from ....actors.reminders import At
from ...activation.context.activation_context import cell_of
from ...stores.interfaces import RECEIPT
from ...transport import rpc
from ..items import MemoryItems, StoredItems
from ..shared import shared_of
from .ledger import Lane, Ledger, Request, Response, decode, encode
from .ledger_session import Sessions
from .log_ledger import LogLedger
from .queue_ledger import QueueLedger

T = TypeVar("T")

SWEEP = 60.0
"""Seconds after its expiry at which data is deleted if nobody uses the queue or topic."""


class _Waiting(NamedTuple):
    sender: str
    lanes: list[Lane]
    until: float
    """When the node asks again by itself."""
    entry: Any
    """Its first put that found no room, or None."""


class LedgerOwner(Actor, ABC, name="ringcast:LedgerOwner"):
    """Runs a `Ledger`, with one commit for each message."""

    def __init__(self) -> None:
        """Start unloaded, so that a failure to load reaches a caller."""
        self._cell = cell_of(self)
        self._shared = shared_of(self)
        self._shared.service(Sessions)  # reports the queues that are owned here
        self._ledger: Ledger | None = None
        self._waiting: dict[str, _Waiting] = {}
        self._advanced_at = 0.0

    @abstractmethod
    def _new_ledger(self) -> Ledger: ...

    @abstractmethod
    async def _plan_sweep(self, ledger: Ledger) -> None:
        """Arrange for expired data to be deleted without further use."""

    def _wall_time(self) -> float:
        """Return the Unix time that the ledger follows."""
        return time.time()

    async def _guard(self) -> None:
        """Raise `StoreError` if another cluster uses the ledger. Only durable owners do."""

    def _used(self, ledger: Ledger) -> None:
        """React to the commit of a node's request or command."""

    async def exchange(self, node: str, incarnation: int, view_number: int, packed: bytes) -> bytes | None:
        """Return the `Response` to a `Request`, or None if the node has to ask again when the views agree."""
        host = self._cell.host
        member = host.members.get(node)
        if member is None or member.incarnation != incarnation or view_number > host.view_number:
            return None
        request = Request(*decode(packed))
        sender = f"{node} {incarnation}"

        async def apply(ledger: Ledger) -> Response | None:
            response = await ledger.exchange(sender, request)
            if response is not None:
                served = [lane for lane, _ in response.grants]
                lanes = [lane for lane, count in request.wants if served.count(lane) < count]
                entry = next((entry for number, entry in request.puts if number > response.last_put), None)
                self._waiting.pop(node, None)
                if lanes or entry:
                    self._waiting[node] = _Waiting(sender, lanes, ledger.now + response.wait, entry)
            return response

        response = await self._commit(apply)
        return None if response is None else encode(response)

    async def add(self, entry: Any) -> None:
        """Add an entry that was sent with `Context.send`, whose receipt shares the write.

        Raises:
            MailboxFull: If there is no room. Nothing is written then, so the entry is sent again.
        """

        async def apply(ledger: Ledger) -> None:
            if not await ledger.add(entry):
                raise MailboxFull(
                    f"queue {self._cell.key!r} is full, because it has max_waiting items: "
                    "add consumers, or raise max_waiting",
                    certainty=NOT_SENT,
                )

        await self._commit(apply)

    async def command(self, command: Any, argument: Any) -> Any:
        """Run `Ledger.command`, or one of `Ledger.operations` if `command` is a list of its name and arguments.

        An operation's result comes in a dict. An owner of an earlier release changes nothing, and answers otherwise.
        """
        if isinstance(command, str):
            return await self._commit(lambda ledger: ledger.command(command, argument))

        async def operate(ledger: Ledger) -> Any:
            operation = ledger.operations.get(command[0])
            return None if operation is None else {"result": await operation(*command[1:])}

        return await self._commit(operate)

    async def _commit(self, work: Callable[[Ledger], Awaitable[T]], *, is_use: bool = True) -> T:
        """Run `work` on the ledger, and commit. Unless it `is_use`, the ledger may be another cluster's."""
        if is_use:
            await self._guard()
        ledger = self._ledger
        try:
            if ledger is None:
                ledger = self._new_ledger()
                await ledger.load()
            members = {f"{member.id} {member.incarnation}" for member in self._cell.host.members.values()}
            before = self._advanced_at
            self._advanced_at = boot_time()
            elapsed = self._advanced_at - before if ledger is self._ledger else 0.0
            await ledger.advance(self._wall_time(), members if is_use else None, elapsed)
            if ledger.step > 0:
                what = "a queue or kept topic has seen a later date than this node's, and counts on from there"
                self._cell.host.log.warning(what, actor=self._cell.name, ahead_seconds=round(ledger.step))
            result = await work(ledger)
            await self._plan_sweep(ledger)
            await ledger.commit()
        except BaseException:
            self._ledger = None
            raise
        self._ledger = ledger
        if is_use:
            self._used(ledger)
        for node, (sender, lanes, until, entry) in list(self._waiting.items()):
            held = ledger.accounts[sender].held if sender in ledger.accounts else {}
            if any(ledger.due(lane, held) < until - 0.001 for lane in lanes) or (entry and ledger.has_room(entry)):
                del self._waiting[node]
                self._shared.post(node, Sessions, rpc.WAKE(self._cell.actor_class.name, self._cell.key))
        return result


class DurableOwner(LedgerOwner, DurableActor[dict[str, Any]], name="ringcast:DurableOwner"):
    """An owner whose ledger is in the store."""

    async def sweep(self) -> None:
        """Delete what has expired. Run by a reminder, in any of the clusters that share the store."""
        self.state.pop("sweep", None)
        await self._commit(self._plan_sweep, is_use=False)

    async def _plan_sweep(self, ledger: Ledger) -> None:
        if ledger.expires < (math.inf if ledger.step else self.state.get("sweep", math.inf)):
            self.state["sweep"] = ledger.expires
            left = ledger.expires - ledger.now
            await self.context.remind(
                "sweep", At(time.time() + (min(left, 1e9) + SWEEP if left > 0 else 0.1)), self.sweep
            )

    async def _commit(self, work: Callable[[Ledger], Awaitable[T]], *, is_use: bool = True) -> T:
        if self._ledger is not None and self._ledger.head is not self.state:
            self._ledger = None  # a turn was rolled back after its handler had returned
        return await super()._commit(work, is_use=is_use)


class QueueOwner(DurableOwner, name="ringcast:Queue"):
    """The owner of a durable queue. Its key is the queue's name."""

    def __init__(self) -> None:
        """Start without knowing whether the queue is in the register; see `inventory`."""
        super().__init__()
        self._is_registered: bool | None = None

    async def on_stop(self, reason: str) -> None:
        """Stop reporting the queue if it is empty."""
        if isinstance(self._ledger, QueueLedger) and not any(self._ledger.counts):
            self._shared.inventory.note(self._cell.key, None, is_durable=True)

    async def command(self, command: Any, argument: Any) -> Any:
        """See `LedgerOwner`. A deleted queue asks the nodes to close their accounts, and its row goes with the last."""
        result = await super().command(command, argument)
        ledger = self._ledger
        if isinstance(ledger, QueueLedger) and ledger.is_deleted and command[0] in ("deleted", "close"):
            members = self._cell.host.members
            request = rpc.CLOSE_ACCOUNT(self._cell.actor_class.name, self._cell.key)
            for sender in ledger.accounts if command[0] == "deleted" else ():
                if rpc.CLOSE_ACCOUNT.is_offered_by(members.get(node := sender.rpartition(" ")[0])):
                    self._shared.post(node, Sessions, request)
            if all(key.startswith(RECEIPT) for key, _ in (await ledger.items.page(""))[0]):  # receipts sort last
                await self.context.delete_state()
        return result

    def _new_ledger(self) -> Ledger:
        return QueueLedger(StoredItems(self))

    async def _guard(self) -> None:
        await self._shared.guard(self._cell.actor_class.name, "queue", self._cell.key)

    def _used(self, ledger: Ledger) -> None:
        assert isinstance(ledger, QueueLedger)
        inventory = self._shared.inventory
        counts = ledger.counts
        inventory.note(self._cell.key, None if ledger.is_deleted else counts, is_durable=True)
        if (any(counts) or ledger.is_deleted) and self._is_registered is not any(counts):
            self._is_registered = any(counts)
            inventory.register(self._cell.key, is_wanted=any(counts))


class MemoryQueueOwner(LedgerOwner, name="ringcast:MemoryQueue"):
    """The owner of a queue with ``durable=False``. It goes idle only when it has no items, and remembers no ids."""

    def __init__(self) -> None:
        super().__init__()
        self._sweeper: Timer | None = None

    @property
    def __holds_data__(self) -> bool:
        """Whether there are items; see `idle_sweep`. While there are ids, a timer runs."""
        return isinstance(self._ledger, QueueLedger) and any(self._ledger.counts)

    async def sweep(self) -> None:
        """Forget the ids that have expired."""
        self._sweeper = None
        await self._commit(self._plan_sweep, is_use=False)

    async def _plan_sweep(self, ledger: Ledger) -> None:
        if self._sweeper is None and (left := ledger.expires - ledger.now) < math.inf:
            self._sweeper = self.context.after(left + SWEEP if left > 0 else 0.1, self.sweep)

    async def on_stop(self, reason: str) -> None:
        """Stop reporting the queue."""
        self._shared.inventory.note(self._cell.key, None, is_durable=False)

    def _new_ledger(self) -> Ledger:
        return QueueLedger(MemoryItems())

    def _used(self, ledger: Ledger) -> None:
        assert isinstance(ledger, QueueLedger)
        self._shared.inventory.note(self._cell.key, None if ledger.is_deleted else ledger.counts, is_durable=False)


class LogOwner(DurableOwner, name="ringcast:Log"):
    """The owner of one log of a kept topic. Its key is the topic's name and the log's number."""

    def _new_ledger(self) -> Ledger:
        return LogLedger(StoredItems(self))

    def _wall_time(self) -> float:
        return self._cell.host.wall_clock.steady()  # a moment in which the clock was wrong must not delete messages

    async def _guard(self) -> None:
        await self._shared.guard(self._cell.actor_class.name, "topic", self._cell.key[0])
