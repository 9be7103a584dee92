"""Resolves host names, and connects to them, without the event loop's default executor. See `own_threads` for why.

Only asyncio's own loops resolve names in that executor. Any other loop keeps its resolver: uvloop has the threads of
libuv, and a simulated loop knows the simulated machines.
"""

import asyncio
import ipaddress
import socket
from collections.abc import Callable, Sequence
from typing import Any

from .own_threads import run_in_own_thread

AddressInfo = tuple[int, int, int, str, tuple[Any, ...]]
"""One answer of `socket.getaddrinfo`."""


def needs_default_executor(host: str) -> bool:
    """Return whether the running loop would use its default executor to connect to a host."""
    if not _has_standard_resolver(asyncio.get_running_loop()):
        return False
    try:
        ipaddress.ip_address(host)
    except ValueError:
        return True
    return "%" in host  # only the resolver turns an interface's name into its number


async def resolve(host: str, port: int, **options: int) -> Sequence[AddressInfo]:
    """Like the loop's ``getaddrinfo``."""
    loop = asyncio.get_running_loop()
    if _has_standard_resolver(loop):
        return await run_in_own_thread(socket.getaddrinfo, host, port, **options)
    return await loop.getaddrinfo(host, port, **options)


async def create_connection[ProtocolT: asyncio.BaseProtocol](
    protocol_factory: Callable[[], ProtocolT], host: str, port: int, **options: Any
) -> tuple[asyncio.Transport, ProtocolT]:
    """Like the loop's ``create_connection``."""
    loop = asyncio.get_running_loop()
    if not needs_default_executor(host):
        return await loop.create_connection(protocol_factory, host, port, **options)
    if options.get("ssl"):
        options.setdefault("server_hostname", host)
    return await loop.create_connection(protocol_factory, sock=await connect_socket(host, port), **options)


async def connect_socket(host: str, port: int) -> socket.socket:
    """Return a TCP connection to the first address of a host that accepts one.

    Raises:
        OSError: If the name does not resolve, or no address accepts. The message then has the error of each.
    """
    errors: list[OSError] = []
    for address in await resolve(host, port, type=socket.SOCK_STREAM):
        try:
            return await _connect_to(address)
        except OSError as error:
            errors.append(error)
    reasons = dict.fromkeys(map(str, errors))
    if len(reasons) == 1:
        raise errors[0]
    raise OSError(
        f"no address of {host} accepts a connection: {', '.join(reasons)}; "
        "check the port, and that the server is running"
    )


async def _connect_to(address: AddressInfo) -> socket.socket:
    family, kind, protocol, _, where = address
    connection = socket.socket(family, kind, protocol)
    try:
        connection.setblocking(False)
        await asyncio.get_running_loop().sock_connect(connection, where)
    except BaseException:
        connection.close()
        raise
    return connection


def _has_standard_resolver(loop: asyncio.AbstractEventLoop) -> bool:
    return getattr(loop.getaddrinfo, "__func__", None) is asyncio.BaseEventLoop.getaddrinfo
