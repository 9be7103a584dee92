"""A declared `TEMPORARY` child runs once, also if it is lost together with its supervisor."""

from __future__ import annotations

import asyncio

import pytest

from ringcast import TEMPORARY, Actor, ChildSpec, Labels, Supervisor, props
from ringcast.testing import cluster, simulated

starts: list[str] = []
plan: list[ChildSpec] = []


class Part(Actor):
    def __init__(self, name: str) -> None:
        starts.append(name)


class Top(Supervisor, placement=Labels(holds="top")):
    def children(self) -> list[ChildSpec]:
        return plan


@pytest.mark.parametrize("place", ["beside", "elsewhere"])
@simulated
async def test_it_does_not_start_again_with_a_supervisor_that_was_lost(place: str) -> None:
    """On another node than their supervisor's, children are started in one batch, which records them by itself."""
    starts.clear()
    on = Labels(holds="top" if place == "beside" else "children")
    plan[:] = [
        ChildSpec(props(Part, "first"), "first", restart=TEMPORARY, on=on),
        ChildSpec(props(Part, "second"), "second", restart=TEMPORARY, on=on),
        ChildSpec(props(Part, "lasting"), "lasting", on=on),
    ]
    async with cluster(3) as c:  # these keep the registry
        lost = [await c.add(labels={"holds": what}) for what in ("top", "children")]
        await c.settled()
        await c.nodes[0].spawn(props(Top), "top")
        await asyncio.sleep(5)
        assert starts == ["first", "second", "lasting"]
        for node in lost:
            await c.kill(node)
        for what in ("top", "children"):
            await c.add(labels={"holds": what})
        await asyncio.sleep(60)
        assert starts == ["first", "second", "lasting", "lasting"]
