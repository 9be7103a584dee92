"""A step's `timeout`, `backoff` and `retry_if`."""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from datetime import timedelta
from functools import partial
from typing import Any

import pytest

from ringcast import (
    Backoff,
    StepInterrupted,
    start,
)
from ringcast.testing import cluster, simulated
from tests.unit.runtime.durable.workflows.chats import (
    Chat,
    act,
    calls,
    forget,
    slow,
    story,
)

forgotten = pytest.fixture(autouse=True)(forget)


@story
async def policies(chat: Chat) -> list[Any]:
    def always(verdict: object) -> Callable[[Exception], object]:
        return lambda _: verdict

    async def outcome(name: str, *args: Any, **options: Any) -> str:
        try:
            return await chat.context.step(name, act, name, *args, **options)
        except Exception as error:
            return type(error).__name__

    return [
        await outcome("final", 0, 9, tries=5, retry_if=always(False)),
        await outcome("later", 0, 1, tries=5, retry_if=always(300)),
        await outcome("backoff", 0, 2, tries=5, backoff=Backoff(10, 3, 100, 0)),
        await outcome("slow", 60, tries=2, timeout=timedelta(seconds=5), retry_if=always(0)),
        await outcome("once", 60, tries=2, timeout=5, once=True),
        await outcome("wrong", 0, 9, tries=2, retry_if=always("soon")),
    ]


@simulated
async def test_a_policy_decides_on_each_try() -> None:
    async with cluster(1) as c:
        run = await start(c.ref(Chat, "a").run, policies)
        names = ["BusyError", "later", "backoff", "CallTimeout", StepInterrupted.__name__, "TypeError"]
        assert await run.result() == names
        steps = await run.steps()
        assert [step.tries for step in steps] == [1, 2, 3, 2, 1, 1] == [len(step.times) for step in steps]
        assert [round((step.ended or 0) - (step.began or 0)) for step in steps] == [0, 300, 40, 10, 5, 0]


@story
async def timed_kinds(chat: Chat) -> list[str]:
    async def hang(self: Chat) -> None:
        self.state.append("undone")
        await asyncio.sleep(60)

    errors: list[str] = []
    for name, call in [("method", hang.__get__(chat)), ("child", partial(chat.context.ref(Chat, "child").run, slow))]:
        try:
            await chat.context.step(name, call, timeout=10, tries=2)
        except TimeoutError as error:
            errors.append(str(error))
    return errors


@simulated
async def test_a_timeout_holds_for_a_method_and_a_child() -> None:
    async with cluster(1) as c:
        errors = await (await start(c.ref(Chat, "a").run, timed_kinds)).result()
        assert ["try 2 of its step" in error for error in errors] == [True, True]
        assert (await c.ref(Chat, "a").notes(), calls["one"]) == ([], 1)
