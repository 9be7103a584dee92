"""Removes empty rows, and receipts that nobody needs, in the background; see `rules`.

A node notes the rows that its activations leave empty and the receipts that they write, and looks at them a little
later. What it misses, as after a crash, is found by a walk over the store. Nothing is removed while a member lacks the
feature `ENDS`.

Where earlier releases would start a row at version 1 again (see `RemovingStore.guards_floor`), a receipt of its former
life would swallow its new messages. There a row that was ever written goes only after all receipts that nobody needs.
To find those takes a walk over the whole store, so in a large one such rows are *put off*, and share a walk.
"""

from __future__ import annotations

import asyncio
import contextlib
import uuid
from collections.abc import AsyncIterator, Iterator
from itertools import islice, takewhile
from typing import TYPE_CHECKING, Any, Generic, TypeVar

from ringcast._timing.clock import monotonic
from ringcast._timing.delays import delays
from ringcast.errors import NOT_SENT, StoreError

from ....actors.ref import is_spawned
from ....discovery.member import ENDS
from ...stores import Claim, RemovingStore, Row
from ..access import scan
from ..access.scan import IDLE_SHARE
from ..outbox.receipts import COLLECTED, OWN_ROWS, Receipt, receipts_of
from ..outbox.sender_rows import PAGE, SenderRows
from ..rows.row_names import actor_of_row
from ..turn.step_receipts import STEP_RECEIPT
from ..workflows.history import receipts as step_receipts
from .rules import SPAN, may_remove_row

if TYPE_CHECKING:
    from ...activation.host import Host
    from ...activation.placement.hosted_classes import HostedClass
    from ..access.node_store import NodeStore

K = TypeVar("K")
V = TypeVar("V")

ROUND = 0.5
"""The least seconds between two rounds, and the time for which a row rests before its first."""

RECEIPT_REST = 3.0
"""Seconds for which a receipt must stay as it is. That of a busy sender is soon needed again."""

TRIES = 8
"""The rounds in which something is looked at, before it is left to the next walk."""

NOTED_MAX = 100_000
"""The most rows, and the most receipts, that a node keeps in mind."""

PAUSE_MAX = 3.0
"""The longest pause after a round, or a fifth of it if rounds walk the store. A busy node's round mostly waits."""

WALK_PRICE = 30.0
"""The seconds of waiting, plus the rows that wait, which pay for each page of such a walk but the first."""

LAST_ROUND = 2.0
"""Seconds that a stopping node spends on what it has noted."""


class _Noted(Generic[K, V]):
    """Things that wait for a round, oldest first."""

    def __init__(self, rest: float) -> None:
        self._rest = rest
        self.waiting: dict[K, tuple[V, float, int]] = {}

    def add(self, key: K, value: V, tries: int = 0) -> None:
        if self.waiting.pop(key, None) or (tries < TRIES and len(self.waiting) < NOTED_MAX):
            self.waiting[key] = value, monotonic() + self._rest, tries

    def take(self, now: float) -> dict[K, tuple[V, int]]:
        rested = list(takewhile(lambda key: self.waiting[key][1] <= now, self.waiting))
        taken = {key: self.waiting.pop(key) for key in rested}
        return {key: (value, tries) for key, (value, _, tries) in taken.items()}

    def put_back(self, taken: dict[K, tuple[V, int]], *, is_try: bool) -> None:
        for key, (value, tries) in taken.items():
            if key not in self.waiting:
                self.add(key, value, tries + is_try)


