"""A participant's changes are written with the state or undone with it, whichever way a turn goes."""

from __future__ import annotations

import asyncio
import contextlib
import random
from typing import Any, cast

import pytest

from ringcast import DurableActor, StoreError, handler
from ringcast.runtime.activation.context.activation_context import cell_of
from ringcast.runtime.durable.turn.cell import TransactionalCell
from ringcast.runtime.durable.turn.participant import DurableFeature, TurnParticipant
from ringcast.runtime.stores import Claimed, Write
from ringcast.testing import cluster, simulated

KEY = "@tally"


class Tally(TurnParticipant):
    def __init__(self, saved: int) -> None:
        self.saved = self.count = saved

    def prepare(self) -> bool:
        return self.count != self.saved

    def add_to(self, write: Write, state: bytes) -> Write:
        return write._replace(items=(*write.items, (KEY, str(self.count).encode())))

    def commit(self) -> None:
        self.saved = self.count

    def draft(self) -> int:
        return self.count

    def restore(self, draft: int | None) -> None:
        self.count = self.saved if draft is None else draft


class Tallies(DurableFeature):
    async def load(self, cell: TransactionalCell, claimed: Claimed) -> Claimed:
        cell.join(Tally(int((await cell.store.find_items(cell.row.name, [KEY])).get(KEY, 0))))
        return claimed


class Counter(DurableActor[list[int]], name="participants.Counter", idle_after=1.0):
    @property
    def _tally(self) -> Tally:
        tally = cast("TransactionalCell", cell_of(self)).participant(Tally)
        assert tally is not None
        return tally

    async def add(self, amount: int, pause: float, fails: bool) -> None:
        self.state.append(amount)
        self._tally.count += amount
        if pause:
            await asyncio.sleep(pause)
        if fails:
            raise ValueError(amount)

    @handler(shares_commit=True)
    async def add_in_company(self, amount: int, pause: float, fails: bool) -> None:
        await self.add(amount, pause, fails)

    async def totals(self) -> tuple[int, int]:
        return sum(self.state), self._tally.count


@pytest.mark.parametrize("seed", range(4))
@simulated
async def test_a_participant_agrees_with_the_state(seed: int) -> None:
    rng = random.Random(seed)

    async def add(method: Any) -> None:
        with contextlib.suppress(ValueError, StoreError):
            await method(rng.choice([0, 0, 1, 5]), rng.choice([0, 0, 0.05]), rng.random() < 0.3)

    async with cluster(1) as c:
        c.node(0).node._parts.durable._features.append(Tallies())
        counter = c.ref(Counter, 0)
        in_state = 0
        for _ in range(15):
            await c.degrade_store(delay=0.01, refuses=rng.choice([0, 0, 0.3]))
            await asyncio.gather(*(add(rng.choice([counter.add, *[counter.add_in_company] * 3])) for _ in range(12)))
            await c.degrade_store()
            await asyncio.sleep(rng.choice([0.5, 3]))
            in_state, in_tally = await counter.totals()
            assert in_state == in_tally
        assert in_state > 0
