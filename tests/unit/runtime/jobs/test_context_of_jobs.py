"""An async job can use ``current_run().context`` as a handler uses its own."""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import Awaitable, Callable, Generator
from typing import Any

import pytest

from ringcast import Actor, Backoff, Context, DurableActor, current_run, job, props
from ringcast.testing import cluster, simulated

events: list[Any] = []


class Notes(DurableActor[int], name="context.Notes"):
    def initial_state(self) -> int:
        return 0

    async def add(self, note: str) -> str:
        events.append(note)
        return note


class Child(Actor):
    async def ping(self) -> str:
        return "pong"

    async def on_stop(self, reason: str) -> None:
        events.append("the child has stopped")


async def attributes(context: Context) -> Any:
    return [isinstance(context, Context), context.parent, context.children, context.caller, bool(context.message_id)]


async def refs(context: Context) -> Any:
    return await context.ref(Notes, 0).add("called")


async def shared_objects(context: Context) -> Any:
    async with context.lock("printer"):
        await context.topic("news", str).publish("hello")
        await context.dict("prices", int).set("tea", 3)
        return await context.dict("prices", int).get("tea")


async def turn(context: Context) -> None:
    async with context.turn():
        await context.ref(Notes, 0).add("in a turn")


async def send(context: Context) -> None:
    with pytest.raises(TypeError, match=r"is a job: call the actor, or enqueue a follow-up"):
        await context.send(context.ref(Notes, 0).add, "sent")


async def task(context: Context) -> Any:
    return await context.create_task(refs(context))


async def task_left_behind(context: Context) -> None:
    async def later() -> None:
        await asyncio.sleep(3)
        await turn(context)

    context.create_task(later())


async def failing_task(context: Context) -> None:
    async def fail() -> None:
        await asyncio.sleep(0.05)
        raise KeyError

    events.append("attempt")
    context.create_task(fail())
    await asyncio.sleep(0.1)


async def enter(context: Context) -> Any:
    @contextlib.contextmanager
    def resource() -> Generator[str]:
        yield "open"
        events.append("closed")

    return await context.enter(resource())


async def isolate(context: Context) -> Any:
    text = await context.isolate(str, "quiet")
    return await text.call(str.upper)


async def spawn(context: Context) -> Any:
    child = await context.spawn(props(Child))
    await context.watch(child)
    return await child.ping()


async def until(context: Context) -> Any:
    return await context.until(lambda: "true", timeout=0.5)


EVENTS: dict[Callable[[Context], Awaitable[Any]], list[Any]] = {
    attributes: [[True, None, {}, None, True]],
    refs: ["called", "called"],
    shared_objects: [3],
    turn: ["in a turn", None],
    send: [None],
    task: ["called", "called"],
    task_left_behind: ["in a turn", None],
    failing_task: ["attempt", None],
    enter: ["open", "closed"],
    isolate: ["QUIET"],
    spawn: ["pong", "the child has stopped"],
    until: ["true"],
}
"""The effects of each use, and its result."""

USES = {use.__name__: use for use in EVENTS}


def own_context() -> Context:
    this_run = current_run()
    assert this_run is not None
    return this_run.context


@job(name="context.using")
async def using_context(use: str) -> Any:
    return await USES[use](own_context())


@pytest.mark.parametrize("use", USES)
@simulated
async def test_each_use_has_its_result_and_effects(use: str) -> None:
    events.clear()
    async with cluster(1, hosts=[__name__]) as c:
        await c.degrade_store(delay=0.002)
        handle = await c.enqueue(using_context, use)
        await asyncio.sleep(10)
        events.append(await handle.result())
    assert sorted(events, key=repr) == sorted(EVENTS[USES[use]], key=repr)


@job(name="context.fenced", tries=2, backoff=Backoff(first=60, limit=60))
async def fenced() -> None:
    first = own_context().epoch
    await asyncio.sleep(2)
    events.append((first, own_context().epoch))
    if len(events) == 1:
        raise ConnectionError


@simulated
async def test_the_epoch_stays_during_an_attempt_and_rises_with_the_next_one() -> None:
    events.clear()
    async with cluster(1, hosts=[__name__]) as c:
        await c.enqueue(fenced)
        await c.until(lambda: len(events) == 2, 120, "the second attempt")
    (at_start, at_end), (of_retry, _) = events
    assert at_start == at_end < of_retry
