"""Deletes the states of a class with ``expire_after``; see `rules`.

When such a row is due, its owner reads it, and activates the actor only if it has other work. So no hook runs for an
expiry, unless the actor is active and has to stop. A walk over the class's rows finds those that were saved by code
with another span, or with none.
"""

from __future__ import annotations

import asyncio
import os
from typing import TYPE_CHECKING, Any

from ringcast.clock import monotonic
from ringcast.errors import CodecError, StoreError

from ....actors.ref import is_spawned
from ...stores import IndexStore, Row, Write
from ..indexes.build import batches
from ..rows.class_names import stored_name
from ..rows.row_format import pages_of, split_head
from ..rows.row_items import RESERVED, RowItems
from ..rows.row_names import actor_of_row, row_prefix
from .collector import IDLE_SHARE
from .rules import SPAN, expiry
from .stored_actor import SWEEP_SECONDS, StoredActor
from .time_to_live import TimeToLive

if TYPE_CHECKING:
    from ...activation.host import Host
    from ...activation.kinds import Kind
    from ..durable_cell import DurableCell
    from .retention import Retention

WORKERS = 32
"""The actors that are looked at side by side."""

RETRY = 30.0
"""Seconds before a walk that has failed begins again."""


class Expiry:
    """The expiry of one node's actors."""

    def __init__(self, retention: Retention) -> None:
        """Start without work."""
        self._retention, self._host, self._store = retention, retention.host, retention.store
        self._waiting: dict[tuple[Kind, Any], bool] = {}
        self._in_hand: set[tuple[Kind, Any]] = set()
        self._workers = self._reading = 0
        self._walks: dict[Kind, bool] = {}
        """The classes whose rows are being walked, with whether another walk must follow."""

    @property
    def is_busy(self) -> bool:
        """Whether a row is being looked at."""
        return bool(self._workers or self._reading)

    def look(self, kind: Kind, key: Any, *, is_due: bool = True) -> None:
        """Expire an actor, or correct its row's `due`. If it `is_due` for another reason, activate it."""
        self._waiting[kind, key] = is_due or self._waiting.get((kind, key), False)
        if self._workers < WORKERS:
            self._workers += 1
            self._host.background(self._work())

    async def _work(self) -> None:
        try:
            while self._waiting:
                is_due = self._waiting.pop(actor := next(iter(self._waiting)))
                if actor in self._in_hand:
                    continue
                self._in_hand.add(actor)
                try:
                    if await _ExpiringActor(self._retention, *actor).settle() and is_due:
                        self._retention.alarms.wake(*actor)
                except StoreError as error:  # the next poll or walk finds the row
                    self._host.log.info("an expiry is put off", actor_class=actor[0].name, error=str(error))
                finally:
                    self._in_hand.remove(actor)
        finally:
            self._workers -= 1

    def walk(self, kind: Kind) -> None:
        """Look at the rows of a class whose `due` may not stand for its span, if this node owns them."""
        is_walking = kind in self._walks
        self._walks[kind] = True
        if not is_walking:
            self._host.background(self._keep_walking(kind))

    async def _keep_walking(self, kind: Kind) -> None:
        while self._walks[kind]:
            self._walks[kind] = False
            self._reading += 1
            try:
                await self._walk(await self._store.index_store_for(kind.actor), kind)
                pause = 0.0
            except StoreError as error:
                self._host.log.info("the search for old states is put off", actor_class=kind.name, error=str(error))
                self._walks[kind], pause = True, RETRY
            finally:
                self._reading -= 1
            await asyncio.sleep(pause)
        del self._walks[kind]

    async def _walk(self, store: IndexStore, kind: Kind) -> None:
        host, span, after = self._host, self._store.span_of(kind.actor), None
        while True:
            began = monotonic()
            page, after = await store.heads(row_prefix(stored_name(kind.actor)), after)
            keys = {head[0]: found[1] for head in page if head[4] and (found := actor_of_row(head[0]))}
            own = {id for id, key in keys.items() if not is_spawned(key) and _owns(host, kind, key)}
            for ids in batches([head for head in page if head[0] in own]):
                stale = [row.id for row in await store.read_rows(ids, SPAN) if row.due is None or _span(row) != span]
                for key in await self._store.keys_in(kind.actor, stale):
                    self.look(kind, key, is_due=False)
            while len(self._waiting) > WORKERS:  # noqa: ASYNC110
                await asyncio.sleep(0.01)
            if after is None:
                return
            await asyncio.sleep(IDLE_SHARE * (monotonic() - began))


def _owns(host: Host, kind: Kind, key: Any) -> bool:
    return host.kinds.owner_or_none(kind, key) == host.node_id


def _span(row: Row) -> float | None:
    return None if row.item is None else float(row.item)


class _ExpiringActor(StoredActor):
    """One look at an actor's row."""

    async def settle(self) -> bool:
        """Delete the state if it has expired, or else correct its `due`. Return whether the row has other work."""
        store = await self._store.index_store_for(self._kind.actor)
        names = await self._store.rows_of(self._kind.actor, self._key)
        found = {row.id: row for row in await store.read_rows(names, SPAN) if row.schema}
        row = next((found[name] for name in names if name in found), None)
        if row is None or row.payload is None:
            return False
        if self._has_work(row):
            return True
        is_over, due = self._verdict(row)
        if not is_over and due == row.due:
            return False
        async with self._held() as cell:
            if is_over or cell is None:
                await self._stop(cell, "idle")
                await self._change(store)
                return False
        await _save(cell)  # a claim would fence it, so its time starts again
        return False

    async def _change(self, store: IndexStore) -> None:
        """Judge the row again under a claim, because the actor may have saved meanwhile."""
        name, claimed = await self._claim()
        for row in await store.read_rows([name], SPAN):
            if row.ver != claimed.ver or row.payload is None or self._has_work(row):
                return
            is_over, due = self._verdict(row)
            write = Write(name, row.ver, os.urandom(16), row.schema, None)
            if is_over:
                await self._delete(await self._without_entries(write), split_head(row.payload)[1], (), SWEEP_SECONDS)
            else:
                span = self._store.span_of(self._kind.actor)
                item = SPAN, None if span is None else repr(span).encode()
                await self._store.write(write._replace(payload=row.payload, due=due, items=(item,)))
                if due is not None:
                    self._retention.alarms.expect(self._kind, self._key, due)

    def _verdict(self, row: Row) -> tuple[bool, float | None]:
        """Return whether the state has expired, and the `due` that its row should have."""
        if (span := self._store.span_of(self._kind.actor)) is None:
            return False, None
        due = expiry(row.due, _span(row), span, self._host.dates.latest())
        return due <= self._host.dates.earliest(), due

    def _has_work(self, row: Row) -> bool:
        """Return whether a row has a reminder, a run, a message or garbage, or cannot be read."""
        payload, head = split_head(row.payload)
        try:
            items = RowItems(self._store, row.id, head)
            if payload is None or items.has_work or RESERVED & items.committed.keys() or pages_of(payload):
                return True
            return bool(self._decoded(payload)[2])
        except (CodecError, TypeError, ValueError, LookupError):
            return True


async def _save(cell: DurableCell) -> None:
    """Have an active actor write its row, with the `due` that its class gives it."""

    async def touch() -> None:
        cell.require_transaction("maintenance").items += (
            (SPAN, None),
        )  # the write adds the span, if the class has one
        if (time_to_live := cell.participant(TimeToLive)) is not None:
            time_to_live.has_span = False

    await cell.maintenance.run(touch)
