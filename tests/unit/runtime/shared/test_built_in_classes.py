"""Which members host ringcast's own actor classes."""

from __future__ import annotations

from dataclasses import dataclass, replace

import pytest

from ringcast import CallError, ConfigError, DurableActor, Member, Node, View
from ringcast.discovery.agreement.view_log import digest_of
from ringcast.discovery.messages.fields import pack_member, unpack_member
from ringcast.discovery.partitions.groups import BUILT_IN, BUILT_IN_DURABLE, Groups
from ringcast.runtime.stores import MemoryStore
from ringcast.runtime.transport import rpc


@dataclass
class Count:
    value: int = 0


class Tally(DurableActor[Count], name="ringcast:test.Tally"):
    async def add(self) -> int:
        self.state.value += 1
        return self.state.value


async def test_a_node_that_hosts_nothing_runs_built_in_actors_and_opens_its_store_on_first_use() -> None:
    async with Node(discovery=[], hosts=[], store=MemoryStore) as node:
        assert (node.members[0].hosts, node.members[0].labels) == (frozenset(), {})
        assert node._parts.store.store_id is None
        assert await node._shared.ref(Tally, "a").add() == 1
        with pytest.raises(CallError, match="does not support the operation"):
            await node._parts.node_calls.call(node.id, rpc.SHARED("os", "system"))


def test_hosts_have_the_feature_and_preferably_the_secret_and_a_store() -> None:
    released = Member("0" * 12, "h:1")
    plain = Member("1" * 12, "h:2", features={"shared": "yes"})
    storing = Member("2" * 12, "h:3", features={"shared": "store"})
    issued = Member("edge.1", "h:4", features={"shared": "store"})

    def hosts(*members: Member) -> list[tuple[str, ...] | None]:
        found = Groups().hosts(View("l", 1, members))
        return [found.get(BUILT_IN), found.get(BUILT_IN_DURABLE)]

    assert hosts(released, plain, storing, issued) == [(plain.id, storing.id), (storing.id,)]
    assert hosts(released, issued) == [(issued.id,), (issued.id,)]
    assert hosts(released) == [None, None]


def test_features_look_like_labels_to_nodes_of_the_first_release() -> None:
    member = Member("a", "h:1", {"zone": "a"}, features={"shared": "yes"})
    as_released = replace(member, labels={"zone": "a", "ringcast:shared": "yes"}, features={})
    assert unpack_member(pack_member(as_released)) == member
    assert digest_of(View("l", 1, (member,))) == digest_of(View("l", 1, (as_released,)))
    with pytest.raises(ConfigError, match="reserved"):
        Node(labels=as_released.labels)
