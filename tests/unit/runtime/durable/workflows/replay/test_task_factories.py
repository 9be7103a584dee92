"""A workflow decides alike and leaves memory under the application's task factory, whenever that was set."""

from __future__ import annotations

import asyncio
from collections.abc import Iterator
from typing import Any

import pytest
import sentry_sdk
from sentry_sdk.integrations.asyncio import patch_asyncio

from ringcast import Node, start, using
from ringcast.runtime.durable.workflows.lifecycle import wakeup_planner
from ringcast.runtime.durable.workflows.replay import idleness
from tests.unit.runtime.durable.workflows.trips import Trip, use


def wrapping_factory() -> None:
    """Set a factory that wraps each coroutine, and calls the factory that was there."""
    loop = asyncio.get_running_loop()
    previous: Any = loop.get_task_factory()

    def factory(loop: asyncio.AbstractEventLoop, coro: Any, **options: Any) -> Any:
        async def wrapper() -> Any:
            return await coro

        task: asyncio.Task[Any] = (
            previous(loop, wrapper(), **options) if previous else asyncio.Task(wrapper(), loop=loop, **options)
        )
        task.add_done_callback(lambda _: coro.close())
        return task

    loop.set_task_factory(factory)


@pytest.fixture(autouse=True)
def quick_to_idle(monkeypatch: pytest.MonkeyPatch) -> Iterator[None]:
    monkeypatch.setattr(idleness, "QUIET", 0.01)
    monkeypatch.setattr(wakeup_planner, "CHECK_INTERVAL", 0.02)
    yield
    assert not sentry_sdk.is_initialized(), "the factory alone is set, so nothing can be sent"


@pytest.mark.parametrize("install", [patch_asyncio, wrapping_factory])
@pytest.mark.parametrize("when", ["before the node", "after its first call"])
async def test_a_run_waits_and_keeps_the_order_of_its_tasks(install: Any, when: str, tmp_path: Any) -> None:
    orders: list[list[str]] = []

    async def script(trip: Trip) -> None:
        offers = {asyncio.create_task(trip._do(f"offer {number}")) for number in range(12)}
        await asyncio.gather(*offers)
        orders.append([offer.result() for offer in offers])
        asyncio.create_task(asyncio.sleep(1000)).cancel()
        await asyncio.gather(trip._wait("paid"), trip._wait("packed"))

    use(script)
    loop = asyncio.get_running_loop()
    store = f"sqlite:///{tmp_path}/store.db"
    try:
        if when == "before the node":
            install()
        async with Node(discovery=[], store=store) as node:
            if when != "before the node":
                await node.ref(Trip, 0).note("warm")
                install()
                await asyncio.gather(*(node.ref(Trip, number).note("traffic") for number in range(2, 10)))
            run = await start(using(node.ref(Trip, 1), idempotency_key="k").lenient)
            async with asyncio.timeout(20):
                while await run.status() != "waiting":  # noqa: ASYNC110
                    await asyncio.sleep(0.02)
    finally:
        loop.set_task_factory(None)

    async with Node(discovery=[], store=store) as node:  # without the factory
        await node.ref(Trip, 1).note("wake")
    if install is patch_asyncio or when != "before the node":  # otherwise that factory makes the tasks itself
        assert orders == [orders[0]] * 2
