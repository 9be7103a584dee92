"""A member whose disk fails, or that is out of file descriptors, is named and accuses nobody."""

from __future__ import annotations

import asyncio
import errno
import json
import subprocess
import sys
import threading
from functools import partial
from pathlib import Path
from typing import Any

import pytest

from ringcast import Actor, CallError, CallTimeout, ConfigError, Node, NodeConfig, using
from ringcast.discovery.storage.disk import Folder
from ringcast.discovery.transport import networks, sockets
from ringcast.testing import Cluster, cluster, simulated
from tests.sick_machines import hanging_disk, read_only_disk
from tests.unit.runtime.cli.beside_nodes import invoke
from tests.unit.runtime.places import new_cluster

# With `hosts`, no durable class of another test makes the nodes open the default store.
storeless_cluster = partial(cluster, store=None, hosts=[__name__])


class Dimmer(Actor, name="lan.Dimmer", idle_after=2):
    async def where(self) -> str:
        return self.context.node_id

    async def save(self, value: int) -> None:
        await self.context.checkpoint(value)

    async def try_to_save(self, value: int) -> None:
        await asyncio.wait_for(self.context.checkpoint(value), 1)

    async def load(self) -> int:
        return await self.context.last_checkpoint(0)


async def dimmer_on(node: Any) -> Any:
    refs = (node.ref(Dimmer, key) for key in range(100))
    for ref in refs:
        if await ref.where() == node.id:
            return ref
    pytest.fail("the node owns no key")


async def disk_fault_of(node: Node) -> str | None:
    return node._parts.checkpoints.disk_fault


def logged(c: Cluster, text: str) -> list[str]:
    return [entry.machine for entry in c.sim.log if text in str(entry)]


@pytest.mark.parametrize("sick", [0, 1, 2])
@simulated
async def test_a_report_names_the_hanging_disk_and_a_slow_save_succeeds(sick: int) -> None:
    async with storeless_cluster(3, data_dir="/data", config=NodeConfig(ask_timeout=3)) as c:
        dimmer = await dimmer_on(c.node(0))
        with hanging_disk(c, c.node(sick)):
            saving = asyncio.ensure_future(using(dimmer, timeout=60).save(1))
            await asyncio.sleep(4)
            with pytest.raises(CallTimeout, match="time limit"):
                await dimmer.save(2)
            await asyncio.sleep(10)
            assert not saving.done()
            assert logged(c, "the disk hangs") == [c.node(sick).name]
            assert [index for index in range(3) if await c.node(index).run(disk_fault_of)] == [sick]
        await saving
        assert await dimmer.load() == 1


@pytest.mark.parametrize("sick", [0, 1])
@simulated
async def test_a_read_goes_on_beside_a_hanging_disk(sick: int) -> None:
    async with storeless_cluster(2, data_dir="/data") as c:
        dimmer = await dimmer_on(c.node(0))
        with hanging_disk(c, c.node(sick)):
            began = c.now
            with pytest.raises(TimeoutError):
                await dimmer.try_to_save(1)
            await asyncio.sleep(8)  # the next activation has to ask all members
            assert await dimmer.load() == 1
            assert c.now - began == pytest.approx(15, abs=0.5)


@pytest.mark.slow
@pytest.mark.parametrize("size", [2, 3])
@pytest.mark.parametrize("disk_fault", [read_only_disk, hanging_disk])
@simulated
async def test_draining_the_sick_node_as_advised_ends_the_fault(size: int, disk_fault: Any) -> None:
    async with storeless_cluster(size, data_dir="/data") as c:
        dimmer = await dimmer_on(c.node(0))
        with disk_fault(c, c.node(1)):
            # A disk that hangs gives no error to pass on, so its own node's log has the advice.
            hangs = disk_fault is hanging_disk
            with pytest.raises(CallError, match="time limit" if hangs else f"ringcast drain {c.node(1).id}"):
                await dimmer.save(1)
            assert not hangs or set(logged(c, "ringcast drain")) == {c.node(1).name}
            assert len(c.node(0).members) == size
            leaving = asyncio.create_task(c.leave(1))
            await c.until(lambda: len(c.node(0).members) < size and c.node(0).has_lease, 90, "the sick node has left")
            await dimmer.save(2)
        await leaving


