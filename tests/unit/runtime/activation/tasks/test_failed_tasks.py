"""A task that an actor keeps but never awaits must not fail in silence."""

import asyncio
import time

import pytest
from structlog.testing import capture_logs

from ringcast import Actor, DurableActor, Node, handler, start
from ringcast.runtime.activation.tasks import guarded_coroutine
from tests.unit.runtime.places import Place, eventually, new_cluster


async def fail(why: str) -> None:
    raise ValueError(why)


class Starter(Actor):
    async def begin(self) -> None:
        self.awaited = asyncio.create_task(fail("awaited"))
        await asyncio.gather(self.awaited, return_exceptions=True)
        self.forgotten = asyncio.create_task(fail("forgotten"))


async def test_only_a_failure_that_nothing_awaits_is_logged(here: Place, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(guarded_coroutine, "UNAWAITED", 0.01)
    with capture_logs() as logs:
        await here.node.ref(Starter, "a").begin()
        await eventually(lambda: any("nothing awaits it" in entry["event"] for entry in logs))
    assert [str(entry["exc_info"]) for entry in logs if "nothing awaits it" in entry["event"]] == ["forgotten"]


class Waiter(Actor):
    async def wait(self) -> str:
        task = asyncio.create_task(fail("retrieved late"))
        asyncio.get_running_loop().call_soon(time.sleep, 0.05)  # in the iteration in which the task fails
        await asyncio.wait([task])
        return str(task.exception())


async def test_a_blocked_loop_does_not_make_an_awaited_failure_look_forgotten(
    here: Place, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(guarded_coroutine, "UNAWAITED", 0.01)
    with capture_logs() as logs:
        assert await here.node.ref(Waiter, "a").wait() == "retrieved late"
    assert not [entry for entry in logs if "nothing awaits it" in entry["event"]]


class Forgetful(DurableActor[int], name="unawaited.Forgetful"):
    @handler(resumable=True)
    async def flow(self) -> None:
        asyncio.create_task(self.context.step("lost", fail, "forgotten"))  # noqa: RUF006 - nothing may hold the task
        await self.context.sleep(3600, name="nap")


async def test_the_dropped_task_of_a_workflow_is_logged_with_its_actor(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(guarded_coroutine, "UNAWAITED", 0.01)
    async with Node(cluster=new_cluster(), discovery=[], listen="127.0.0.1:0", store="memory:") as node:
        with capture_logs() as logs:
            await start(node.ref(Forgetful, "a").flow)
            await eventually(lambda: any("nothing awaits it" in entry["event"] for entry in logs))
    [entry] = [entry for entry in logs if "nothing awaits it" in entry["event"]]
    assert str(entry["exc_info"]) == "forgotten"
    assert "Forgetful" in entry["actor"]
