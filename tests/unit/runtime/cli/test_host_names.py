"""Commands and errors show the host beside a node's id."""

import json
import socket
from collections.abc import AsyncIterator

import pytest

from ringcast import Actor, Node, Seeds
from tests.unit.runtime.cli.beside_nodes import invoke
from tests.unit.runtime.places import Place, new_cluster, raised


class Disk(Actor, name="hosts.Disk"):
    async def read(self) -> None:
        raise FileNotFoundError("clip.wav")


@pytest.fixture
async def lab(monkeypatch: pytest.MonkeyPatch) -> AsyncIterator[Place]:
    """A caller on the machine "hub", and a node on "gpu-1" that hosts all actors."""
    cluster = new_cluster()
    monkeypatch.setattr(socket, "gethostname", lambda: "gpu-1")
    async with Node(cluster=cluster, discovery=[]) as gpu:
        monkeypatch.setattr(socket, "gethostname", lambda: "hub")
        async with Node(cluster=cluster, discovery=[Seeds([gpu.address])], bootstrap="join", hosts=[]) as hub:
            await hub.wait_for_members(2, 30)
            yield Place(hub, gpu)


async def output(lab: Place, *words: str) -> str:
    options = f"--node={lab.node.address}", f"--cluster={lab.node.cluster}", "--timeout=30"
    return (await invoke(*words, *options)).stdout


async def test_members_know_the_hosts_of_each_other(lab: Place) -> None:
    members = json.loads(await output(lab, "members", "--json"))["members"]
    assert {one["id"]: one["host"] for one in members} == {lab.node.id: "hub", lab.owner.id: "gpu-1"}


@pytest.mark.parametrize("command", ["members", "status", "top --once"])
async def test_tables_show_the_host_beside_the_id(lab: Place, command: str) -> None:
    rows = [line.split()[:2] for line in (await output(lab, *command.split())).splitlines()]
    assert [lab.node.id, "hub"] in rows
    assert [lab.owner.id, "gpu-1"] in rows


async def test_status_has_the_hosts_in_its_json(lab: Place) -> None:
    nodes = json.loads(await output(lab, "status", "--json"))["nodes"]
    assert {one["id"]: one["host"] for one in nodes} == {lab.node.id: "hub", lab.owner.id: "gpu-1"}


async def test_why_names_the_host_of_the_actor(lab: Place) -> None:
    assert f"on node {lab.owner.id} on gpu-1 ({lab.owner.address})" in await output(lab, "why", "Disk a")
    assert json.loads(await output(lab, "why", "Disk a", "--json"))["host"] == "gpu-1"


async def test_an_error_names_the_host_on_which_it_was_raised(lab: Place, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(socket, "gethostname", lambda: "gpu-1")
    error = await raised(lab.node.ref(Disk, "a").read())
    assert error.__notes__[-1].startswith(f"Remote traceback, from node {lab.owner.id} on gpu-1:")
