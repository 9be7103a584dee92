"""Network faults between namespaces: nftables drops packets, or a link goes down.

A host has one table of its own; each function here replaces it, and `heal` removes it.
"""

from __future__ import annotations

import shutil
import subprocess
from collections.abc import Iterable

from tests.namespaces import Host
from tests.namespaces import why_not as no_namespaces

__all__ = [
    "closed_port",
    "cut_off",
    "deaf_to",
    "heal",
    "lossy",
    "plug",
    "silent",
    "unplug",
    "why_not",
    "with_gateway",
    "with_ipv6",
    "without_multicast",
    "without_udp",
]


def why_not() -> str | None:
    """Return why network faults cannot be injected here, or None if they can."""
    if shutil.which("nft") is None:
        return "there is no `nft` command (Debian: nftables)"
    return no_namespaces()


def silent(host: Host) -> None:
    """Drop all packets to and from the host."""
    _rules(host, ["drop"], ["drop"])


def cut_off(host: Host, others: Iterable[Host]) -> None:
    """Drop all packets between the host and the others, in both directions."""
    addresses = _addresses(others)
    _rules(host, [f"ip saddr {addresses} drop"], [f"ip daddr {addresses} drop"])


def deaf_to(host: Host, others: Iterable[Host]) -> None:
    """Drop packets from the others to the host, but not the reverse."""
    _rules(host, [f"ip saddr {_addresses(others)} drop"], [])


def lossy(host: Host, percent: int) -> None:
    """Drop a percentage of the host's incoming datagrams at random."""
    _rules(host, [f"meta l4proto udp numgen random mod 100 < {percent} drop"], [])


def without_udp(host: Host) -> None:
    """Drop all datagrams; connections stay."""
    _rules(host, ["meta l4proto udp drop"], ["meta l4proto udp drop"])


def closed_port(host: Host, port: int) -> None:
    """Drop all packets to and from one TCP port of the host."""
    _rules(host, [f"tcp dport {port} drop"], [f"tcp sport {port} drop"])


def without_multicast(host: Host) -> None:
    """Drop multicast for good: `heal` leaves this rule. IPv6 needs it to find neighbours, so there only mDNS goes."""
    rules = "type filter hook input priority 0;\nip daddr 224.0.0.0/4 drop\nip6 daddr ff02::fb drop\n"
    _nft(host, f"table inet platform {{\nchain input {{\n{rules}}}\n}}\n")


def with_gateway(host: Host, address: str) -> None:
    """Give the host a second interface with the default route, on which it reaches nobody."""
    for words in (
        "link add eth1 type veth peer name gateway",
        f"address add {address}/24 dev eth1",
        "link set gateway up",
        "link set eth1 up",
        f"route add default via {address.rpartition('.')[0]}.254",
    ):
        subprocess.run(["ip", "-n", host.namespace, *words.split()], check=True)


def with_ipv6(host: Host) -> None:
    """Give the host a private IPv6 address on the LAN."""
    address = f"fdaa::{host.address.rpartition('.')[2]}/64"
    subprocess.run(["ip", "-n", host.namespace, "address", "add", address, "dev", "eth0", "nodad"], check=True)


def heal(host: Host) -> None:
    """Stop dropping packets."""
    _nft(host, "table inet chaos\ndelete table inet chaos\n")


def unplug(host: Host) -> None:
    """Take the host's interface down."""
    subprocess.run(["ip", "-n", host.namespace, "link", "set", "eth0", "down"], check=True)


def plug(host: Host) -> None:
    """Bring the host's interface up again."""
    subprocess.run(["ip", "-n", host.namespace, "link", "set", "eth0", "up"], check=True)


def _addresses(hosts: Iterable[Host]) -> str:
    return f"{{ {', '.join(host.address for host in hosts)} }}"


def _rules(host: Host, incoming: list[str], outgoing: list[str]) -> None:
    chains = "".join(
        f"chain {name} {{\ntype filter hook {name} priority 0; policy accept;\niifname lo accept\noifname lo accept\n"
        + "".join(f"{rule}\n" for rule in rules)
        + "}\n"
        for name, rules in (("input", incoming), ("output", outgoing))
    )
    _nft(host, f"table inet chaos\ndelete table inet chaos\ntable inet chaos {{\n{chains}}}\n")


def _nft(host: Host, text: str) -> None:
    done = subprocess.run(host.command("nft", "-f", "-"), input=text, capture_output=True, text=True)
    if done.returncode:
        raise OSError(f"nft: {done.stderr.strip()}")
