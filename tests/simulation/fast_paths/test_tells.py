"""A tell that starts inline reacts to a cancellation, a timeout and a drain as a queued one does, whatever its body."""

from __future__ import annotations

import asyncio
import contextlib
from functools import partial
from unittest import mock

import pytest

from ringcast import Actor, Node, NodeConfig, handler, tell
from ringcast.runtime.activation.cell import Cell
from ringcast.testing import cluster, run
from tests.simulation.fast_paths.bodies import Body, BodyPart, BodyRun, generate
from tests.simulation.fast_paths.comparison import differences, leave_or_kill, wait_until_quiet

DISTURBED_AT = 0.6
DRAIN_TIMEOUT = 0.2
DISTURBANCES = ["cancel", "cancel a reader", "timeout", "drain"]

runs: list[BodyRun] = []


class BodyRunner(Actor, name="paths.BodyRunner"):
    @property
    def _run(self) -> BodyRun:
        return runs[int(str(self.context.key))]

    async def on_start(self) -> None:
        self._run.note("started")

    async def on_stop(self, reason: str) -> None:
        await asyncio.sleep(0.01)
        self._run.note(f"stopped as {reason}")

    async def prepare(self, cancels: bool) -> None:
        if cancels:
            self.context.create_task(self._cancel_later())

    async def _cancel_later(self) -> None:
        await asyncio.sleep(DISTURBED_AT)
        count = self.context.cancel(self.work) + self.context.cancel(self.read)
        self._run.note(f"cancel() gave {count}")

    async def work(self) -> None:
        await self._run.call()

    @handler(read_only=True)
    async def read(self) -> None:
        await self._run.call()

    @handler(timeout=DISTURBED_AT)
    async def work_in_time(self) -> None:
        await self._run.call()

    async def follow(self) -> None:
        """Show whether the body has left anything in its task that affects the next turn."""
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(0.01):
                await asyncio.sleep(1)
        task = asyncio.current_task()
        assert task is not None
        self._run.note(f"followed with {task.cancelling()} cancellations")


def play(disturbance: str, cases: list[Body], is_inline: bool) -> list[list[str]]:
    method = {"cancel a reader": "read", "timeout": "work_in_time"}.get(disturbance, "work")
    runs[:] = map(BodyRun, cases)

    async def send(node: Node) -> None:
        actors = [node.ref(BodyRunner, case) for case in range(len(cases))]
        for actor in actors:
            await actor.prepare("cancel" in disturbance)
        await asyncio.sleep(0.001)  # Only a lone tell to an idle actor starts inline.
        with mock.patch.object(Cell, "run_now", autospec=True, side_effect=Cell.run_now) as run_now:
            for actor in actors:
                await tell(getattr(actor, method))
            await asyncio.sleep(0.001)
        assert run_now.call_count == (len(cases) if is_inline else 0)
        for actor in actors:
            await tell(actor.follow)

    async def story() -> None:
        async with cluster(1, hosts=[__name__], config=NodeConfig(drain_timeout=DRAIN_TIMEOUT)) as c:
            await c.node(0).run(send)
            if disturbance == "drain":
                await asyncio.sleep(DISTURBED_AT - DRAIN_TIMEOUT)
                await leave_or_kill(c, DRAIN_TIMEOUT)
            else:
                await wait_until_quiet(runs)

    always_queued = mock.patch.object(Cell, "start_for", lambda cell, envelope: cell.start())
    with contextlib.nullcontext() if is_inline else always_queued:
        run(story)
    return [one.comparable_trace() for one in runs]


@pytest.mark.parametrize("is_inline", [False, True])
def test_an_absorbed_cancellation_does_not_affect_the_next_turn(is_inline: bool) -> None:
    body = (BodyPart("absorb", 0, (BodyPart("sleep", 1),)),)
    [trace] = play("cancel", [body], is_inline)
    assert trace[-2:] == ["followed with 0 cancellations", "stopped as leaving"]


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(13))
@pytest.mark.parametrize("disturbance", DISTURBANCES)
def test_inline_and_queued_tells_agree(disturbance: str, seed: int) -> None:
    for difference in differences(generate(seed), partial(play, disturbance), DISTURBED_AT):
        pytest.fail(f"{disturbance} after {DISTURBED_AT} s of\n{difference}", pytrace=False)
