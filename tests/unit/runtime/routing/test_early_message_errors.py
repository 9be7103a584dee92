"""An unexpected error with a message that has waited for a view."""

from __future__ import annotations

import asyncio

from ringcast import Actor, Node
from ringcast.runtime.activation.messages.envelope import Envelope
from ringcast.runtime.routing.early_messages import EarlyMessage, EarlyMessages
from ringcast.testing import cluster, simulated


class Bell(Actor, name="early.Bell"):
    async def ring(self) -> None: ...


@simulated
async def test_the_message_is_refused_and_the_next_one_is_delivered() -> None:
    placed: list[str] = []

    def place(early: EarlyMessage) -> None:
        if early.key == "bad":
            raise MemoryError
        placed.append(early.key)

    async def scenario(node: Node) -> None:
        host = node._parts.host
        bells = host.classes.named("early.Bell")
        ring = bells.actor.messages["ring"]
        held = EarlyMessages(host, place)
        for key in ("bad", "good"):
            held.hold(EarlyMessage(None, bells, key, Envelope(ring, ()), 0, None, host.view_number + 1))
        await asyncio.sleep(1)

    async with cluster(1, hosts=[__name__]) as c:
        await c.node(0).run(scenario)
        assert placed == ["good"]
        (letter,) = [entry.values for entry in c.sim.log if entry.event == "dead letter"]
        assert "MemoryError" in letter["reason"]
