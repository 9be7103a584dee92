"""A client fails over to another node when its gateway's certificate expires."""

from __future__ import annotations

import time
from pathlib import Path

from ringcast import Actor, Client, Node, NodeConfig, Seeds
from ringcast.security.credential import issue
from ringcast.security.identity import CLIENT, NODE
from ringcast.security.private import write_private
from ringcast.security.secret import Secret, new_key
from tests.unit.runtime.places import eventually, new_cluster

SECRET = Secret((new_key(1_700_000_000),))


class Kiosk(Actor, expose=True):
    async def say(self) -> str:
        return "said"


async def test_a_client_leaves_a_node_whose_certificate_has_ended(tmp_path: Path) -> None:
    cluster, config = new_cluster(), NodeConfig(drain_timeout=0.5)
    given = issue(SECRET, cluster, CLIENT, "till", now=time.time(), ttl=600)
    async with Node(cluster=cluster, secret=SECRET.render().encode(), discovery=[], config=config) as member:
        write_private(tmp_path / "edge", issue(SECRET, cluster, NODE, "edge", now=time.time(), ttl=3).render())
        seeds = [Seeds([member.address])]
        async with (
            Node(cluster=cluster, secret=tmp_path / "edge", discovery=seeds, hosts=[], config=config) as edge,
            Client([edge.address], credential=given) as client,
        ):
            assert client._uplink.node == edge.id
            client._uplink.addresses.append(member.address)
            await eventually(lambda: client._uplink.node == member.id, 8)
            assert await client.ref(Kiosk, 1).say() == "said"
