"""Checks the claims of docs/operations/upgrade.md about upgrading ringcast and an application."""

import subprocess
import sys
from pathlib import Path

import pytest

from tests import servers
from tests.upgrade.__main__ import run, why_not
from tests.upgrade.load import Call, audit


@pytest.mark.slow
def test_upgrade_and_rollback_fail_no_call_and_lose_no_write(tmp_path: Path) -> None:
    servers.program("ip")
    if reason := why_not():
        pytest.skip(reason)
    assert run(tmp_path, "short") == 0


@pytest.mark.parametrize(
    ("values", "outages", "problems"),
    [
        ([1, 2, 3], [], []),
        ([1, 2, 2], [(0, 9)], ["counter 0 lost write 2"]),
        ([1, 3, 2], [(0, 9)], ["counter 0 lost write 3"]),
        ([1, 2, 4], [(5, 9)], ["counter 0 jumped from 2 to 4"]),
        ([1, "timeout", 3], [(1, 2)], []),
    ],
)
def test_the_audit_finds_lost_and_repeated_writes(
    values: list[int | str], outages: list[tuple[float, float]], problems: list[str]
) -> None:
    assert audit([Call(0, at, at + 0.5, value) for at, value in enumerate(values)], outages) == problems


APPLICATION = """
import asyncio, sys
from dataclasses import dataclass, field
from ringcast import Actor, DurableActor, Node, Seeds

IS_NEW = sys.argv[1] == "new"

@dataclass
class State:
    extra: dict[str, int] = field(default_factory=dict)

@dataclass
class Wider(State):
    added: int = 0

class Base(DurableActor[State]):
    async def use(self):
        self.state.extra[sys.argv[1]] = 1
        return sorted(self.state.extra)

class Key(Base, name="Key"): ...

class Schema(Base, name="Schema"):
    schema = 2 if IS_NEW else 1

    def migrate(self, old, schema):
        return old

class Field(DurableActor[Wider if IS_NEW else State], name="Field"):
    async def use(self):
        self.state.extra[sys.argv[1]] = 1

class Cart(Actor, name="Cart"):
    if IS_NEW:
        async def total(self, tax=0): ...
        async def added(self): ...
    else:
        async def total(self):
            return "old"

async def show(call):
    try:
        print(await call, flush=True)
    except Exception as error:
        print(type(error).__name__, flush=True)

async def use_state():
    async with Node(discovery=[], store="sqlite:///store.sqlite") as node:
        for cls in Key, Field, Schema:
            await show(node.ref(cls, 1).use())

async def old():
    async with Node(discovery=[], store="memory:") as node:
        await (await asyncio.create_subprocess_exec(sys.executable, __file__, "new", node.address)).wait()
    await use_state()

async def new():
    async with Node(discovery=[Seeds([sys.argv[2]])], bootstrap="join", hosts=[]) as node:
        cart = node.ref(Cart, 1)
        await show(cart.total())
        await show(cart.total(tax=1))
        await show(cart.added())
    await use_state()

asyncio.run(new() if IS_NEW else old())
"""


@pytest.mark.slow
def test_old_code_meets_new_calls_and_new_state(tmp_path: Path) -> None:
    (tmp_path / "shop.py").write_text(APPLICATION)
    printed = subprocess.check_output([sys.executable, "shop.py", "old"], cwd=tmp_path, text=True, timeout=120)
    calls = ["old", "WrongArguments", "Unreachable"]
    written = ["['new']", "None", "['new']"]
    rolled_back = ["['new', 'old']", "None", "StoreError"]
    assert printed.splitlines() == calls + written + rolled_back
