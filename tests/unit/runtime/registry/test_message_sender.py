"""How many requests the registry's replication takes, and that a deletion which waits still arrives."""

from __future__ import annotations

import asyncio
from collections import Counter
from typing import Any

import pytest

from ringcast import Actor, Node, props
from ringcast.runtime.registry import message_sender
from ringcast.runtime.registry.replication.following import ReplicaFollower
from ringcast.runtime.routing.node_calls import NodeCalls
from ringcast.testing import cluster, simulated

SPAWNS = 30


class Child(Actor):
    async def ping(self) -> int:
        return 1


@simulated
async def test_requests_for_a_spawn_and_a_stop(monkeypatch: pytest.MonkeyPatch) -> None:
    requests = Counter[str]()
    deleted: list[object] = []
    send = NodeCalls._send
    on_forget = ReplicaFollower.on_forget

    def counted_send(self: NodeCalls, node: str, request: Any, seconds: float | None) -> Any:
        requests[request.method] += 1
        return send(self, node, request, seconds)

    def counted_forget(self: ReplicaFollower, message: Any) -> Any:
        deleted.extend(message.rows)
        return on_forget(self, message)

    async def story(node: Node) -> None:
        monkeypatch.setattr(NodeCalls, "_send", counted_send)
        monkeypatch.setattr(ReplicaFollower, "on_forget", counted_forget)
        for _ in range(SPAWNS):
            child = await node.spawn(props(Child), name="one")
            assert await child.ping() == 1
            await node.stop(child)
        await asyncio.sleep(2 * message_sender.DELETION_WAIT)

    async with cluster(3) as c:
        await c.node(0).run(story)
        assert requests["register"] + requests["register_and_acknowledge"] <= 5 * SPAWNS
        assert "register_and_acknowledge" in requests
        assert len(deleted) == 2 * SPAWNS
