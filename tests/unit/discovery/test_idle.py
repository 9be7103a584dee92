"""An idle member wakes only to probe, to renew its lease and to exchange its state."""

from __future__ import annotations

import random
from collections import deque

from ringcast.discovery.agreement.joining import Founding
from ringcast.discovery.member import Member
from ringcast.discovery.messages.agreement import Renew
from ringcast.discovery.messages.effects import Send, SendUdp
from ringcast.discovery.messages.membership import MembershipPacket, Ping
from ringcast.discovery.participant import Participant
from ringcast.discovery.profile import LOCAL
from tests.members import real


def participant(name: str, *, joins: bool) -> Participant:
    me, founding = real(Member(name, f"{name}:1", incarnation=1)), Founding(has_discovery=joins)
    return Participant(me, LOCAL, random.Random(name), 0.0, shares_of=lambda view, node: {}, founding=founding)


def test_an_idle_member_wakes_only_to_send() -> None:
    a, b, now = participant("a", joins=False), participant("b", joins=True), 0.0
    b.found("a:1", now)
    ticks: list[set[type]] = []
    while now < 20:
        now, node = min(((max(one.next_deadline(now), now), one) for one in (a, b)), key=lambda pair: pair[0])
        effects = node.tick(now)
        if node is a and 10 <= now < 20:
            ticks.append({type(effect.message) for effect in effects if isinstance(effect, Send | SendUdp)})
        queue = deque((node, effect) for effect in effects)
        while queue:
            sender, effect = queue.popleft()
            if isinstance(effect, Send | SendUdp):
                to, envelope = b if sender is a else a, MembershipPacket(sender.sender, effect.message, effect.claims)
                queue += [(to, answer) for answer in to.receive(envelope, now, by_tcp=isinstance(effect, Send))]
    assert sum(Ping in sent for sent in ticks) == 10 / LOCAL.probe_interval
    assert sum(Renew in sent for sent in ticks) == 10 / LOCAL.renewal
    assert all(ticks)
