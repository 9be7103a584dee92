"""A simulated store that injects delays, errors and unknown outcomes.

`RowChecker` checks the order in which the store's claims and writes take effect.
"""

import asyncio
import contextvars
import random
from collections.abc import Callable, Sequence
from dataclasses import dataclass

from ringcast.errors import NOT_SENT, StoreError

from ...durable.indexes.stamps import is_repair
from ...stores import Claim, Claimed, Entry, Head, MemoryStore, Outcome, Row, Told, Write, Written
from ...stores.item_ranges import ItemRange, RangeItems
from ...stores.registers import RowRegister
from ...stores.transactions import OpenTransaction, RowVersion
from ..world import World
from .checkers import Checker


@dataclass(frozen=True, slots=True)
class Weather:
    """The fault settings of a simulated store.

    Attributes:
        delay: The longest delay of an operation, in seconds.
        refuses: The probability that an operation fails without effect.
        unanswered: The probability that a write's outcome is unknown. Half of such writes have taken effect, a quarter
            take effect later, and the rest never do.
        late: The longest delay of a late write, in seconds. The sender may be dead by then.
    """

    delay: float = 0.001
    refuses: float = 0.0
    unanswered: float = 0.0
    late: float = 4.0


HEALTHY = Weather(delay=0.0)
"""The settings of a store that answers at once and never fails."""


class SimulatedStore(MemoryStore):
    """A `Store` with injected faults, which all nodes of a simulation share."""

    patches_payloads_from = 1  # simulated states are small, and their patches must meet the faults too

    def __init__(self, world: World, seed: int | str, weather: Weather | None = None) -> None:
        """Create an empty store, by default with short delays and no faults."""
        super().__init__("simulated")
        self.weather = weather or Weather()
        self.cut_off: set[str] = set()
        """The machines that cannot reach the store."""
        self.rows = RowChecker()
        self._world = world
        self.clock: Callable[[], float] | None = None
        """Gives the wall-clock time of the server."""
        self._rng = random.Random(f"{seed} store")
        self._in_flight: list[tuple[float, Write]] = []
        self._telling: set[asyncio.Task[None]] = set()

    def cluster_register(self, cluster: str) -> RowRegister:
        """See `stores.registers`. Its requests suffer the same faults as all others."""
        return RowRegister(self, cluster)

    async def claim(self, claim: Claim) -> Claimed | None:
        await self._reach()
        claimed = await super().claim(claim)
        if claimed is not None:
            self.rows.claimed(self._world.now, claim, claimed.ver)
        return claimed

    async def write(self, write: Write) -> Written:
        await self._reach()
        if self._rng.random() >= self.weather.unanswered:
            return await self._write(write)
        draw = self._rng.random()
        if draw < 0.5:
            await self._write(write)
        elif draw < 0.75:
            self._in_flight.append((self._world.now + self._rng.uniform(0, self.weather.late), write))
        return Written(Outcome.UNKNOWN, "simulated loss of the store's reply")

    async def write_and_commit(self, write: Write, transaction: OpenTransaction) -> bool:
        """See `TransactionStore`. If the answer is lost, the transaction has committed in half of the cases."""
        await self._reach()
        is_unanswered = self._rng.random() < self.weather.unanswered
        if is_unanswered and self._rng.random() < 0.5:
            raise ConnectionResetError("simulated loss of the connection before the commit")
        if not await super().write_and_commit(write, transaction):
            return False
        self.rows.wrote(self._world.now, write, self._version_of(write.id))
        if is_unanswered:
            raise ConnectionResetError("simulated loss of the answer to the commit")
        return True

    async def read_when_unlocked(self, id: str) -> RowVersion | None:
        await self._reach()
        return await super().read_when_unlocked(id)

    def _test_of_holder(self) -> Callable[[], bool]:
        loop = self._world.current
        return lambda: loop is None or not loop.process.has_ended

    def begin(self, write: Write, told: Told[Written], /) -> None:
        """See `PromptStore`; the write is abandoned if the calling process ends."""
        task = asyncio.get_running_loop().create_task(self._tell(write, told), context=contextvars.Context())
        self._telling.add(task)
        task.add_done_callback(self._telling.discard)

    async def _tell(self, write: Write, told: Told[Written]) -> None:
        try:
            written = await self.write(write)
        except StoreError as error:
            told(None, error)
        else:
            told(written, None)

    async def reply(self, id: str, key: str, now: float) -> bytes | None:
        await self._reach()
        return await super().reply(id, key, now)

    async def reply_keys(self, id: str, now: float, after: str | None) -> tuple[list[str], str | None]:
        await self._reach()
        return await super().reply_keys(id, now, after)

    async def items(self, id: str, after: str | None, limit: int) -> list[tuple[str, bytes]]:
        await self._reach()
        return await super().items(id, after, limit)

    async def find_items(self, id: str, keys: Sequence[str]) -> dict[str, bytes]:
        await self._reach()
        return await super().find_items(id, keys)

    async def small_ranges(self, ranges: Sequence[ItemRange]) -> list[RangeItems]:
        await self._reach()
        return await super().small_ranges(ranges)

    async def read_rows(self, ids: Sequence[str], item: str) -> list[Row]:
        await self._reach()
        return await super().read_rows(ids, item)

    read_row_starts = MemoryStore.read_row_starts  # It calls `read_rows`, and so meets the same faults.

    async def heads(self, prefix: str, after: str | None) -> tuple[list[Head], str | None]:
        await self._reach()
        return await super().heads(prefix, after)

    async def entries(self, id: str, low: str, high: str, limit: int, *, reverse: bool) -> list[Entry]:
        await self._reach()
        return await super().entries(id, low, high, limit, reverse=reverse)

    async def count_entries(self, id: str, low: str, high: str) -> int:
        await self._reach()
        return await super().count_entries(id, low, high)

    leftovers = MemoryStore.leftovers

    async def date(self) -> float:
        """Return the wall-clock time of the server, without drawing a delay."""
        if self.clock is None:
            raise StoreError(
                "the simulated store has no clock, so it cannot tell the server's time", certainty=NOT_SENT
            )
        return self.clock()

    create_view = MemoryStore.create_view

    async def remove_rows(self, rows: Sequence[tuple[str, int]], *, with_replies: bool = False) -> list[str]:
        await self._reach()
        removed = await super().remove_rows(rows, with_replies=with_replies)
        for row in removed:
            self.rows.removed(row)
        return removed

    async def remove_items(self, items: Sequence[tuple[str, str, bytes]]) -> None:
        await self._reach()
        await super().remove_items(items)

    async def _write(self, write: Write) -> Written:
        written = await super().write(write)
        if self._version_of(write.id) not in (0, self.rows.version_of(write.id)):  # what others did is reported
            self.rows.wrote(self._world.now, write, self._version_of(write.id))
        return written

    def _version_of(self, row: str) -> int:
        found = self._rows.get(row)
        return 0 if found is None else found.ver

    async def _reach(self) -> None:
        """Wait for a random delay, apply the late writes that are due, and possibly fail."""
        if self.weather.delay:
            await asyncio.sleep(self._rng.uniform(0, self.weather.delay))
        arrived = [write for at, write in self._in_flight if at <= self._world.now]
        self._in_flight = [(at, write) for at, write in self._in_flight if at > self._world.now]
        for write in arrived:
            await self._write(write)
        loop = self._world.current
        if loop is not None and loop.process.machine.name in self.cut_off:
            raise StoreError("the simulated store is unreachable from this machine", certainty=NOT_SENT)
        if self._rng.random() < self.weather.refuses:
            raise StoreError("simulated store outage", certainty=NOT_SENT)


