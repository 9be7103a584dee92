"""A task that an actor keeps but never awaits must not fail in silence."""

import asyncio

import pytest
from structlog.testing import capture_logs

from ringcast import Actor
from ringcast.runtime.activation.tasks import guarded_coroutine
from tests.unit.runtime.places import Place, eventually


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
