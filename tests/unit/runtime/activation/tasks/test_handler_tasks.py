"""The tasks that handlers start end with their activation, however they were created."""

from __future__ import annotations

import asyncio
import contextvars
import threading
from collections.abc import AsyncIterator
from concurrent.futures import Future, ThreadPoolExecutor
from functools import partial
from typing import Any

import pytest

from ringcast import Actor, Backoff, Node, OneForOne, props, tell
from ringcast.interpreter import thread_starts
from ringcast.runtime.activation.tasks import handler_tasks
from tests.unit.runtime.places import Place, eventually, gates

Task = asyncio.Task[Any]


class Starter(Actor, supervision=OneForOne(backoff=Backoff(first=0.001))):
    async def start(self, how: str) -> None:
        forever = asyncio.Event().wait()
        context = {"apart": contextvars.Context(), "copied": contextvars.copy_context()}.get(how)
        gates.seen.append(asyncio.Task(forever) if how == "direct" else asyncio.create_task(forever, context=context))

    async def trip(self) -> None:
        raise RuntimeError("tripped")


@pytest.fixture
async def crowd(monkeypatch: pytest.MonkeyPatch) -> AsyncIterator[asyncio.Event]:
    """Fill the loop with tasks, which end when the event is set."""
    monkeypatch.setattr(handler_tasks, "SWEEP_DELAY", 0.05)
    leave = asyncio.Event()
    tasks = [asyncio.create_task(leave.wait()) for _ in range(1000)]
    yield leave
    leave.set()
    await asyncio.wait(tasks)
    asyncio.get_running_loop().set_task_factory(None)


async def started(ref: Starter, how: str = "plain") -> Task:
    await ref.start(how)
    task: Task = gates.seen.pop()
    return task


async def end_an_actor(node: Node) -> object:
    """Return the loop's task factory after an activation has ended."""
    await node.stop(await node.spawn(props(Starter)))
    return asyncio.get_running_loop().get_task_factory()


async def test_other_tasks_are_made_as_without_a_node(here: Place) -> None:
    await end_an_actor(here.node)
    own = asyncio.sleep(0)
    assert asyncio.create_task(own).get_coro() is own
    assert "Event.wait()" in repr(await started(here.node.ref(Starter, "a")))
    await here.node.leave()
    assert asyncio.get_running_loop().get_task_factory() is None


@pytest.mark.usefixtures("crowd")
async def test_only_the_tasks_of_the_ending_activation_are_cancelled(here: Place) -> None:
    ref = here.node.ref(Starter, "a")
    own = [await started(ref)]
    await end_an_actor(here.node)
    own += [await started(ref), await started(ref, "copied")]
    others = [await started(ref, "apart"), await started(here.node.ref(Starter, "b"))]
    await here.node.stop(ref)
    assert all(task.cancelled() for task in own)
    assert [task.cancel() for task in others] == [True, True]


@pytest.mark.usefixtures("crowd")
async def test_the_sweep_cancels_direct_tasks_but_not_those_of_the_next_activation(here: Place) -> None:
    await end_an_actor(here.node)
    ref = here.node.ref(Starter, "a")
    old = await started(ref, "direct")
    await tell(ref.trip)
    new = await started(ref, "direct")
    await eventually(old.cancelled)
    last = await started(ref, "direct")
    assert not new.done()
    await here.node.leave()
    await eventually(lambda: new.cancelled() and last.cancelled())
    assert asyncio.get_running_loop().get_task_factory() is None


async def test_the_applications_factory_is_used_and_restored(here: Place, crowd: asyncio.Event) -> None:
    loop, made = asyncio.get_running_loop(), list[Task]()

    def factory(loop: asyncio.AbstractEventLoop, coro: Any, /, **options: Any) -> Task:
        made.append(asyncio.Task(coro, loop=loop, **options))
        return made[-1]

    await end_an_actor(here.node)
    loop.set_task_factory(factory)  # replaces the node's
    ref = here.node.ref(Starter, "a")
    unrecorded = await started(ref)
    index = await end_an_actor(here.node)
    assert index is not factory
    assert index.__code__ is factory.__code__  # type: ignore[attr-defined]
    recorded = await started(ref)
    crowd.set()
    await here.node.stop(ref)
    assert all(task in made and task.cancelled() for task in (unrecorded, recorded))
    await here.node.leave()
    assert loop.get_task_factory() is factory


class Threaded(Actor):
    async def start_a_worker(self) -> None:
        await asyncio.get_running_loop().run_in_executor(gates.seen.pop(), int)

    async def start_from_a_thread(self) -> None:
        gates.seen.append(await asyncio.to_thread(_start_a_task, asyncio.get_running_loop()))


def _start_a_task(loop: asyncio.AbstractEventLoop) -> Task:
    """From another thread, start a task that waits forever."""
    started: Future[Any] = Future()

    async def wait() -> None:
        started.set_result(asyncio.current_task())
        await asyncio.Event().wait()

    asyncio.run_coroutine_threadsafe(wait(), loop)
    task: Task = started.result(60)
    return task


@pytest.fixture
def inheriting(monkeypatch: pytest.MonkeyPatch) -> None:
    """Have threads inherit their starter's context, as with ``-X thread_inherit_context=1``, on any Python."""
    start = threading.Thread.start

    def start_with_context(thread: threading.Thread) -> None:
        vars(thread)["run"] = partial(contextvars.copy_context().run, thread.run)
        start(thread)

    if not thread_starts.INHERITS:
        monkeypatch.setattr(threading.Thread, "start", start_with_context)
        monkeypatch.setattr(thread_starts, "INHERITS", True)


@pytest.mark.usefixtures("inheriting")
async def test_a_pool_thread_does_not_belong_to_the_actor_that_happened_to_start_it() -> None:
    loop = asyncio.get_running_loop()
    async with Node(discovery=[]) as node:
        ref = node.ref(Threaded, 1)
        with ThreadPoolExecutor(1) as pool:
            gates.seen.append(pool)
            await ref.start_a_worker()
            unrelated = await loop.run_in_executor(pool, _start_a_task, loop)
        await ref.start_from_a_thread()
        own = gates.seen.pop()
        await node.stop(ref)
        assert own.cancelled()
        assert not unrelated.cancelling()
        unrelated.cancel()
