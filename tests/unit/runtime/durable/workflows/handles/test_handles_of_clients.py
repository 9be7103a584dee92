"""Clients use handles within their own keys and rights."""

from __future__ import annotations

import asyncio

import pytest

from ringcast import (
    ActorName,
    Identity,
    NotAllowed,
    RunHandle,
    start,
    using,
)
from ringcast.testing import cluster, simulated
from tests.unit.runtime.durable.workflows.chats import (
    Chat,
    credential,
    forget,
    seen,
    slow,
)

forgotten = pytest.fixture(autouse=True)(forget)


@simulated(tls=True)
async def test_a_client_sees_no_run_by_the_key_of_another_and_the_hook_judges_each_operation() -> None:
    def authorize(caller: Identity, actor: ActorName, method: str) -> bool:
        seen.append((method, actor.run_verb))
        assert actor in {ActorName(actor.class_name, actor.key)}
        return not (caller.name == "bob" and actor.run_verb == "cancel")

    async with cluster(2, authorize=authorize) as c:
        ann, bob = [(await c.client(credential=credential(name))).ref(Chat, "a") for name in ("ann", "bob")]
        own = await start(using(ann, idempotency_key="k").run, slow)
        shared = await start(using(c.ref(Chat, "a"), idempotency_key="s").run, slow)
        asked = asyncio.ensure_future(using(c.ref(Chat, "a"), idempotency_key="p", timeout=300).run(slow))
        for status in ("waiting", "done"):
            await asyncio.sleep(60)
            ids = (ann, "k"), (c.ref(Chat, "a"), "k"), (bob, "s"), (bob, "k"), (bob, "client ann: k"), (bob, "p")
            assert [await RunHandle(ref.run, id).status() for ref, id in ids] == [status] * 3 + [None] * 3
        with pytest.raises(NotAllowed, match="authorize refused"):
            await RunHandle(bob.run, shared.id).cancel()
        with pytest.raises(NotAllowed, match="not exposed"):
            await start(ann.closed)
        assert (own.id, await asked, {method for method, _ in seen}) == ("k", "two", {"run", "closed"})
        assert [event async for event in RunHandle(ann.run, "k").follow()] == []
