"""Lists this machine's network interfaces and tests multicast DNS on each.

Like zeroconf, the test joins the group 224.0.0.251 and sends a query for the ringcast service. Every group member
receives the query, including the sender. If the query does not loop back, announcements would not arrive either.
"""

import asyncio
import contextlib
import os
import socket
import struct
from collections.abc import Sequence
from dataclasses import dataclass
from ipaddress import IPv4Address, IPv4Network

import ifaddr

from ringcast.errors import ConfigError
from ringcast.system.sockets import share_multicast_port

from ...discovery.sources.multicast import SERVICE_TYPE
from ...discovery.transport.address import ListenOn, split_address

GROUP = "224.0.0.251"
PORT = 5353
ECHO = 1.0
"""Seconds to wait for the test query to loop back."""
_TRIES = 3
_PTR = 12
_IN = 1


@dataclass(frozen=True, slots=True)
class Interface:
    """One IPv4 address of this machine.

    Attributes:
        name: The interface's name, such as ``eth0``.
        address: The address.
    """

    name: str
    address: str


def interfaces() -> list[Interface]:
    """Return the IPv4 addresses of this machine; zeroconf uses no others."""
    return [
        Interface(adapter.name, str(ip.ip)) for adapter in ifaddr.get_adapters() for ip in adapter.ips if ip.is_IPv4
    ]


def addresses_in_use(listen: str | None, nodes: Sequence[str], *, has_secret: bool) -> tuple[str, ...]:
    """Return the addresses of the interfaces that a cluster uses, or nothing if it may use all of them.

    Args:
        listen: The value of ``RINGCAST_LISTEN``.
        nodes: Addresses of the cluster's nodes.
        has_secret: Whether a secret was given. Without one, nodes listen only on the loopback.
    """
    hosts = [split_address(node)[0] for node in nodes]
    if listen is not None:
        with contextlib.suppress(ConfigError):  # no node can be using an invalid setting
            hosts.append(ListenOn.parse(listen).host)
    if has_secret and (not hosts or {"0.0.0.0", "::"} & set(hosts)):
        return ()
    used = {_source_address(host) or _address_in_subnet_of(host) for host in hosts}
    return tuple(one.address for one in interfaces() if one.address in used) or ("127.0.0.1",)


def _source_address(host: str) -> str | None:
    """Return the local address on the route to a host. Connecting a UDP socket sends nothing."""
    with contextlib.suppress(OSError, TypeError), socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as probe:
        probe.connect((host, PORT))
        return str(probe.getsockname()[0])
    return None


def _address_in_subnet_of(host: str) -> str | None:
    """Return the local address in a host's subnet. This finds an interface that is down, and so has no route."""
    with contextlib.suppress(ValueError):
        for adapter in ifaddr.get_adapters():
            for ip in adapter.ips:
                if ip.is_IPv4 and IPv4Address(host) in IPv4Network(f"{ip.ip}/{ip.network_prefix}", strict=False):
                    return str(ip.ip)
    return None


async def multicast_fails(address: str) -> str | None:
    """Return why multicast DNS fails on an interface, or None if it works.

    Args:
        address: The interface's IPv4 address.
    """
    loop = asyncio.get_running_loop()
    question = _question(os.urandom(2))
    try:
        with socket.socket(type=socket.SOCK_DGRAM) as listener, socket.socket(type=socket.SOCK_DGRAM) as sender:
            _join_group(listener, address)
            _send_from(sender, address)
            for _ in range(_TRIES):
                sender.sendto(question, (GROUP, PORT))
                with contextlib.suppress(TimeoutError):
                    async with asyncio.timeout(ECHO / _TRIES):
                        while await loop.sock_recv(listener, 2048) != question:
                            pass
                        return None
    except OSError as error:
        return error.strerror or str(error)
    return f"a test query sent to {GROUP} did not come back"


def _join_group(listener: socket.socket, address: str) -> None:
    """Make a socket join the group on one interface, and share the port with other processes."""
    listener.setblocking(False)
    share_multicast_port(listener)
    listener.bind(("", PORT))
    group = struct.pack("4s4s", socket.inet_aton(GROUP), socket.inet_aton(address))
    listener.setsockopt(socket.IPPROTO_IP, socket.IP_ADD_MEMBERSHIP, group)


def _send_from(sender: socket.socket, address: str) -> None:
    sender.setblocking(False)
    sender.setsockopt(socket.IPPROTO_IP, socket.IP_MULTICAST_IF, socket.inet_aton(address))
    sender.setsockopt(socket.IPPROTO_IP, socket.IP_MULTICAST_LOOP, 1)
    sender.bind((address, 0))


def _question(number: bytes) -> bytes:
    """Build a DNS PTR query for the ringcast service, with `number` as its id."""
    name = b"".join(bytes([len(label)]) + label.encode() for label in SERVICE_TYPE.split("."))
    return number + struct.pack("!5H", 0, 1, 0, 0, 0) + name + struct.pack("!2H", _PTR, _IN)
