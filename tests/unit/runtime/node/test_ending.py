"""A node that ends while its application goes on, and a node whose loop a debugger holds."""

from __future__ import annotations

import asyncio
import io
import multiprocessing
import pdb
import signal
import sys
import time
from collections.abc import Iterator

import pytest

from ringcast import Actor, Node, NodeConfig
from tests.unit.runtime.places import eventually, new_cluster


class Slow(io.StringIO):
    """The keyboard of a user who thinks for a while, and then continues."""

    def readline(self, size: int = -1, /) -> str:  # type: ignore[override]
        time.sleep(4)
        return "continue\n"


class Cart(Actor):
    async def look(self) -> None:
        debugger = pdb.Pdb(stdin=Slow(), stdout=io.StringIO(), nosigint=True, readrc=False)
        debugger.reset()
        try:
            raise LookupError
        except LookupError as error:
            debugger.interaction(None, error.__traceback__)

    async def total(self) -> int:
        return 0


@pytest.fixture
def signals() -> Iterator[list[int]]:
    """Handle SIGTERM as a server does, and list its arrivals."""
    arrived: list[int] = []
    before = signal.signal(signal.SIGTERM, lambda number, _: arrived.append(number))
    yield arrived
    signal.signal(signal.SIGTERM, before)


@pytest.fixture
def no_handler() -> Iterator[None]:
    """Leave SIGTERM unhandled, also under coverage, which has a handler of its own."""
    before = signal.signal(signal.SIGTERM, signal.SIG_DFL)
    yield
    signal.signal(signal.SIGTERM, before)


@pytest.mark.parametrize("how", ["stuck", pytest.param("drained", marks=pytest.mark.slow)])
async def test_the_server_is_told_to_stop_when_its_node_has_ended(how: str, signals: list[int]) -> None:
    node = Node(cluster=new_cluster(), discovery=[])
    async with node.lifespan(None):
        if how == "stuck":
            node._instance.give_up()
        else:
            drain = "-m", "ringcast", "drain", node.id, "--node", node.address, "--cluster", node.cluster
            await (await asyncio.create_subprocess_exec(sys.executable, *drain)).wait()
        await eventually(lambda: signals == [signal.SIGTERM], 20)


async def test_no_signal_is_sent_if_the_application_leaves_or_has_no_lifespan(signals: list[int]) -> None:
    node = Node(cluster=new_cluster(), discovery=[])
    async with node.lifespan(None):
        await node.leave()
    async with Node(cluster=new_cluster(), discovery=[]) as other:
        other._instance.give_up()
        await eventually(lambda: not other.ready)
    assert signals == []


def work_without_a_handler(cluster: str) -> None:
    async def serve() -> None:
        node = Node(cluster=cluster, discovery=[])
        async with node.lifespan(None):
            node._instance.give_up()
            await asyncio.sleep(30)

    signal.signal(signal.SIGTERM, signal.SIG_DFL)
    asyncio.run(serve())


@pytest.mark.slow
def test_a_worker_without_a_handler_ends_with_its_node() -> None:
    worker = multiprocessing.get_context("spawn").Process(target=work_without_a_handler, args=(new_cluster(),))
    worker.start()  # as Hypercorn starts its workers
    worker.join()
    assert worker.exitcode == -signal.SIGTERM


@pytest.mark.usefixtures("no_handler")
async def test_a_process_that_is_no_server_is_not_killed() -> None:
    node = Node(cluster=new_cluster(), discovery=[])
    async with node.lifespan(None):
        events = node.events()
        node._instance.give_up()
        async for _ in events:
            pass
    assert not node.ready


@pytest.mark.slow
async def test_a_node_outlasts_a_debugger_s_prompt() -> None:
    async with Node(cluster=new_cluster(), discovery=[], config=NodeConfig(stuck_after=3)) as node:
        await node.ref(Cart, "ann").look()
        await asyncio.sleep(0.3)
        assert await node.ref(Cart, "ann").total() == 0
        assert node.ready
