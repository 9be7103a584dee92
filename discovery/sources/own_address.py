"""Decides when a node that has detected its address must advertise another one. No I/O.

A change costs a member its incarnation, so it needs one of two proofs, each of which must have lasted for a while:

* The machine no longer has the address, and has another.
* Nodes on other machines have connected at another of its addresses, and none at this one. Voters connect to the
  address that each member advertises, so they would have if they could.
"""

from collections.abc import Container
from dataclasses import dataclass, field
from ipaddress import IPv6Address, ip_address

_GRACE_SECONDS = 5.0
"""Seconds for which a proof must have lasted."""

_STRANGER_SECONDS = 3 * _GRACE_SECONDS
"""Seconds for which the connections of a node that is no member count."""


@dataclass(slots=True)
class _Peer:
    since: float
    seen_at: float
    hosts: list[str] = field(default_factory=list[str])


class OwnAddress:
    """The host that one node advertises, and what speaks against it."""

    def __init__(self, host: str) -> None:
        """Start with the host that was detected."""
        self._host = host
        self._had_at = float("inf")
        self._peers: dict[str, _Peer] = {}

    def reached(self, node_id: str, source: str, target: str, now: float) -> None:
        """Record that an authenticated node has connected from the IP address `source` to this machine's `target`."""
        host = _dialable(target)
        if host is not None and source != target and (":" in host) == (":" in self._host):
            peer = self._peers.setdefault(node_id, _Peer(now, now))
            peer.seen_at = now
            if host not in peer.hosts:
                peer.hosts.append(host)

    @property
    def is_proven(self) -> bool:
        """Whether a node on another machine has connected at the host."""
        return any(self._host in peer.hosts for peer in self._peers.values())

    def better(self, present: str | None, members: Container[str], now: float) -> str | None:
        """Return the host to advertise instead, if there is one.

        Args:
            present: The host if the machine still has it, or else another of the machine; None if it has none.
            members: The ids in the view.
            now: Current time in seconds.
        """
        self._had_at = now if present == self._host else min(self._had_at, now)
        if present != self._host:
            return present if now >= self._had_at + _GRACE_SECONDS else None
        self._peers = {
            node_id: peer
            for node_id, peer in self._peers.items()
            if node_id in members or now < peer.seen_at + _STRANGER_SECONDS
        }
        if self.is_proven:
            return None
        return next((peer.hosts[-1] for peer in self._peers.values() if now >= peer.since + _GRACE_SECONDS), None)


def _dialable(host: str) -> str | None:
    """Return an IP address in the form in which others would dial it; None if they cannot."""
    try:
        address = ip_address(host)
    except ValueError:
        return None
    address = (isinstance(address, IPv6Address) and address.ipv4_mapped) or address
    return None if address.is_loopback or address.is_link_local else str(address)
