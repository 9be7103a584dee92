"""A replay takes only the locks that its run was holding."""

from __future__ import annotations

import asyncio
from typing import Any

import pytest

from ringcast import (
    LockLost,
    tell,
)
from ringcast.testing import cluster, simulated
from tests.unit.runtime.durable.workflows.jobs_with_accounts import (
    MODULE,
    Job,
    calls,
    forget,
    logged,
    seen,
    story,
)

forgotten = pytest.fixture(autouse=True)(forget)


@story
async def locked(job: Job) -> None:
    async with job.context.lock("first"):
        await job._do("first")
    for number in range(3):
        async with job.context.limiter("mail", 1, 4.0):
            await job._do(f"mail {number}")
    try:
        async with job.context.lock("second") as fence:
            seen.append(fence)
            await job.context.sleep(60, name="canary")
            await job._do("finish")
    except LockLost:
        await job._do("lost")


@simulated()
async def test_a_later_pass_takes_only_the_lock_that_its_run_was_holding() -> None:
    async with cluster(1, hosts=[MODULE]) as c:
        await tell(c.ref(Job, "one").run, locked)
        await asyncio.sleep(30)
        await c.kill(0)
        await c.start(0)

        async def hold_the_first(node: Any) -> None:
            async with node.lock("first"):
                await asyncio.sleep(7)
                assert len(seen) == 2, "the pass has waited neither for that lock nor for the limiter"
                with pytest.raises(TimeoutError):
                    await node.lock("second", timeout=0).__aenter__()

        await c.node(0).run(hold_the_first)
        await asyncio.sleep(60)
        assert (seen[0] < seen[1], calls["finish"], calls["first"], logged(c)) == (True, 1, 1, [])
