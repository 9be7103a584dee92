"""``ringcast check`` replays an agent that waits for an approval, and predicts whether a deployment blocks it."""

from __future__ import annotations

import asyncio

import pytest

from ringcast import RunHandle, start
from ringcast.testing import cluster, simulated
from tests.integration.agents.desks import Desk, deploy, world
from tests.unit.runtime.check.in_memory import check

pytestmark = pytest.mark.slow


@simulated
@pytest.mark.parametrize("change", ["", "rename order", "rename refund", "parameter", "move approval", "no approvals"])
@pytest.mark.parametrize("library", ["pydantic_ai", "openai_agents", "langgraph", "tool_node"])
async def test_a_waiting_agent_is_predicted(library: str, change: str) -> None:
    vars(world).update(vars(type(world)()))
    deploy(library)
    async with cluster(1) as c:
        run = await start(c.ref(Desk, "ann").answer, "order:a refund:b")
        await asyncio.sleep(10)
        assert len(await run.approvals()) == 1
        await c.leave(0)

        deploy(library, change)
        world.overloads = 1  # A call of the model would use this up.
        report = await check(c.sim.store)
        assert (world.acts, world.overloads) == ([("ann", "order", "a")], 1)
        assert (report.checked["runs"], report.unchecked) == (1, [])

        await c.start(0)
        run = RunHandle(c.ref(Desk, "ann").answer, run.id)
        await run.status()
        await asyncio.sleep(60)
        is_blocked = await run.status() == "blocked"
        assert [group.kind for group in report.findings] == (["blocked"] if is_blocked else [])
        if change in ("", "no approvals"):
            assert is_blocked == bool(change)
