"""The declared RPC methods, and the loop that repeats calls between nodes."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from functools import partial
from typing import Any

import pytest

from ringcast import CallError, CodecError, Node, NodeStopped
from ringcast.errors import NOT_SENT
from ringcast.runtime.routing.node_calls import AT_ONCE, TryAgain
from ringcast.runtime.transport import rpc
from ringcast.testing import cluster, simulated

SILENCE = CallError("no reply", certainty=NOT_SENT)


def scripted(*outcomes: object) -> tuple[Callable[[], Awaitable[Any]], list[float]]:
    """Return an attempt that ends in these ways, and the times at which it was made."""
    times: list[float] = []
    now = asyncio.get_running_loop().time
    start = now()

    async def attempt() -> Any:
        times.append(round(now() - start, 2))
        if isinstance(outcome := outcomes[len(times) - 1], Exception):
            raise outcome
        return outcome

    return attempt, times


@simulated
async def test_an_attempt_is_repeated_after_the_pause_that_it_asks_for() -> None:
    async with cluster(1) as c:
        attempt, times = scripted(SILENCE, AT_ONCE, TryAgain(5), TryAgain(), False)
        assert await c.node(0).node._parts.node_calls.repeat(attempt, iter([1.0, 2.0])) is False
        assert times == [0, 1, 1, 6, 8]


@simulated
async def test_an_attempt_is_given_up_when_its_pauses_or_its_condition_end() -> None:
    async with cluster(1) as c:
        node_calls = c.node(0).node._parts.node_calls
        attempt, times = scripted(*[TryAgain()] * 9)
        assert (await node_calls.repeat(attempt, iter([1.0])), len(times)) == (None, 2)
        assert (await node_calls.repeat(attempt, 1.0, while_=lambda: len(times) < 5), len(times)) == (None, 5)
        with pytest.raises(CodecError):
            await node_calls.repeat(scripted(CodecError("malformed"))[0], 1.0)
        with pytest.raises(CallError):
            await node_calls.repeat(scripted(SILENCE)[0], 1.0, despite=())


@simulated
async def test_a_view_ends_the_usual_pause_and_a_stopped_node_the_loop() -> None:
    async with cluster(2) as c:
        node_calls = c.node(0).node._parts.node_calls

        async def repeat(_: object, **options: Any) -> Any:
            return await node_calls.repeat(scripted(TryAgain(), "done")[0], 600.0, **options)

        usual = asyncio.create_task(c.node(0).run(repeat))
        sleeping = asyncio.create_task(c.node(0).run(partial(repeat, wait=asyncio.sleep)))
        await c.leave(1)
        assert await asyncio.wait_for(usual, 30) == "done"
        assert not sleeping.done()
        assert await sleeping == "done"
    with pytest.raises(NodeStopped):
        await node_calls.repeat(scripted(SILENCE)[0], 1.0)


@simulated
async def test_an_rpc_method_is_offered_by_the_members_that_announce_its_feature() -> None:
    async with cluster(2) as c:
        node_calls, peer = c.node(0).node._parts.node_calls, c.node(1).id
        assert node_calls.can_call(peer, rpc.HALT_RUN)
        assert node_calls.can_call(peer, rpc.HALT)
        assert not node_calls.can_call(peer, rpc.RpcMethod[[], None]("later", feature="of a later release"))
        assert not node_calls.can_call("no member", rpc.HALT)


@simulated
async def test_a_notification_arrives_and_leaves_no_call_behind_unless_it_is_large() -> None:
    note: rpc.RpcMethod[[bytes], None] = rpc.RpcMethod("note")
    arrived: list[bytes] = []

    async def on_note(payload: bytes) -> None:
        arrived.append(payload)

    async def calls_made(node: Node, payload: bytes) -> int:
        before = node._parts.router.number
        node._parts.node_calls.notify(c.node(1).id, note(payload))
        node._parts.node_calls.notify("no member", note(payload))
        await asyncio.sleep(1)
        return node._parts.router.number - before

    async with cluster(2) as c:
        c.node(1).node._parts.node_calls.serve(note, on_note)
        await c.node(0).run(partial(calls_made, payload=b"connect"))
        assert await c.node(0).run(partial(calls_made, payload=b"small")) == 0
        assert await c.node(0).run(partial(calls_made, payload=bytes(1 << 20))) == 1
        assert arrived == [b"connect", b"small", bytes(1 << 20)]