class Collector:
    """One node's share of the collection."""

    def __init__(self, host: Host, node_store: NodeStore, store: RemovingStore) -> None:
        self.store = store
        self.sender_rows = SenderRows(store, node_store.codec)
        self._host = host
        self._node_store = node_store
        self._rows: _Noted[str, tuple[HostedClass, Any]] = _Noted(ROUND)
        self._receipts: _Noted[tuple[str, str], bytes] = _Noted(RECEIPT_REST)
        self._put_off: dict[str, Row] = {}
        self._next_walk = 0.0
        """The monotonic time at which the rows that are put off get their walk, less a second for each."""
        self._is_running = self._is_walking = self._has_marked = self._is_failing = False

    @property
    def lacking(self) -> list[str]:
        """The members that do not know the rules."""
        return [id for id, member in self._host.members.items() if ENDS not in member.features]

    @property
    def _may_collect(self) -> bool:
        return self._host.view is not None and not self.lacking and not self._node_store.is_other

    @property
    def _has_work(self) -> bool:
        return bool(self._rows.waiting or self._receipts.waiting or self._put_off)

    def note_row(self, row: str, actor_class: HostedClass, key: Any) -> None:
        """Remove an actor's row soon, if it is empty then and the actor has ended."""
        self._rows.add(row, (actor_class, key))
        self.resume()

    def note_receipt(self, row: str, key: str, value: bytes) -> None:
        """Remove a receipt soon, unless it is replaced or needed."""
        self._receipts.add((row, key), value)
        self.resume()

    def resume(self) -> None:
        """Start the rounds if there is anything to do, and all members allow it."""
        has_work = not self._is_running and self._has_work
        if has_work and self._host.ended is None and self._may_collect:
            self._is_running = True
            self._host.background(self._run())

    async def _run(self) -> None:
        pause = ROUND
        backoff = delays(1.0, 600.0)
        failures = 0
        try:
            while self._has_work:
                await asyncio.sleep(pause)
                if not self._may_collect:
                    return
                began = monotonic()
                try:
                    await self._round(began)
                except StoreError as error:
                    pause = next(backoff)
                    failures = failures + 1
                    if failures == TRIES // 2:
                        self._host.log.warning("rows of deleted actors and receipts are kept", error=str(error))
                else:
                    pause = max(ROUND, IDLE_SHARE * (monotonic() - began))
                    backoff = delays(1.0, 600.0)
                    failures = 0
                    pause = min(pause, PAUSE_MAX if self.store.guards_floor else 5 * PAUSE_MAX)
                self._is_failing = failures > 0
        finally:
            self._is_running = False

    async def finish(self) -> None:
        """Make a last round, because the node stops."""
        if self._may_collect and not self._is_failing:
            with contextlib.suppress(StoreError, TimeoutError):
                async with asyncio.timeout(LAST_ROUND):
                    await self._round(monotonic() + RECEIPT_REST)

    async def _round(self, now: float) -> None:
        receipts = self._receipts.take(now)
        if any(not key.startswith(STEP_RECEIPT) and self.sender_rows.needs_search(key) for _, key in receipts):
            # A walk notes its receipts over several rounds. Take them all, so that they share one search of the store.
            receipts |= self._receipts.take(now + RECEIPT_REST)
        rows = self._rows.take(now)
        is_try = False
        try:
            for row, key, _ in await self.remove_receipts([(*name, value) for name, (value, _) in receipts.items()]):
                del receipts[row, key]
            await self._remove_rows(rows)
            is_try = True
        finally:
            self._receipts.put_back(receipts, is_try=is_try)
            self._rows.put_back(rows, is_try=is_try)

    async def remove_receipts(self, receipts: list[Receipt]) -> list[Receipt]:
        """Remove those of some receipts that nobody needs, and return them."""
        of_steps = [(row, key) for row, key, _ in receipts if key.startswith(STEP_RECEIPT)]
        unneeded = await self.sender_rows.unneeded([one for one in receipts if not one[1].startswith(STEP_RECEIPT)])
        if unneeded and not self._has_marked:
            if not await self.store.read_rows([COLLECTED], SPAN):
                await self.store.claim(Claim(COLLECTED, uuid.uuid4().hex, 0, self._host.node_id))
            self._has_marked = True
        for batch in _batches(unneeded):
            self._require_members()
            await self.store.remove_items(batch)
        for names in _batches(of_steps):  # their values are read only now, because they hold replies
            over = await step_receipts.unneeded(self.store, names)
            if stored := [one for one in over if one[2]]:
                await self.store.remove_items(stored)
            unneeded += [(row, key, b"") for row, key, _ in over]
        return unneeded

    def _require_members(self) -> None:
        if lacking := self.lacking:
            raise StoreError(f"node {lacking[0]} runs an earlier release of ringcast", certainty=NOT_SENT)

    async def _remove_rows(self, noted: dict[str, tuple[tuple[HostedClass, Any], int]]) -> None:
        """Remove the rows that are empty. Leave only those in `noted` that are worth another look."""
        empty: list[Row] = []
        for ids in _batches(list(noted)):
            found = {row.id: row for row in await self.store.read_rows(ids, SPAN) if row.payload is None}
            for id in ids:
                if id in found and self._is_unused(found[id], *noted[id][0]):
                    empty.append(found[id])
                elif id not in found or not _is_ending(*noted[id][0]):
                    del noted[id]
        if not self.store.guards_floor:
            for row in empty:
                if row.schema:
                    self._put_off[row.id] = row
                    del noted[row.id]
            empty = [row for row in empty if not row.schema]
        for id in await self._remove_empty(empty):
            del noted[id]
        if self._put_off and monotonic() + len(self._put_off) >= self._next_walk:
            await self._remove_all_receipts()
            await self._remove_empty(list(self._put_off.values()))  # one that was claimed since has another version
            self._put_off.clear()

    async def _remove_empty(self, empty: list[Row]) -> list[str]:
        removed: list[str] = []
        for rows in _batches(empty):
            self._require_members()
            if spans := [(row.id, SPAN, row.item) for row in rows if row.item and not row.id.startswith(OWN_ROWS)]:
                await self.store.remove_items(spans)
            removed += await self.store.remove_rows([(row.id, row.ver) for row in rows])
        return removed

    def _is_unused(self, row: Row, actor_class: HostedClass, key: Any) -> bool:
        host = self._host
        if row.schema and self._node_store.has_former_names(actor_class.actor, key):  # it hides their states
            return False
        is_active = (
            key in actor_class.cells or self._node_store.row_of(actor_class.actor, key) in self._node_store.held_rows
        )
        is_owner = host.ended is None and host.gate.is_open and self._owns(actor_class, key)
        claimant = row.owner.partition(" ")[0]
        return may_remove_row(claimant, host.node_id, host.members, is_owner=is_owner, is_active=is_active)

    def _owns(self, actor_class: HostedClass, key: Any) -> bool:
        return not is_spawned(key) and self._host.classes.owner_or_none(actor_class, key) == self._host.node_id

    async def _remove_all_receipts(self) -> None:
        receipts: list[Receipt] = []
        async for row in self._leftovers():
            async for receipt in receipts_of(self.store, row):
                receipts.append(receipt)
                if len(receipts) == NOTED_MAX:
                    await self.remove_receipts(receipts)
                    receipts = []
        await self.remove_receipts(receipts)

    async def walk(self) -> None:
        """Note the receipts of the actors that this node owns, and all rows, since a former owner may have to act."""
        if self._is_walking or not self._may_collect:
            return
        self._is_walking = True
        try:
            async for row in self._leftovers():
                name, key = actor_of_row(row) or ("", "")
                if (actor_class := self._node_store.class_of_rows(name)) is None or is_spawned(key):
                    continue
                if self._owns(actor_class, key):
                    async for receipt in receipts_of(self.store, row):
                        self.note_receipt(*receipt)
                        await self._wait_for_room()
                if self._owns(actor_class, key) and not row.startswith(OWN_ROWS):
                    async for page in scan.items(self.store, row, STEP_RECEIPT):
                        for item, _ in page:
                            self.note_receipt(row, item, b"")
                        await self._wait_for_room()
                self.note_row(row, actor_class, key)
                await self._wait_for_room()
        except StoreError as error:
            self._host.log.info("the search for rows of deleted actors is put off", error=str(error))
        finally:
            self._is_walking = False

    async def _wait_for_room(self) -> None:
        while max(len(self._rows.waiting), len(self._receipts.waiting)) > NOTED_MAX // 2:  # noqa: ASYNC110
            await asyncio.sleep(RECEIPT_REST)

    async def _leftovers(self) -> AsyncIterator[str]:
        async for page in (pages := scan.leftovers(self.store)):
            for row in page:
                yield row
        self._next_walk = monotonic() + WALK_PRICE * (pages.pages - 1)


def _is_ending(actor_class: HostedClass, key: Any) -> bool:
    return (cell := actor_class.cells.get(key)) is not None and cell.life.is_ending


def _batches(things: list[V]) -> Iterator[list[V]]:
    rest = iter(things)
    while batch := list(islice(rest, PAGE)):
        yield batch
