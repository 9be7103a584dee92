"""`ExpiringActor`: deletes one actor's state if it has expired, or else corrects the time at which it will."""

from typing import TYPE_CHECKING

from ..rows.row_format import split_head
from .rules import SPAN, encode_span, was_written
from .stored_actor import SWEEP_SECONDS, StoredActor, first_write
from .time_to_live import TimeToLive

if TYPE_CHECKING:
    from ...stores import IndexStore, Row
    from ..durable_cell import DurableCell


class ExpiringActor(StoredActor):
    """One check of an actor's row. It reads without a claim first, because a claim would fence an active actor."""

    async def expire_or_reschedule(self) -> bool:
        """Delete the state or correct the row's `due`, if needed. Return whether the row has pending work instead."""
        expiry = self._retention.expiry
        actor = self._actor_class.actor
        store = await self._store.index_store_for(actor)
        row = await self._read_row(store)
        if row is None or row.payload is None:
            return False
        if expiry.has_work(row):
            return True
        if self._store.span_of(actor) is not None:
            await expiry.agreed_clock.wait_until_known()
        if await expiry.has_expired(actor, row):
            await self._expire(store)
        elif expiry.expires_at(actor, row) != row.due:
            await self._reschedule(store)
        return False

    async def delete_expired(self, row: Row) -> None:
        """Delete the state, collections and index entries of a row that this node has just claimed."""
        write = await self._without_entries(first_write(row.id, row.ver, row.schema))
        _, head = split_head(row.payload)
        await self._delete_contents(write, head, reserved=(), seconds=SWEEP_SECONDS)
        self._retention.expiry.count_deletion(self._actor_class)

    async def _read_row(self, store: IndexStore) -> Row | None:
        """Read the row that an activation would load. Of the actor's possible names, that is the first one written."""
        names = await self._store.rows_of(self._actor_class.actor, self._key)
        written = {row.id: row for row in await store.read_rows(names, SPAN) if was_written(row.schema)}
        return next((written[name] for name in names if name in written), None)

    async def _expire(self, store: IndexStore) -> None:
        async with self._held() as cell:
            # An actor with open streams or background calls is not stopped. It deletes its state in a turn.
            time_to_live = cell.participant(TimeToLive) if cell is not None and cell.side else None
            if time_to_live is not None:
                time_to_live.expire_if_due()
                return
            await self._stop(cell, "idle")
            await self._claim_and_update(store)

    async def _reschedule(self, store: IndexStore) -> None:
        async with self._held() as cell:
            if cell is None:
                await self._claim_and_update(store)
                return
        await _force_save(cell)  # A claim would fence the active actor. The save restarts its span.

    async def _claim_and_update(self, store: IndexStore) -> None:
        """Claim the row and decide again, because the actor may have saved since the first read, as in `on_stop`."""
        expiry = self._retention.expiry
        actor = self._actor_class.actor
        name, claimed = await self._claim()
        rows = await store.read_rows([name], SPAN)  # A claim returns neither the `due` nor the span.
        if not rows or rows[0].ver != claimed.ver:
            return  # Another node has taken over the row.
        row = rows[0]
        if row.payload is None or expiry.has_work(row):
            return
        if await expiry.has_expired(actor, row):
            await self.delete_expired(row)
            return
        # If the class has lost its ``expire_after``, this removes both the span and the `due`.
        span_item = SPAN, encode_span(self._store.span_of(actor))
        due = expiry.expires_at(actor, row)
        write = first_write(name, row.ver, row.schema)
        await self._store.write(write._replace(payload=row.payload, due=due, items=(span_item,)))
        if due is not None:
            self._retention.alarms.expect(self._actor_class, self._key, due)


async def _force_save(cell: DurableCell) -> None:
    """Have an active actor write its row, with the span and the `due` that its class now gives it."""

    async def replace_span() -> None:
        # Deleting the old span causes a write. `TimeToLive` adds the new one to that, if the class has one.
        cell.require_transaction("maintenance").items += ((SPAN, None),)
        time_to_live = cell.participant(TimeToLive)
        if time_to_live is not None:
            time_to_live.has_span = False

    await cell.maintenance.run(replace_span)
