"""A caller's cancellation that comes too late for its own turn reaches no other."""

from __future__ import annotations

import asyncio

from ringcast import Actor, handler, submit
from tests.unit.runtime.places import Place, raised


class Hasty(Actor):
    @handler(cancellable=True)
    async def refuse(self) -> None:
        raise ValueError("at once")

    async def work(self) -> str:
        await asyncio.sleep(0)
        return "done"


async def test_the_cancellation_of_a_turn_that_raised_in_its_first_step_spares_the_next(here: Place) -> None:
    hasty = here.node.ref(Hasty, 1)
    await hasty.work()
    await asyncio.sleep(0)  # the actor is idle, and a new window for inline turns opens
    (cell,) = here.node._host.cells()
    refused = submit(hasty.refuse)
    if (turn := cell.current) is not None and turn.reply_to is not None:  # as a CANCEL in the same batch of frames does
        cell.cancel_call(turn.reply_to, turn.number, expired=False)
    assert await submit(hasty.work) == "done"
    assert isinstance(await raised(refused), ValueError)
