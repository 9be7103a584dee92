"""A task factory can be made to wrap a coroutine without running it."""

from __future__ import annotations

import asyncio
from typing import Any

from ringcast.interpreter.sentry_tasks import is_sentrys, wrapped_by_sentry


async def test_the_wrapper_of_a_factory_is_taken_before_it_has_started() -> None:
    events: list[str] = []

    def factory(loop: asyncio.AbstractEventLoop, coro: Any) -> asyncio.Task[Any]:
        async def wrapper() -> Any:
            events.append("wrapped")
            return await coro

        return asyncio.Task(wrapper(), loop=loop, name="traced")

    wrapper, name = wrapped_by_sentry(factory, asyncio.sleep(0, "result"))
    await asyncio.sleep(0)
    assert (name, events, is_sentrys(factory)) == ("traced", [], False)
    assert (await wrapper, events) == ("result", ["wrapped"])
