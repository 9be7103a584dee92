"""``ringcast checkpoints`` on real nodes and disks."""

from __future__ import annotations

import asyncio
import contextlib
import json
from collections.abc import AsyncGenerator
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import pytest

from ringcast import Actor, Backoff, ChildSpec, Node, NodeConfig, OneForOne, Seeds, Supervisor, props
from ringcast.runtime.checkpoints.table import VALUE_BYTES_MAX
from ringcast.security.private import write_private
from tests.unit.runtime.checkpoints.test_checkpoints import Amplifier, Knob
from tests.unit.runtime.cli.beside_nodes import Result, invoke
from tests.unit.runtime.places import new_cluster
from tests.unit.runtime.registry.test_beside_limited_nodes import SECRET, a_node, limited

PATIENT = OneForOne(backoff=Backoff(first=3600, limit=3600))
starts: list[object] = []


@dataclass
class Target:
    target: int = 0


@dataclass
class Setpoint:
    setpoint: int = 0


class Boiler(Actor, name="checkpoints.Boiler", supervision=PATIENT):
    async def on_start(self) -> None:
        if not starts:  # as the code before a field was renamed
            await self.context.checkpoint(Target(21))
        try:
            starts.append(await self.context.last_checkpoint(Setpoint()))
        except Exception as error:
            starts.append(error)
            raise

    async def heat(self) -> None: ...


class Cellar(Supervisor, name="checkpoints.Cellar", supervision=PATIENT):
    def children(self) -> list[ChildSpec]:
        return [ChildSpec(props(Boiler), name="boiler")]


@contextlib.asynccontextmanager
async def running(*disks: Path) -> AsyncGenerator[Node]:
    config = NodeConfig(task_slots=0, handshake_timeout=30)
    options: dict[str, Any] = {"cluster": new_cluster(), "hosts": [__package__], "config": config}
    async with contextlib.AsyncExitStack() as stack:
        node = await stack.enter_async_context(Node(data_dir=disks[0], discovery=[], **options))
        for disk in disks[1:]:
            joining = Node(data_dir=disk, discovery=[Seeds([node.address])], bootstrap="join", **options)
            await stack.enter_async_context(joining)
        yield node


async def command(node: Node, *words: object) -> Result:
    return await invoke("checkpoints", *words, "--node", node.address, "--cluster", node.cluster, "--timeout", 30)


async def test_a_backup_restores_a_cluster_whose_disks_are_all_new(tmp_path: Path) -> None:
    file = tmp_path / "backup"
    values: dict[Any, object] = {key: bytes([key]) * (VALUE_BYTES_MAX - 10) for key in range(6)}
    values["hall"] = 50
    async with running(tmp_path / "old") as node:
        for key, value in values.items():
            await node.ref(Amplifier, key).save(value)
        await (await node.spawn(props(Knob), name="porch")).save(Target(3))
        await (await node.spawn(props(Knob))).save("unnamed")
        assert "8 checkpoints" in (await command(node, "backup", file)).stdout
        assert "--overwrite" in (await command(node, "backup", file)).error

    disks = [tmp_path / "new", tmp_path / "also new"]
    async with running(*disks) as node:
        await node.ref(Amplifier, "hall").save(1)
        await node.ref(Knob, "other").save(2)
        (tmp_path / "cut").write_bytes(file.read_bytes()[:-100])
        assert "damaged" in (await command(node, "restore", tmp_path / "cut", "--yes")).error
        assert "--yes" in (await command(node, "restore", file)).error
        assert "2 checkpoints" in (await command(node, "list")).stdout

        assert (await command(node, "restore", file, "--yes")).exit_code == 0
        assert [len(list(disk.glob("checkpoint-*"))) for disk in disks] == [9, 9]
        assert {key: await node.ref(Amplifier, key).started_with() for key in values} == values
        assert await (await node.spawn(props(Knob), name="porch")).load() == Target(3)
        assert await node.ref(Knob, "other").load() == 2
        assert "checkpoints.Amplifier['hall']" in (await command(node, "list")).stdout


async def wait_for_starts(count: int) -> None:
    async with asyncio.timeout(30):
        while len(starts) < count:  # noqa: ASYNC110
            await asyncio.sleep(0.01)


@pytest.mark.parametrize("actor", ["Boiler 1", "Boiler(/cellar/boiler)"])
async def test_deleting_a_bad_value_starts_its_failing_actor(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, actor: str
) -> None:
    starts.clear()
    monkeypatch.setenv("RINGCAST_AUDIT_LOG", str(tmp_path / "audit"))
    async with running(tmp_path / "disk") as node:
        first_start = node.ref(Boiler, 1).heat() if actor == "Boiler 1" else node.supervise(Cellar, "cellar")
        starting = asyncio.ensure_future(first_start)
        await wait_for_starts(1)
        assert json.loads((await command(node, "show", actor, "--json")).stdout)["value"] == {"target": 21}
        assert (await command(node, "delete", actor)).exit_code == 2
        assert (await command(node, "delete", actor, "--yes")).exit_code == 0
        await wait_for_starts(2)
        assert starts[1:] == [Setpoint()]
        assert "has no checkpoint" in (await command(node, "show", actor)).error
        await asyncio.gather(starting, return_exceptions=True)
    [deletion] = (tmp_path / "disk").glob("checkpoint-*")
    assert b"Boiler" not in deletion.read_bytes()
    assert "checkpoint deleted" in (tmp_path / "audit").read_text()


async def test_a_damaged_file_fails_a_backup_until_it_is_deleted(tmp_path: Path) -> None:
    name = "0" * 32
    (tmp_path / f"checkpoint-{name}").write_bytes(b"damaged")
    async with running(tmp_path) as node:
        assert "damaged" in (await command(node, "list")).stdout
        assert (await command(node, "backup", tmp_path / "backup")).exit_code == 1
        await command(node, "delete", name, "--yes")
        assert (await command(node, "backup", tmp_path / "backup", "--overwrite")).exit_code == 0


async def test_a_limited_node_may_not_ask_and_is_not_asked(tmp_path: Path) -> None:
    name = new_cluster()
    credential = limited(tmp_path, name)
    write_private(tmp_path / "secret", SECRET.render())
    async with a_node(name) as member:
        assert "a limited node may not" in (await command(member, "list", "--secret", credential)).error
    async with a_node(name, secret=credential) as edge:
        assert "it is a limited node" in (await command(edge, "list", "--secret", tmp_path / "secret")).error
