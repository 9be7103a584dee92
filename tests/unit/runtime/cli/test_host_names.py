"""Commands and errors show the host beside a node's id."""

import json
import socket
from collections.abc import AsyncIterator

import pytest

from ringcast import Node, Seeds
from tests.unit.runtime.cli.beside_nodes import invoke
from tests.unit.runtime.places import Place, new_cluster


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