@pytest.mark.slow
@pytest.mark.parametrize("disk_fault", [read_only_disk, hanging_disk])
@simulated
async def test_a_node_that_a_sick_voter_keeps_out_points_at_disks(disk_fault: Any) -> None:
    async with storeless_cluster(1, data_dir="/data") as c:
        membership = c.node(0).node._membership
        with disk_fault(c, c.node(0)):
            joining = asyncio.create_task(c.add())
            await asyncio.sleep(20)
            assert logged(c, "can write to its disk") == ["node-1"]
            assert "node-0" in logged(c, "ringcast drain")
            assert membership.disk_fault
        await joining
        assert membership.disk_fault is None


@pytest.mark.parametrize(("code", "members"), [(errno.EMFILE, 2), (errno.ENETUNREACH, 1)])
@simulated
async def test_a_lack_of_descriptors_is_no_broken_path(
    monkeypatch: pytest.MonkeyPatch, code: int, members: int
) -> None:
    async with storeless_cluster(2) as c:
        healthy = c.node(1).node.address

        async def connect(address: str) -> Any:
            if address == healthy:
                raise OSError(code, "planned")
            return await sockets.connected(address)

        monkeypatch.setattr(networks, "connected", connect)
        await c.pause(1)
        await asyncio.sleep(2)
        await c.resume(1)
        sizes: set[int] = set()
        for _ in range(120):
            await asyncio.sleep(0.1)
            sizes.add(len(c.node(0).members))
        assert min(sizes) == members
        assert logged(c, "out of file descriptors") == (["node-0"] if code == errno.EMFILE else [])


LEAKING_NODE = """
import asyncio, resource, socket, sys
from ringcast import Node
from ringcast.logger import recent_warnings

async def main():
    async with Node(cluster=sys.argv[1], listen="127.0.0.1:0", discovery=[]) as node:
        limits = resource.getrlimit(resource.RLIMIT_NOFILE)
        with socket.socket() as caller:
            resource.setrlimit(resource.RLIMIT_NOFILE, (3, limits[1]))
            caller.connect(("127.0.0.1", int(node.address.rpartition(":")[2])))
            while not any("descriptors" in warning.event for warning in recent_warnings(node.id)):
                await asyncio.sleep(0.05)
            await asyncio.sleep(0.5)
        resource.setrlimit(resource.RLIMIT_NOFILE, limits)
        assert node.ready

asyncio.run(main())
"""


@pytest.mark.slow
@pytest.mark.thorough
def test_a_process_without_descriptors_logs_that_and_keeps_serving(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("RINGCAST_LOG", "error")
    command = [sys.executable, "-c", LEAKING_NODE, new_cluster()]
    done = subprocess.run(command, capture_output=True, text=True, timeout=100)
    assert done.returncode == 0, done.stderr
    assert "this node cannot open connections" in done.stderr


def real_node(data_dir: Path, name: str) -> Node:
    config = NodeConfig(task_slots=0, handshake_timeout=30)
    return Node(cluster=name, data_dir=data_dir, discovery=[], hosts=[__name__], config=config)


async def test_status_names_a_failing_disk_and_still_exits_with_0(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    def refuse(folder: Folder, path: str) -> None:
        raise OSError(errno.ENOSPC, "No space left on device")

    async with real_node(tmp_path, new_cluster()) as node:
        monkeypatch.setattr(Folder, "sync", refuse)
        with pytest.raises(CallError):
            await node.ref(Dimmer, 1).save(1)
        result = await invoke("status", "--json", "--node", node.address, "--cluster", node.cluster, "--timeout", 30)
        [finding] = [one for one in json.loads(result.stdout)["attention"] if one["rule"] == "disk"]
        assert (result.exit_code, finding["grave"], finding["node"]) == (0, False, node.id)
        assert "No space left" in finding["what"]
        assert f"ringcast drain {node.id}" in finding["detail"]

        monkeypatch.undo()
        await node.ref(Dimmer, 1).save(2)
        assert node._parts.checkpoints.disk_fault is None


@pytest.mark.slow
async def test_a_node_keeps_its_data_dir_locked_until_a_hanging_write_has_ended(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    disk_answers = threading.Event()
    monkeypatch.setattr(Folder, "sync", lambda folder, path: "checkpoint" in path and disk_answers.wait(60))
    async with real_node(tmp_path, new_cluster()) as node:
        with pytest.raises(TimeoutError):
            await node.ref(Dimmer, 1).try_to_save(1)
        leaving = asyncio.create_task(node.leave())
        await asyncio.wrap_future(node._membership._ended)
        with pytest.raises(ConfigError, match="data_dir"):
            await real_node(tmp_path, node.cluster).start()
        disk_answers.set()
        await leaving
    async with real_node(tmp_path, node.cluster) as again:
        assert await again.ref(Dimmer, 1).load() == 1