class RowChecker(Checker):
    """Checks that versions grow by one, that only the newest claimant writes, and that no write is applied twice.

    The `op_id`s of one activation differ only in their last six bytes. The repair of a row's index entries fences
    like a claim. After its removal, a row must come back with a higher version.
    """

    def __init__(self) -> None:
        super().__init__()
        self.claims = self.writes = self.removals = 0
        self._removed: set[str] = set()
        self._versions: dict[str, int] = {}
        self._owners: dict[str, bytes | None] = {}
        """By row: the activation that has written since the newest claim."""
        self._past: dict[str, set[bytes]] = {}
        """By row: the activations that wrote before the newest claim."""
        self._seen: set[tuple[str, bytes]] = set()

    def claimed(self, now: float, claim: Claim, ver: int) -> None:
        """Check a claim that has taken effect."""
        self.claims += 1
        self._grows(now, claim.id, ver)
        self._fence(claim.id)

    def removed(self, row: str) -> None:
        """Note that a row was removed."""
        self.removals += 1
        self._removed.add(row)
        self._fence(row)

    def _fence(self, row: str) -> None:
        owner = self._owners.get(row)
        if owner is not None:
            self._past.setdefault(row, set()).add(owner)
        self._owners[row] = None

    def wrote(self, now: float, write: Write, ver: int) -> None:
        """Check a write that has taken effect."""
        self.writes += 1
        self._grows(now, write.id, ver)
        if ver != write.ver + 1:
            what = f"{write.id} had version {ver - 1}, and a write over {write.ver} took effect"
            self.objections.append(f"{now:.6f}: {what}")
        if (write.id, write.op_id) in self._seen:
            self.objections.append(f"{now:.6f}: version {ver} of {write.id} is a write that was there before")
        self._seen.add((write.id, write.op_id))
        if is_repair(write.op_id, ver):
            self._fence(write.id)
            return
        writer = write.op_id[:10]
        owner = self._owners.get(write.id)
        if writer in self._past.get(write.id, ()) or owner not in (None, writer):
            self.objections.append(f"{now:.6f}: version {ver} of {write.id} is by an activation that is not the newest")
        self._owners[write.id] = writer

    def version_of(self, row: str) -> int:
        """Return the version of a row's last reported claim or write."""
        return self._versions.get(row, 0)

    def _grows(self, now: float, row: str, ver: int) -> None:
        before = self.version_of(row)
        if ver <= before or (ver > before + 1 and row not in self._removed and (before or not self._removed)):
            self.objections.append(f"{now:.6f}: {row} goes from version {before} to {ver}")
        self._versions[row] = ver
