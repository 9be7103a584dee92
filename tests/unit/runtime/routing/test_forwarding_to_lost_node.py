"""A message waiting to be forwarded to a lost node goes to the next owner."""

from __future__ import annotations

import asyncio

from ringcast import Actor, Node
from ringcast.actors.actor import actor_type
from ringcast.runtime.activation.messages.envelope import Envelope
from ringcast.runtime.routing.forwarding import ForwardedMessage


class Heard(Actor):
    def __init__(self) -> None:
        self._heard: list[str] = []
        self._some = asyncio.Event()

    async def say(self, what: str) -> None:
        self._heard.append(what)
        self._some.set()

    async def heard(self) -> list[str]:
        await self._some.wait()
        return self._heard


async def test_a_message_for_a_node_that_is_lost_goes_to_the_next_owner() -> None:
    async with Node(cluster="again", discovery=[]) as node:
        ref = node.ref(Heard, "h")
        host, peers = node._host, node._parts.peers
        actor_class = host.classes.of(actor_type(Heard))
        message = actor_class.actor.messages["say"]
        lost = peers.link("a node that is no member")
        told = Envelope(message, ["forwarded"])
        lost.backlog.append(ForwardedMessage(host, lost, actor_class, "h", told, 1, None))

        peers._drop("a node that is no member")

        assert await ref.heard() == ["forwarded"]
        assert node.dead_letters.total == 0
