"""Code that calls through `own_node` has exactly the rights of its node, and a client gains none through it."""

from __future__ import annotations

import asyncio
import os
import time
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path
from typing import Any, cast

import psycopg
import pytest

from ringcast import (
    Actor,
    Client,
    CodecError,
    Identity,
    Labels,
    Node,
    NodeConfig,
    NotAllowed,
    RingcastError,
    Seeds,
    job,
    own_node,
    props,
    task,
    using,
)
from ringcast.security.credential import issue
from ringcast.security.identity import NODE
from ringcast.security.private import write_private
from ringcast.security.secret import Secret, new_key
from ringcast.stores import MemoryStore
from tests import servers
from tests.unit.runtime.clients import workplace
from tests.unit.runtime.clients.workplace import Notes, blocking, run_in
from tests.unit.runtime.places import new_cluster

pytestmark = pytest.mark.slow

SECRET = Secret((new_key(1_700_000_000),))

me = own_node()


class Vault(Actor, placement=Labels(role="vault")):
    async def balance(self) -> int:
        return 5

    async def empty(self) -> None:
        pass

    async def keep(self, value: object) -> None:
        pass


@job(name="rights.square")
async def square(number: int) -> int:
    return number * number


class OnlyPickled:
    __slots__ = ()

    def __reduce__(self) -> tuple[Any, ...]:
        return OnlyPickled, ()


@asynccontextmanager
async def beside_a_vault(vault_options: dict[str, Any], **options: Any) -> AsyncIterator[Node]:
    """Yield a node with `options`, whose cluster has another node that alone hosts the vault."""
    common: dict[str, Any] = {"cluster": new_cluster(), "secret": SECRET.render().encode()}
    common["store"] = options.pop("store", None) or MemoryStore()
    if "allow" in options:
        made = issue(SECRET, common["cluster"], NODE, "edge", now=time.time(), ttl=600, allow=options.pop("allow"))
        write_private(options["secret"], made.render())
    async with (
        Node(**common, discovery=[], hosts=[__name__], labels={"role": "vault"}, **vault_options) as vault,
        Node(**common | options, discovery=[Seeds([vault.address])], hosts=[workplace]) as node,
    ):
        await node.wait_for_members(2, 30)
        await vault.wait_for_members(2, 30)
        yield node


def attempts(client: Any) -> dict[str, Any]:
    """Return what to try, as functions without arguments. They return coroutines if `client` is a node."""
    vault = using(client.ref(Vault, 1), timeout=20)
    call: Any = me.call if client is me else lambda method, *args: method(*args)
    return {
        "balance": lambda: call(vault.balance),
        "empty": lambda: call(vault.empty),
        "pickle": lambda: call(vault.keep, OnlyPickled()),
        "stop": lambda: client.stop(vault),
        "queue": lambda: call(client.topic("news", str).publish, "hello"),
    }


@blocking
def outcomes_of_blocking_code() -> dict[str, str]:
    outcomes: dict[str, str] = {}
    for name, attempt in attempts(me).items():
        try:
            attempt()
            outcomes[name] = "done"
        except RingcastError as error:
            outcomes[name] = type(error).__name__
    return outcomes


async def outcomes_of_node(node: Node) -> dict[str, str]:
    results = [await asyncio.gather(attempt(), return_exceptions=True) for attempt in attempts(node).values()]
    names = [type(result).__name__ if isinstance(result, Exception) else "done" for (result,) in results]
    return dict(zip(attempts(node), names, strict=True))


@blocking
def id_of_keyed_job() -> str:
    run = me.enqueue(square.using(idempotency_key="once"), 3)
    assert me.call(run.result) == 9
    return run.id


async def test_a_limited_nodes_object_has_its_patterns_and_its_idempotency_keys(tmp_path: Path) -> None:
    allow = ["Vault.balance", "Vault.keep", f"{square.name}.*"]
    async with beside_a_vault({}, secret=tmp_path / "credential", allow=allow) as node:
        outcomes = await run_in("object", node, outcomes_of_blocking_code)
        assert outcomes == await outcomes_of_node(node)
        assert [name for name, outcome in outcomes.items() if outcome == "done"] == ["balance"]

        own = await node.enqueue(square.using(idempotency_key="once"), 3)
        assert await run_in("object", node, id_of_keyed_job) == own.id


@blocking
def send_jobs(address: str) -> list[str]:
    with psycopg.connect(address) as connection:
        return [me.send(connection, square, 4), me.send(connection, square.using(idempotency_key="once"), 5)]


async def test_a_limited_nodes_object_sends_jobs_as_that_node_does(tmp_path: Path) -> None:
    limits: dict[str, Any] = {"secret": tmp_path / "credential", "allow": [f"{square.name}.*"]}
    with servers.postgresql_server() as server:
        async with beside_a_vault({}, store=server.address, **limits) as node:
            plain, keyed = await run_in("object", node, send_jobs, server.address)
            assert await node.job_handle(square, plain).result() == 16
            assert await node.job_handle(square, keyed).result() == 25
            async with await psycopg.AsyncConnection.connect(server.address) as connection:
                assert await node.send(connection, square.using(idempotency_key="once"), 5) == keyed


@pytest.mark.parametrize("place", ["object", "task"])
@pytest.mark.parametrize("options", [{"config": NodeConfig(pickle=False)}, {"tls": False}], ids=["pickle", "tls"])
async def test_a_worker_sends_no_pickle_where_its_node_would_not(place: str, options: dict[str, Any]) -> None:
    async with beside_a_vault(options, **options) as node:
        outcomes = await run_in(place, node, outcomes_of_blocking_code)
        assert outcomes == await outcomes_of_node(node)
        assert (outcomes["empty"], outcomes["pickle"]) == ("done", CodecError.__name__)


async def test_an_authorize_hook_sees_the_workers_node() -> None:
    callers: set[str] = set()

    def authorize(caller: Identity, actor: object, method: str) -> bool:
        callers.add(caller.name)
        return method != "empty"

    async with beside_a_vault({"authorize": authorize}) as node:
        outcomes = await run_in("object", node, outcomes_of_blocking_code)
        assert outcomes == await outcomes_of_node(node)
        assert (outcomes["balance"], outcomes["empty"]) == ("done", NotAllowed.__name__)
    assert callers == {node.id}


@task(expose=True)
def note_for_a_client(line: str) -> tuple[int, str | None]:
    notes = me.ref(Notes, "of clients")
    me.stop(me.spawn(props(Notes)))
    return me.call(notes.add, line), me.call(notes.caller_name)


def not_exposed() -> int:
    return os.getpid()


async def test_an_exposed_task_has_the_nodes_rights_and_its_client_gains_none() -> None:
    cluster = new_cluster()
    async with Node(cluster=cluster, discovery=[]) as node, Client(node.address, cluster=cluster) as client:
        notes = node.ref(Notes, "of clients")
        assert tuple(await client.submit(note_for_a_client, "hello")) == (1, await notes.caller_name())
        with pytest.raises(NotAllowed):
            await client.ref(Notes, "of clients").add("directly")
        for function in (not_exposed, me.call, own_node):
            with pytest.raises((NotAllowed, TypeError)):
                await client.submit(cast("Any", function))
        assert await notes.read() == ["hello"]
