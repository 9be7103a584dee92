"""Backlogs for so many handlers of one class that their shares together exceed its limit."""

from __future__ import annotations

import asyncio
import time

import pytest

from benchmarks.overload.goodput import compute
from ringcast import At, DurableActor
from ringcast.testing import cluster, simulated

renewed: list[object] = []


class Account(DurableActor[int], name="many_handlers.Account", idle_after=1):
    async def audit(self) -> None:
        compute(0.05)

    async def bill(self) -> None:
        await self.audit()

    async def export(self) -> None:
        await self.audit()

    async def index(self) -> None:
        await self.audit()

    async def score(self) -> None:
        await self.audit()

    async def start_night_work(self) -> None:
        for key, method in enumerate(["audit", "bill", "export", "index", "score"] * 50):
            await self.context.send(getattr(self.context.ref(Account, key), method))

    async def plan_renewal(self, when: float) -> None:
        await self.context.remind("renewal", At(when), self.renew)

    async def renew(self) -> None:
        renewed.append(self.context.key)


@simulated
async def test_reminders_in_pages_are_not_starved(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("ringcast.runtime.durable.backpressure.rules.LOAD_MAX", 8)
    # The lookup of a held actor's handler does not read pages.
    monkeypatch.setattr("ringcast.runtime.durable.reminders.reminders.IN_ROW_MAX", 0)
    renewed.clear()
    async with cluster(1) as c:
        due = time.time() + 40
        for key in range(-5, 0):
            await c.ref(Account, key).plan_renewal(due)
        await asyncio.sleep(due - 2 - time.time())
        await c.ref(Account, "night").start_night_work()
        await c.until(lambda: len(renewed) == 5, 6, "the reminders")
