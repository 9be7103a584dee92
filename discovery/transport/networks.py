"""Finds the network between replicas that have several, with the help of the cluster's row.

A node first advertises the address of its default route, which on Fly.io or in Docker Swarm no other replica reaches.
So members list their other private addresses in the row, and three rules lead all to one network:

* A node that reaches no member at its advertised address tries the others, and reports one that accepts as a guest.
* A member that is so reported changes to that address, unless another machine has reached it at the present one.
* A node that has not joined yet takes the address from which it would reach the row's members.
"""

import asyncio
import enum
from collections.abc import Sequence

from ..storage.cluster_row import ClusterRowContents
from .address import split_address
from .own_time import timeout_of_own_time
from .sockets import connected, host_toward, is_out_of_sockets

_PROBE_TIMEOUT = 1.0

_PROBES_MAX = 16
"""The most advertised addresses, and the most others, that are tried."""


class ConnectOutcome(enum.Enum):
    """How an attempt to connect has ended."""

    ACCEPTED = enum.auto()
    NOT_ACCEPTED = enum.auto()
    """It was refused or has timed out, or there is no route."""
    NO_SOCKET = enum.auto()
    """This process could not create a socket, which says nothing about the path."""


def shared_host(row: ClusterRowContents) -> str | None:
    """Return the one address of this machine from which it reaches all of the row's members, if there is one."""
    hosts = {host_toward(host) for host in {split_address(address)[0] for address in row.addresses}}
    return hosts.pop() if len(hosts) == 1 else None


def reported_host(row: ClusterRowContents, own: Sequence[str]) -> str | None:
    """Return the one of this machine's addresses at which the latest guest has reached it, if any."""
    return next((guest.reaches for guest in reversed(row.guests) if guest.reaches in own), None)


async def reached_only_at(row: ClusterRowContents, own: Sequence[str]) -> str | None:
    """Return the host of a member's other address that accepts a connection, unless an advertised one does.

    Addresses that this machine has too are left out, because containers on different hosts often share one.
    """
    advertised, others = (
        [address for address in addresses if split_address(address)[0] not in own][:_PROBES_MAX]
        for addresses in (row.addresses, row.alternatives)
    )
    tried = [*advertised, *others]
    answers = await asyncio.gather(*map(accepts_connection, tried))
    first = next((address for address, accepts in zip(tried, answers, strict=True) if accepts), None)
    return None if first is None or first in advertised else split_address(first)[0]


async def accepts_connection(address: str, seconds: float = _PROBE_TIMEOUT) -> bool:
    """Return whether an address accepts a TCP connection within some seconds."""
    return await try_connection(address, seconds) is ConnectOutcome.ACCEPTED


async def try_connection(address: str, seconds: float) -> ConnectOutcome:
    """Try for some seconds to open a TCP connection, and close it without sending anything."""
    try:
        async with timeout_of_own_time(seconds):
            (await connected(address)).close()
    except OSError as error:
        return ConnectOutcome.NO_SOCKET if is_out_of_sockets(error) else ConnectOutcome.NOT_ACCEPTED
    return ConnectOutcome.ACCEPTED
