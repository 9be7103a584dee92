"""A call that expires while its actor waits for a restart names the failure, and the time to the restart."""

from __future__ import annotations

import asyncio

import pytest

from ringcast import NOT_SENT, Actor, Backoff, CallTimeout, Fatal, Node, OneForOne, props, tell, using
from ringcast.testing import cluster, simulated

SLOW_RESTARTS = OneForOne(backoff=Backoff(first=20, limit=20, jitter=0))


class UnprintableError(Exception):
    def __str__(self) -> str:
        raise AttributeError("message")


class FailingReader(Actor, supervision=SLOW_RESTARTS):
    async def fail(self, is_printable: bool = True) -> None:
        raise LookupError("offset 7 is out of range") if is_printable else UnprintableError()

    async def work(self, seconds: float = 0) -> None:
        await asyncio.sleep(seconds)


class SlowRestarter(Actor):
    async def on_start(self) -> None:
        await asyncio.sleep(10)

    async def on_stop(self, reason: str) -> None:
        await asyncio.sleep(3)

    async def fail(self) -> None:
        raise Fatal("the port is gone")

    async def work(self) -> None:
        """Do nothing."""


async def timeout_of(ref: FailingReader | SlowRestarter, seconds: float = 2) -> str:
    with pytest.raises(CallTimeout) as caught:
        await using(ref, timeout=seconds).work()
    assert caught.value.certainty is NOT_SENT
    return str(caught.value)


@simulated
async def test_callers_on_both_nodes_learn_the_failure_until_the_actor_is_back() -> None:
    async def use(node: Node) -> None:
        reader = node.ref(FailingReader, "a")
        await reader.work()
        await tell(reader.fail)
        text = await timeout_of(reader)
        assert "after it failed with LookupError: offset 7 is out of range" in text
        assert "restarts in 18." in text or "restarts in 17." in text
        assert "raise the timeout" not in text

        await reader.work()
        await tell(reader.work, 5)
        text = await timeout_of(reader)
        assert "queued behind work" in text
        assert "fail" not in text.replace("FailingReader", "").replace(__name__, "")

    async with cluster(2) as c:
        await c.node(0).run(use)
        await c.node(1).run(use)


@simulated
async def test_a_failure_whose_text_raises_is_named_by_its_class() -> None:
    async with cluster(1) as c:
        reader = c.ref(FailingReader, "a")
        await tell(reader.fail, False)
        assert "after it failed with UnprintableError" in await timeout_of(reader)


@simulated
async def test_a_spawned_actor_names_its_failure_while_it_stops_and_starts() -> None:
    async def use(node: Node) -> None:
        driver = await node.spawn(props(SlowRestarter), name="driver")
        await driver.work()
        await tell(driver.fail)
        assert "is still stopping, after it failed with Fatal: the port is gone" in await timeout_of(driver)
        assert "is restarting, after it failed with Fatal: the port is gone" in await timeout_of(driver, 5)

    async with cluster(1) as c:
        await c.node(0).run(use)
