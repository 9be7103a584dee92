"""Counts of what whole nodes do for one view change. Work that does not depend on the change must not come back."""

from __future__ import annotations

import asyncio
from collections import Counter
from collections.abc import Callable
from typing import Any

import pytest

from ringcast import Actor, NodeConfig
from ringcast.discovery.agreement import view_log
from ringcast.discovery.agreement.next_view import NextViewPlanner
from ringcast.discovery.agreement.quorum import voters_of
from ringcast.discovery.messages.codec import MembershipCodec
from ringcast.discovery.messages.membership import MembershipPacket
from ringcast.discovery.profile import LAN
from ringcast.discovery.swim.gossip import retransmit_limit
from ringcast.runtime.links.outbound import LinkWriter
from ringcast.runtime.routing.incoming import IncomingMessages
from ringcast.runtime.simulation import Simulation

pytestmark = [pytest.mark.slow, pytest.mark.thorough]

NODES = 10
PEERS = NODES - 2
"""The other survivors of each survivor."""


class Meter(Actor):
    """Makes the nodes hosts, which take part in the registry."""


def test_a_kill_costs_each_node_a_few_messages_for_each_peer(monkeypatch: pytest.MonkeyPatch) -> None:
    sim = Simulation(1)
    counts: Counter[tuple[str, str]] = Counter()
    """By node and kind of work."""

    def count(owner: object, name: str, kind_of: Callable[[Any], str]) -> None:
        original = getattr(owner, name)

        def counted(*args: Any) -> Any:
            result = original(*args)
            assert sim.world.current is not None
            counts[sim.world.current.process.machine.name, kind_of(result)] += 1
            return result

        monkeypatch.setattr(owner, name, counted)

    def kind_of_packet(packet: MembershipPacket) -> str:
        return type(packet.message).__name__

    def total(kind: str) -> int:
        return sum(counts[name, kind] for name in sim.nodes)

    async def story(sim: Simulation) -> None:
        config = NodeConfig(profile="lan")
        await sim.start("n0", config=config)
        await asyncio.gather(*(sim.start(f"n{number}", config=config) for number in range(1, NODES)))
        await asyncio.sleep(3)
        count(MembershipCodec, "decode", kind_of_packet)
        count(NextViewPlanner, "desired", lambda _: "proposal")
        count(view_log, "_fields", lambda _: "record hashed")
        count(IncomingMessages, "node_call", lambda _: "RPC")
        count(LinkWriter, "reply", lambda _: "reply")

        view = sim.node("n0").view
        victim, *bystanders = (sim.name_of(one.id) for one in view.members if one not in voters_of(view))
        sim.kill(victim)
        await asyncio.sleep(1)
        assert [node.stats()["membership_members_dead"] for node in sim.nodes.values()] == [1] * (NODES - 1)
        await asyncio.sleep(2)

        assert sim.agree(NODES - 1)
        assert total("Drained") == total("DrainedSeen") == (NODES - 1) * PEERS
        assert 0 < total("RPC") <= 2 * (NODES - 1) * PEERS  # the registry's offer, and its acknowledgement
        assert total("reply") == 0
        # One claim says that the node is dead. Before that, the first accusations have had about one round of gossip.
        transmissions = retransmit_limit(NODES, LAN.retransmit_multiplier) + LAN.gossip_fanout
        assert total("Gossip") <= transmissions * (NODES - 1)
        assert total("record hashed") == 0
        assert [counts[name, "proposal"] for name in bystanders] == [0, 0]

    sim.run(story)
