"""A node whose ``data_dir`` remembers a larger cluster forms none by itself."""

from __future__ import annotations

import asyncio
from pathlib import Path
from typing import Any

import pytest

from ringcast import Node, Seeds
from ringcast.testing import cluster, simulated
from tests.unit.runtime.checkpoints.test_checkpoints import Knob
from tests.unit.runtime.cli.beside_nodes import invoke
from tests.unit.runtime.places import new_cluster


@simulated
async def test_a_machine_with_a_late_link_waits_and_offers_dissolve() -> None:
    async with cluster(3, data_dir="/data") as c:
        await c.leave(2)
        await c.partition([0, 1], [2])
        booting = asyncio.ensure_future(c.start(2))
        await asyncio.sleep(15)
        assert not booting.done()
        [reason] = [entry.values["waits_for"] for entry in c.sim.log if "waits_for" in entry.values]
        assert "the 3 nodes of its former cluster" in reason
        assert "ringcast dissolve --node 127.0.0.3:7400 " in reason
        await c.heal()
        await booting


@simulated
async def test_an_older_disk_that_boots_first_overwrites_nothing() -> None:
    async def boot_and_count() -> None:
        await c.start(2)
        knob = c.node(2).ref(Knob, 1)
        await knob.save(await knob.load() + 1)

    async with cluster(3, data_dir="/data") as c:
        await c.ref(Knob, 1).save(22)
        await c.leave(2)
        await c.ref(Knob, 1).save(44)
        await asyncio.gather(c.power_off(0), c.power_off(1))
        first = asyncio.ensure_future(boot_and_count())
        await asyncio.sleep(10)
        await asyncio.gather(first, c.start(0), c.start(1))
        assert await c.ref(Knob, 1).load() == 45


@simulated
async def test_the_last_to_leave_starts_alone_and_all_start_together() -> None:
    async with cluster(3, data_dir="/data") as c:
        for node in c.nodes:
            await c.leave(node)
        for node in reversed(c.nodes):
            await c.start(node)
        await asyncio.gather(*map(c.leave, c.nodes))
        await asyncio.gather(*map(c.start, c.nodes))
        await c.settled()
        assert all(node.has_lease for node in c.nodes)


@pytest.mark.parametrize("options", [{"expect": 1}, {"split_brain": "continue"}])
@simulated
async def test_a_node_that_may_serve_alone_does_not_wait(options: dict[str, Any]) -> None:
    async with cluster(2, data_dir="/data", **options) as c:
        for node in c.nodes:
            await c.leave(node)
        await c.start(0)
        assert c.node(0).has_lease


@simulated
async def test_members_without_a_data_dir_are_not_waited_for() -> None:
    async with cluster(2) as c:
        server = await c.add(data_dir="/data")
        for node in reversed(c.nodes):
            await c.leave(node)
        await c.start(server)
        assert server.has_lease


@pytest.mark.slow
async def test_the_command_lets_a_former_member_start_alone_from_then_on(tmp_path: Path) -> None:
    name = new_cluster()
    async with Node(cluster=name, discovery=[], data_dir=tmp_path / "first") as first:
        options: dict[str, Any] = {"cluster": name, "data_dir": tmp_path / "second"}
        async with Node(discovery=[Seeds([first.address])], **options) as second:
            await first.wait_for_members(2)
    options |= {"discovery": [Seeds([first.address])], "listen": second.address}

    waiting = Node(**options)
    starting = asyncio.ensure_future(waiting.start())
    while (await invoke("dissolve", "--cluster", name, "--node", second.address, second.id, "--yes")).error:
        assert not starting.done()
    await starting
    await waiting.leave()
    async with Node(**options) as again:
        assert again.ready
