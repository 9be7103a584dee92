"""Nodes that find each other by multicast meet again whatever the network does: real nodes, in network namespaces."""

from __future__ import annotations

import contextlib
import json
import os
import subprocess
import sys
import time
from collections.abc import Iterator, Sequence
from pathlib import Path
from typing import Any

import pytest

from tests import servers
from tests.namespaces import Host, lan, why_not

pytestmark = pytest.mark.slow

ROOT = Path(__file__).parents[2]
MEET = 20.0
"""Seconds within which nodes must meet once the network is there."""
BROWSER_IS_DONE = 20.0
"""Seconds after which a node's browser has asked its first questions."""

COUNT_PACKETS = """
import socket, sys, time
udp = socket.socket(socket.AF_INET, socket.SOCK_DGRAM)
udp.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
udp.bind(("", 5353))
group = socket.inet_aton("224.0.0.251") + socket.inet_aton(sys.argv[1])
udp.setsockopt(socket.IPPROTO_IP, socket.IP_ADD_MEMBERSHIP, group)
time.sleep(float(sys.argv[2]))
udp.setblocking(False)
count = 0
try:
    while udp.recv(9000):
        count += 1
except BlockingIOError:
    print(count)
"""


class Lan:
    """Hosts on one switch, and their nodes."""

    def __init__(self, hosts: Sequence[Host], stack: contextlib.ExitStack, home: Path) -> None:
        self.hosts, self._stack, self._home = hosts, stack, home
        self._secret = os.urandom(32).hex()
        self._nodes: list[subprocess.Popen[str]] = []

    def ip(self, number: int, line: str) -> None:
        subprocess.run(["ip", "-n", self.hosts[number].namespace, *line.split()], check=True)

    def plug(self, number: int, *, is_in: bool) -> None:
        """Connect a host's port to the switch or not. The host notices nothing."""
        switch = self.hosts[0].namespace.removesuffix("h1") + "s"
        master = ["master", "br0"] if is_in else ["nomaster"]
        subprocess.run(["ip", "-n", switch, "link", "set", f"p{number + 1}", *master], check=True)

    def add_uplink(self, number: int, address: str) -> None:
        """Give a host a second interface, with the default route, that leads to no other host."""
        self.ip(number, "link add up0 up type veth peer name up1")
        self.ip(number, "link set up1 up")
        self.ip(number, f"address add {address}/24 dev up0")
        self.ip(number, "route add default dev up0")

    def start(self, number: int) -> None:
        command = self.hosts[number].command(sys.executable, "-m", "tests.integration.lan_node", self._secret)
        env = os.environ | {"XDG_DATA_HOME": str(self._home / str(number)), "PYTHONPATH": str(ROOT)}
        node = subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True, cwd=ROOT, env=env)
        self._stack.enter_context(node)
        self._stack.callback(node.kill)
        self._nodes.append(node)
        self.reports()

    def reports(self) -> list[dict[str, Any]]:
        for node in self._nodes:
            print(file=node.stdin, flush=True)
        return [json.loads(node.stdout.readline()) for node in self._nodes if node.stdout]

    def one_cluster(self, *hosts: str, within: float = MEET) -> list[str]:
        """Wait until all nodes see members at these addresses, and the same activation of each key. Return those."""
        end = time.monotonic() + within
        while True:
            first, *others = reports = self.reports()
            if first["hosts"] == sorted(hosts) and all(first["lamps"]) and all(other == first for other in others):
                return list(first["lamps"])
            assert time.monotonic() < end, reports
            time.sleep(0.5)


@pytest.fixture
def net(tmp_path: Path) -> Iterator[Lan]:
    servers.program("ip")
    if (reason := why_not()) is not None:
        pytest.skip(reason)
    with lan(4) as hosts, contextlib.ExitStack() as stack:
        yield Lan(hosts, stack, tmp_path)


def test_machines_that_start_before_their_switch_meet_and_then_send_few_packets(net: Lan) -> None:
    for number in range(3):
        net.plug(number, is_in=False)
        net.start(number)
    time.sleep(BROWSER_IS_DONE)
    assert [len(report["hosts"]) for report in net.reports()] == [1, 1, 1]
    for number in range(3):
        net.plug(number, is_in=True)
    net.one_cluster("10.77.0.1", "10.77.0.2", "10.77.0.3")
    time.sleep(BROWSER_IS_DONE)
    listener = net.hosts[3].command(sys.executable, "-c", COUNT_PACKETS, "10.77.0.4", "60")
    # One node announces itself every 6 s, as the manual says. A second one would double the count.
    assert 8 <= int(subprocess.run(listener, check=True, capture_output=True).stdout) <= 13


def test_machines_that_knew_each_other_meet_after_a_long_cut(net: Lan) -> None:
    for number in range(3):
        net.start(number)
    net.one_cluster("10.77.0.1", "10.77.0.2", "10.77.0.3")
    net.plug(0, is_in=False)
    time.sleep(45)
    net.plug(0, is_in=True)
    net.one_cluster("10.77.0.1", "10.77.0.2", "10.77.0.3")


@pytest.mark.parametrize(("count", "changed"), [(2, 1), (3, 1), (2, 2)])
def test_nodes_whose_addresses_change_advertise_the_new_ones(net: Lan, count: int, changed: int) -> None:
    hosts = [f"10.77.0.{number + 1}" for number in range(count)]
    for number in range(count):
        net.start(number)
    net.one_cluster(*hosts)
    for number in range(changed):
        net.ip(number, f"address del {hosts[number]}/24 dev eth0")
        hosts[number] = f"10.77.0.{101 + number}"
        net.ip(number, f"address add {hosts[number]}/24 dev eth0")
    net.one_cluster(*hosts, within=2 * MEET)


def test_a_single_node_keeps_its_actors_when_its_address_changes(net: Lan) -> None:
    net.start(0)
    lamps = net.one_cluster("10.77.0.1")
    net.ip(0, "address del 10.77.0.1/24 dev eth0")
    net.ip(0, "address add 10.77.0.101/24 dev eth0")
    assert net.one_cluster("10.77.0.101") == lamps
    net.start(1)
    net.one_cluster("10.77.0.101", "10.77.0.2")


@pytest.mark.parametrize("uplinks", [["10.88.0.1"], ["10.88.0.1", "10.88.1.1"], ["10.0.2.15", "10.0.2.15"]])
def test_a_node_with_two_interfaces_advertises_the_one_that_its_peers_reach(net: Lan, uplinks: list[str]) -> None:
    for number, address in enumerate(uplinks):
        net.add_uplink(number, address)
    for number in range(2):
        net.start(number)
    net.one_cluster("10.77.0.1", "10.77.0.2", within=2 * MEET)


def test_a_node_with_two_interfaces_keeps_an_address_that_its_peers_can_route_to(net: Lan) -> None:
    net.add_uplink(0, "10.88.0.1")
    net.ip(1, "route add default via 10.77.0.1")
    for number in range(2):
        net.start(number)
    lamps = net.one_cluster("10.88.0.1", "10.77.0.2")
    time.sleep(12)
    assert net.one_cluster("10.88.0.1", "10.77.0.2") == lamps
