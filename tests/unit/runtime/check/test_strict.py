"""The check fails for every harmful change, with or without ``--strict``, and ``--allow`` accepts intended ones."""

from __future__ import annotations

import asyncio
import json
from dataclasses import dataclass, field
from typing import Any

import pytest

from ringcast import Actor, After, DurableActor, Node, handler, provided, start, stored_list
from ringcast.runtime.cli import check as command
from ringcast.runtime.stores.transfer import Batch
from ringcast.testing import cluster, simulated
from tests.unit.runtime.check import in_memory
from tests.unit.runtime.cli.beside_nodes import invoke


@dataclass
class Listed:
    tags: list[str] = field(default_factory=list[str])


@dataclass
class Unique:
    tags: set[str] = field(default_factory=set[str])


class Postage(int): ...


class Franker(Actor, name="strict.Franker"):
    postage = provided(Postage)


async def charge() -> int:
    return 7


async def charge_with_record() -> Listed:
    return Listed()


class Purchase(DurableActor[Listed], name="strict.v1"):
    lines = stored_list(list[int])

    async def fill(self) -> None:
        self.state.tags.append("gift")
        await self.lines.append([1])
        await self.context.remind("nudge", After(3600), self.nudge, 1)

    async def nudge(self, level: int) -> None: ...

    @handler(resumable=True)
    async def place(self, cents: int) -> None:
        for name in ("charge", "mail 1", "mail 2"):
            await self.context.step(name, charge)
        await self.context.sleep(3600, name="wait")


class WithOtherTypes(DurableActor[Listed], name="strict.v2"):
    lines = stored_list(list[str])

    async def nudge(self, level: str) -> None: ...

    @handler(resumable=True)
    async def place(self, cents: str) -> None:
        await self.context.step("charge", charge_with_record)
        for name in ("mail 1", "mail 2"):
            await self.context.step(name, charge)
        await self.context.sleep(3600, name="wait")


class WithOtherState(DurableActor[Unique], name="strict.v6"):
    lines = Purchase.lines
    nudge = Purchase.nudge
    place = Purchase.place


class WithRenamedList(DurableActor[Listed], name="strict.v3"):
    positions = stored_list(list[int])
    nudge = Purchase.nudge
    place = Purchase.place


class WithoutMails(Purchase, name="strict.v4"):
    @handler(resumable=True)
    async def place(self, cents: int) -> None:
        await self.context.step("charge", charge)


class WithPostage(Purchase, name="strict.v5"):
    postage = provided(Postage)


def complete() -> Node:
    return Node(discovery=[], hosts=[__name__], provide={Postage: lambda: Postage(1)})


def without_provider() -> Node:
    return Node(discovery=[], hosts=[__name__])


@pytest.fixture(scope="module")
def stored() -> list[Batch]:
    batches: list[Batch] = []

    @simulated
    async def purchase() -> None:
        async with cluster(1, hosts=[__name__]) as c:
            await c.ref(Purchase, 1).fill()
            await start(c.ref(Purchase, 1).place, 700)
            await asyncio.sleep(1)
            await c.kill(0)
            batches[:] = await in_memory.contents(c.sim.store)

    purchase()
    return batches


async def check_as(stored: list[Batch], version: str, *words: str, node: str = "complete") -> tuple[object, Any]:
    """Run the command as if another class had stored the rows. Return its exit code and its document."""

    def renamed(value: object) -> object:
        return value.replace("strict.v1", f"strict.{version}") if isinstance(value, str) else value

    async def contents(store: object) -> list[Batch]:
        return [Batch(table, [tuple(map(renamed, one)) for one in records]) for table, records in stored]

    def source(node: Any, *options: object) -> in_memory.MemorySource:
        return in_memory.MemorySource(node)

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(in_memory, "contents", contents)
        patch.setattr(command, "_source", source)
        result = await invoke("check", f"--node={__name__}:{node}", "--json", *words)
    return result.exit_code, json.loads(result.stdout or result.error)


@pytest.mark.parametrize(
    ("version", "node", "kinds"),
    [
        ("v1", "complete", []),
        ("v2", "complete", ["type", "collection", "type", "type"]),
        ("v6", "complete", ["state"]),
        ("v3", "complete", ["collection"]),
        ("v5", "without_provider", ["provider"] * 2),
        ("v9", "complete", ["unhosted"]),
    ],
)
async def test_the_check_is_always_strict(stored: list[Batch], version: str, node: str, kinds: list[str]) -> None:
    code, strict = await check_as(stored, version, "--strict", node=node)
    assert (code, [one["kind"] for one in strict["findings"]]) == (1 if kinds else 0, kinds)

    code, usual = await check_as(stored, version, node=node)
    assert (code, usual) == (1 if kinds else 0, strict)

    code, allowed = await check_as(
        stored, version, "--strict", f"--allow=strict.{version}", "--allow=Franker", node=node
    )
    assert (code, allowed["allowed"]) == (0, strict["findings"])


async def test_an_allowed_step_hides_nothing_else(stored: list[Batch]) -> None:
    code, found = await check_as(stored, "v2", "--strict", "--allow=charge")
    assert (code, len(found["findings"]), len(found["allowed"])) == (1, 3, 1)

    code, found = await check_as(stored, "v4", "--allow=mail *", "--allow=wait")
    assert (code, "is_recorded('mail 2')" in found["findings"][0]["cause"]) == (1, True)

    for pattern, expected in {"char*": 3, "charg?": 4, "charg[e]": 4}.items():
        _, found = await check_as(stored, "v2", "--strict", f"--allow={pattern}")
        assert len(found["findings"]) == expected
