"""Clients and limited nodes reach only exposed tasks, and nodes without pickle run only declared ones."""

from __future__ import annotations

import asyncio
import os
import sys
import time
import types
from collections.abc import AsyncIterator, Callable
from functools import partial
from pathlib import Path
from typing import Any

import pytest
import pytest_asyncio

from ringcast import ActorName, Client, CodecError, Identity, Node, NodeConfig, NodeStopped, NotAllowed, Seeds
from ringcast.runtime.links import revocation
from ringcast.runtime.tasks.relaying import exposed
from ringcast.security import audit
from ringcast.security.credential import issue
from ringcast.security.private import write_private
from tests.unit.runtime.outside import Outside, outside
from tests.unit.runtime.places import eventually
from tests.unit.runtime.tasks import work

pytestmark = pytest.mark.asyncio(loop_scope="module")
ALLOW = ["work.add", "work.wait", "work.nap", "posix.*"]
denied: set[str] = set()


def authorize(caller: Identity, actor: ActorName, method: str) -> bool:
    return f"{actor.class_name}.{method}" not in denied


@pytest_asyncio.fixture(scope="module", loop_scope="module")
async def place(tmp_path_factory: pytest.TempPathFactory) -> AsyncIterator[Outside]:
    config = NodeConfig(task_slots=1, pickle=False, profile="wan")
    with pytest.MonkeyPatch.context() as patch:
        for module in (revocation, exposed):
            patch.setattr(module, "PAUSE", 0.02)
        async with outside(tmp_path_factory.mktemp("secret"), remote=False, authorize=authorize, config=config) as made:
            yield made


def joining(place: Outside, secret: Any) -> Node:
    config = NodeConfig(task_slots=0, profile="wan")
    return Node(cluster=place.cluster, secret=secret, discovery=[Seeds([place.gateway.address])], config=config)


@pytest_asyncio.fixture(scope="module", loop_scope="module", params=["client", "limited node"])
async def caller(
    place: Outside, request: pytest.FixtureRequest, tmp_path_factory: pytest.TempPathFactory
) -> AsyncIterator[Client | Node]:
    file = tmp_path_factory.mktemp("credential") / "edge"
    write_private(
        file, issue(place.secret, place.cluster, "node", "edge", now=time.time(), ttl=600, allow=ALLOW).render()
    )
    made = place.client(credential=place.credential(allow=ALLOW)) if request.param == "client" else joining(place, file)
    async with made:
        yield made


async def test_exposed_tasks_run(caller: Client | Node) -> None:
    assert await caller.submit(work.add, (1,), other=(2,)) == (1, 2)
    assert await caller.map(partial(work.add, 10), range(300)) == list(range(10, 310))
    assert await asyncio.wrap_future(caller.executor().submit(work.add, b"a" * 70_000, b"b")) == b"a" * 70_000 + b"b"
    with pytest.raises(TypeError) as raised:
        await caller.submit(work.add, "text")
    assert ("work.py" in repr(vars(raised.value))) == isinstance(caller, Node)


async def test_unexposed_tasks_are_refused(
    caller: Client | Node, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("RINGCAST_AUDIT_LOG", str(log := tmp_path / "audit"))
    monkeypatch.setattr(audit, "_periods", {})
    refused: dict[Any, str] = {os.getpid: "not exposed", work.nap: "not exposed", work.fail_on_three: "credential"}
    for function, reason in refused.items():
        with pytest.raises(NotAllowed, match=reason):
            await caller.submit(function)
        assert function.__name__ in log.read_text()
    with pytest.raises(NotAllowed, match="options"):
        await caller.tasks(slots=2).submit(work.add, 1)
    with pytest.raises(NotAllowed, match="keep"):
        await caller.put(1)
    with pytest.raises(CodecError):
        await caller.submit(work.add, object())


async def test_cancelling_and_revoking_end_a_task(caller: Client | Node) -> None:
    work.runs.clear()
    cancelled, revoked = caller.submit(work.wait, "a", 600), caller.submit(work.wait, "b", 600)
    await eventually(lambda: len(work.runs) == 2, 30)
    cancelled.cancel()
    await eventually(lambda: ("ended", "a") in work.runs, 30)
    denied.add(f"{work.__name__}.wait")
    for refused in (revoked, caller.submit(work.wait, "c", 0)):
        with pytest.raises(NotAllowed, match="authorize"):
            await refused
    denied.clear()
    await eventually(lambda: ("ended", "b") in work.runs, 30)
    assert "c" not in work.runs


async def test_a_clients_task_outlasts_a_connection_but_not_the_client(place: Outside) -> None:
    work.runs.clear()
    async with place.client(credential=place.credential("other")) as client:
        pending = client.submit(work.wait, "a", 600)
        await eventually(lambda: "a" in work.runs, 30)
        next(link for link in place.gateway._parts.client_listener.links if link.client.name == "other").close("test")
        await eventually(lambda: work.runs.count("a") == 2, 30)
    with pytest.raises(NodeStopped):
        await pending
    await eventually(lambda: work.runs.count(("ended", "a")) == 2, 30)
    assert place.gateway.stats()["client_calls_pending"] == 0


async def test_a_node_without_pickle_runs_declared_tasks(place: Outside, monkeypatch: pytest.MonkeyPatch) -> None:
    module: Any = types.ModuleType("not_importable")
    monkeypatch.setitem(sys.modules, module.__name__, module)
    exec("from ringcast import task\n@task\ndef make(plain): return 1 if plain else object()", module.__dict__)
    async with joining(place, place.secret.render().encode()) as member:
        make: Callable[[Any], object] = module.make
        one, bad_result, bad_item = await member.map(make, [True, False, object()], return_exceptions=True)
        assert (one, bad_result.__class__, bad_item.__class__) == (1, CodecError, CodecError)
        assert await (await member.tasks(keep=True).submit(work.add, await member.put(1))) == 2
        with pytest.raises(KeyError):
            await member.submit(work.fail_on_three, 3)
        with pytest.raises(NotAllowed, match="@task"):
            await member.submit(os.getpid)
        monkeypatch.setattr(work.nap, "__qualname__", "unknown_there")
        with pytest.raises(NotAllowed, match="has imported"):
            await member.map(work.nap, [1])
