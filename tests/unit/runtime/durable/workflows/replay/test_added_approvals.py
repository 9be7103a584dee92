"""Nothing that follows an approval acts before it is granted, even if a deployment has added it to a run's past.

A deployment wakes no run, so such an approval is asked only when something else does.
"""

from __future__ import annotations

import asyncio
from functools import partial

import pytest

from ringcast import RunHandle, start
from ringcast.testing import Cluster, cluster, simulated
from tests.unit.runtime.durable.workflows.trips import MODULE, Script, Trip, acts, use

TIMEOUT = 600


async def legal(trip: Trip, place: str, added_at: str | None) -> None:
    """Ask for the new approval, if the deployed code has it at this place."""
    if place == added_at:
        if not await trip.context.approval("legal"):
            raise PermissionError("legal has denied it")
        await trip._do("stamp")


async def publish(added_at: str | None, trip: Trip) -> None:
    await legal(trip, "start", added_at)
    await trip._do("draft")
    await legal(trip, "before editor", added_at)
    is_approved = await trip.context.approval("editor", timeout=TIMEOUT)
    await trip._do("publish" if is_approved else "discard")


async def publish_in_task(added_at: str | None, trip: Trip) -> None:
    async def review() -> None:
        is_approved = await trip.context.approval("editor", timeout=TIMEOUT)
        await trip._do("publish" if is_approved else "discard")

    await legal(trip, "start", added_at)
    await asyncio.gather(trip._do("draft"), asyncio.sleep(1))
    await legal(trip, "before editor", added_at)
    await asyncio.gather(review(), trip.context.sleep(TIMEOUT, name="embargo"))


async def pending(run: RunHandle[object]) -> set[str]:
    await asyncio.sleep(45)
    return {approval.name for approval in await run.approvals()}


async def restart(c: Cluster, script: Script, run: RunHandle[object]) -> RunHandle[object]:
    await c.leave(0)
    Trip.script = script
    await c.start(0)
    return RunHandle(c.ref(Trip, 1).lenient, run.id)


@pytest.mark.parametrize(
    ("editor", "is_granted"), [("approves", True), ("approves", False), ("denies", True), ("times out", True)]
)
@pytest.mark.parametrize("added_at", ["start", "before editor"])
@pytest.mark.parametrize("script", [publish, publish_in_task])
@simulated
async def test_nothing_acts_before_an_added_approval_is_granted(
    script: Script, added_at: str, editor: str, *, is_granted: bool
) -> None:
    use(partial(script, None))
    async with cluster(1, hosts=[MODULE]) as c:
        run = await start(c.ref(Trip, 1).lenient)
        assert await pending(run) == {"editor"}
        run = await restart(c, partial(script, added_at), run)
        assert "editor" in await pending(run)

        if editor == "times out":
            await c.skip(TIMEOUT)
        else:
            await (run.approve if editor == "approves" else run.deny)("editor")
        assert await pending(run) == {"legal"}
        await c.skip(TIMEOUT)
        run = await restart(c, partial(script, added_at), run)
        assert await pending(run) == {"legal"}
        assert acts == ["draft"]

        await (run.approve if is_granted else run.deny)("legal")
        assert await pending(run) == set()
        later = "publish" if editor == "approves" else "discard"
        # A denial ends the handler short of its history, which blocks the run.
        expected = ("done", ["draft", "stamp", later]) if is_granted else ("blocked", ["draft"])
        assert (await run.status(), acts) == expected
