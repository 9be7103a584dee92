"""A new IP address for a simulated machine."""

from ringcast.discovery.sources.own_address import OwnAddress
from ringcast.testing import Cluster, ClusterNode


def give_new_address(c: Cluster, node: ClusterNode) -> None:
    """Move a machine to another IP address, as DHCP does. Its node has to notice that by itself."""
    machine, network = c.sim.machine(node.name), c.sim.network
    driver = node.node._membership._driver
    assert driver is not None
    # A simulated node listens on one address. This has it watch that address, as one on 0.0.0.0 does.
    driver._own_address = driver._own_address or OwnAddress(machine.ip)
    network.asleep.add(machine.ip)  # nothing passes to or from the old address any more
    machine.ip = f"127.1.0.{len(network.machines)}"
    network.join(machine)
