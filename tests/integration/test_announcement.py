"""The content of a node's multicast announcement."""

from __future__ import annotations

import asyncio
import socket
import time
from collections.abc import Iterator
from contextlib import contextmanager

from ringcast import Node, Zeroconf
from ringcast.discovery.transport.address import split_address
from ringcast.security.secret import Secret, new_key
from tests.unit.runtime.places import new_cluster

GROUP, PORT = "224.0.0.251", 5353


@contextmanager
def listener() -> Iterator[socket.socket]:
    """Listen for multicast packets on the loopback."""
    with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as udp:
        udp.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        udp.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEPORT, 1)
        udp.bind((GROUP, PORT))
        udp.setsockopt(
            socket.IPPROTO_IP, socket.IP_ADD_MEMBERSHIP, socket.inet_aton(GROUP) + socket.inet_aton("127.0.0.1")
        )
        udp.setblocking(False)
        yield udp


async def test_an_announcement_shows_a_tag_an_address_and_a_port() -> None:
    cluster = new_cluster()
    loop = asyncio.get_running_loop()
    with listener() as udp:
        secret = Secret((new_key(time.time()),)).render().encode()
        async with Node(cluster=cluster, secret=secret, discovery=[Zeroconf(["127.0.0.1"])]) as node:
            host, port = split_address(node.address)
            shown = socket.inet_aton(host), port.to_bytes(2, "big"), node._options.trust.tags[0].encode()
            heard = list[bytes]()
            async with asyncio.timeout(20):
                while not any(all(part in packet for part in shown) for packet in heard):
                    heard.append(await loop.sock_recv(udp, 9000))
    told = b"".join(heard)
    assert cluster.encode() not in told
    assert node.id.encode() not in told
