"""A workflow whose step fails, and has tries left, is reported until the step succeeds or the run ends."""

import asyncio

from ringcast import Backoff, DurableActor, handler, start
from ringcast.testing import cluster, simulated
from tests.unit.runtime.reports.office import overview, runs

closed_banks: set[object] = set()


def charge(bank: object) -> None:
    if bank in closed_banks:
        raise ConnectionError("the bank is closed")


class Renewal(DurableActor[int], name="retrying.Renewal"):
    @handler(resumable=True)
    async def renew(self) -> None:
        await self.context.step("charge", charge, self.context.key, tries=9, backoff=Backoff(first=100, limit=100))
        await self.context.sleep(100_000, name="period")


@simulated
async def test_a_retrying_step_is_reported_until_it_succeeds_or_its_run_ends() -> None:
    async def headlines() -> list[str]:
        await asyncio.sleep(2)
        return [one["what"].partition(" after ")[0] for one in (await overview(c.node(0)))["causes"]["attention"]]

    closed_banks.update(range(4))
    async with cluster(2) as c:
        first, *_ = [await start(c.ref(Renewal, bank).renew) for bank in range(4)]
        await asyncio.sleep(30)
        assert await headlines() == ["4 runs of retrying.Renewal.renew are retrying a step"]
        listed = (await runs(c.node(0)))["runs"]
        assert ["the bank is closed" in run["step_error"] for run in listed] == [True] * 4

        await first.cancel()
        assert await headlines() == ["3 runs of retrying.Renewal.renew are retrying a step"]
        closed_banks.difference_update({1, 2})
        await asyncio.sleep(100)
        assert await headlines() == ["1 run of retrying.Renewal.renew is retrying a step"]
