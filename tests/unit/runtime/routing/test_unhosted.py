"""Calls to actors whose class is not hosted, or not hosted yet."""

from __future__ import annotations

import asyncio
import sys
from types import ModuleType
from typing import Any

import pytest

from ringcast import NOT_SENT, Actor, Node, Seeds, Unreachable, props, tell
from tests.unit.runtime.places import new_cluster

LATE = """
from ringcast import Actor

class Late(Actor):
    async def ping(self):
        return "late"

    async def count(self):
        yield 1
"""


class Nowhere(Actor, name="tests.Nowhere"):
    async def ping(self) -> None:
        """Never run."""


def import_late(monkeypatch: pytest.MonkeyPatch, name: str) -> Any:
    """Import a module that defines an actor class, and return the class."""
    module = ModuleType(name)
    monkeypatch.setitem(sys.modules, name, module)
    exec(LATE, vars(module))
    return vars(module)["Late"]


async def test_error_names_actor_and_method() -> None:
    async with Node(discovery=[], hosts=[]) as node:
        with pytest.raises(Unreachable) as caught:
            await node.ref(Nowhere, 1).ping()
    error = caught.value
    assert (error.actor, error.method, error.certainty) == ("tests.Nowhere[1]", "ping", NOT_SENT)


async def test_a_class_can_be_called_right_after_its_import(monkeypatch: pytest.MonkeyPatch) -> None:
    cluster = new_cluster()
    async with (
        Node(cluster=cluster, discovery=[]) as first,
        Node(cluster=cluster, discovery=[Seeds([first.address])]) as node,
    ):
        late = import_late(monkeypatch, "late_asked")
        assert await asyncio.gather(*(node.ref(late, key).ping() for key in range(8))) == ["late"] * 8
        late = import_late(monkeypatch, "late_told")
        await tell(node.ref(late, 1).ping)
        late = import_late(monkeypatch, "late_streamed")
        assert [item async for item in node.ref(late, 1).count()] == [1]
        late = import_late(monkeypatch, "late_located")
        assert (await node.locate(node.ref(late, 1))).id in {first.id, node.id}
        late = import_late(monkeypatch, "late_spawned")
        assert await (await node.spawn(props(late))).ping() == "late"


async def test_a_node_that_hosts_nothing_fails_at_once_for_an_unhosted_class(monkeypatch: pytest.MonkeyPatch) -> None:
    async with Node(cluster=new_cluster(), discovery=[], hosts=[]) as node:
        late = import_late(monkeypatch, "late_nowhere")
        for call in (node.ref(late, 1).ping(), node.spawn(props(late)), node.locate(node.ref(late, 1))):
            with pytest.raises(Unreachable, match="no member of the cluster hosts late_nowhere:Late"):
                await call
