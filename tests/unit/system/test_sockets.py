"""On every system, a node's port has one listener and is free again at once, and all workers start."""

from __future__ import annotations

import socket

import pytest

from ringcast import ConfigError, Node
from ringcast.discovery.transport.sockets import bind, connected
from ringcast.runtime.node import http_port
from ringcast.system.sockets import set_timeouts, share_multicast_port


async def test_a_port_has_one_listener_and_then_the_next() -> None:
    first = bind("127.0.0.1:0")
    address = f"127.0.0.1:{first.port}"
    with pytest.raises(ConfigError, match="in use"):
        bind(address)
    with await connected(address):
        first.tcp.setblocking(True)
        first.tcp.accept()[0].close()  # which leaves this side in TIME_WAIT
    first.close()
    with pytest.raises(ConnectionRefusedError):
        await connected(address)
    bind(address).close()


async def test_workers_start_although_they_cannot_share_their_http_port(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(http_port, "CAN_SHARE_PORTS", False)
    with socket.create_server(("127.0.0.1", 0)) as free:
        address = f"127.0.0.1:{free.getsockname()[1]}"
    monkeypatch.setenv("RINGCAST_GROUP", "workers")
    async with Node(discovery=[], http=address) as first, Node(discovery=[], http=address) as second:
        assert (first.http_address, second.http_address) == (address, None)
        monkeypatch.delenv("RINGCAST_GROUP")
        with pytest.raises(ConfigError, match="give another address"):
            await Node(discovery=[], http=address).start()


def test_a_python_that_was_built_with_old_headers_sets_the_options_that_it_has(monkeypatch: pytest.MonkeyPatch) -> None:
    for name in ("TCP_USER_TIMEOUT", "SO_REUSEPORT"):
        monkeypatch.delattr(socket, name, raising=False)
    with socket.socket() as stream, socket.socket(type=socket.SOCK_DGRAM) as datagrams:
        set_timeouts(stream, 1000, 1, 1)
        share_multicast_port(datagrams)
        assert stream.getsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE)
        assert datagrams.getsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR)
