"""A spawned actor that stops itself is restarted under `PERMANENT`, and the log then names `TRANSIENT`."""

from __future__ import annotations

import asyncio

from ringcast import TRANSIENT, Actor, props, tell
from ringcast.runtime.reports.rows import describe_cell
from ringcast.testing import cluster, simulated


class Watering(Actor, name="stopping_itself.Watering"):
    def __init__(self, is_broken: bool = False) -> None:
        self._is_broken = is_broken

    async def on_start(self) -> None:
        await tell(self.context.me.pour)

    async def pour(self) -> None:
        if self._is_broken:
            raise OSError("the valve is stuck")
        await self.context.stop(self.context.me)


@simulated
async def test_the_log_names_the_remedy_and_no_failure() -> None:
    async with cluster(1) as c:
        await c.node(0).spawn(props(Watering))
        await asyncio.sleep(10)
        lines = [str(line) for line in c.sim.log if "Watering" in str(line)]
        assert any("keeps stopping itself" in line for line in lines)
        assert all("restart=TRANSIENT" in line and "keeps failing" not in line for line in lines)


@simulated
async def test_the_remedy_works_and_is_not_offered_for_a_failure() -> None:
    async with cluster(1) as c:
        await c.node(0).spawn(props(Watering), name="once", restart=TRANSIENT)
        await c.node(0).spawn(props(Watering, True), name="broken")
        await asyncio.sleep(10)
        assert await c.node(0).lookup(Watering, "once") is None
        assert any("keeps failing" in str(line) for line in c.sim.log)
        assert not any("TRANSIENT" in str(line) for line in c.sim.log)


@simulated
async def test_reports_show_it_as_restarting_and_only_a_failure_as_failing() -> None:
    async with cluster(1) as c:
        done = await c.node(0).spawn(props(Watering), name="done")
        broken = await c.node(0).spawn(props(Watering, True), name="broken")
        await asyncio.sleep(10)
        supervision = c.node(0).node._parts.supervision
        of_done, of_broken = (
            describe_cell(supervision.local_cell(ref._type_name, ref._key), supervision) for ref in (done, broken)
        )
        assert of_done["state"] == "restarting"
        assert of_done["restarts"] > 3
        assert "failing" not in of_done
        assert of_broken["state"] == "failing"
        assert "the valve is stuck" in of_broken["failing"]["why"]
