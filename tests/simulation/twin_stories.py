"""Scenarios with a copied data_dir: two processes have the same id, and one must stop.

Whole participants run, because duplicates are detected through gossip, keys and encrypted datagrams. The copy starts
before, after or with its original. One member, a lone node or all nodes are copied. In another variant, an isolated or
paused node is restarted elsewhere, and the old process wakes up later.
"""

from __future__ import annotations

import random
from collections.abc import Iterable
from dataclasses import dataclass, field, replace

from ringcast.discovery.member import KEY_BYTES, View
from ringcast.discovery.messages.effects import Effect, Excluded
from ringcast.discovery.profile import LOCAL
from tests.unit.properties.test_swim_cluster import STARTED_MS, Disk, Host, Network

LIMIT = 2 * LOCAL.redial
"""Seconds after the last fault within which one duplicate must stop, and the other nodes must be one cluster.

If all nodes were copied, the survivors may have to redial to find each other.
"""


@dataclass
class Outcome:
    """The outcome of a scenario."""

    world: Twins
    faults: list[str] = field(default_factory=list[str])


class Twins(Network):
    """A network in which several hosts may have one id."""

    def __init__(self, seed: int) -> None:
        super().__init__(seed)
        self.ended: dict[str, str] = {}
        self.has_forks = False
        self.dissolved = 0

    def perform(self, host: Host, effects: Iterable[Effect]) -> None:
        """Perform effects. A duplicate that must stop exits without sending anything."""
        for effect in effects:
            if isinstance(effect, Excluded):
                if effect.member != host.identity[0] and host.views:
                    continue  # a peer's refusal does not stop a node that has started
                self.ended[host.name] = effect.why
                self.kill(host.name)
                return
            super().perform(host, [effect])

    def _check_view(self, host: Host, view: View) -> None:
        # A record that was copied decides the same numbers again, where none of the others is there to see it.
        if not self.has_forks:
            super()._check_view(host, view)

    def _check_owners(self, host: Host) -> None:
        if not self.has_forks:
            super()._check_owners(host)

    def copy(self, of: str, name: str, seeds: Iterable[str], *, has_key: bool) -> Host:
        """Start a host with a copy of another one's folder as it is now, and of its key if that is a file, too."""
        disk = self.hosts[of].disk
        copied = Disk(disk.key if has_key else self.rng.randbytes(KEY_BYTES), disk.record)
        node_id = self.hosts[of].participant.me.id
        return self.start(name, seeds, self.clock_ms(), has_disk=True, copied=copied, node_id=node_id)

    def clock_ms(self) -> int:
        """Return what the clock of another machine says."""
        return STARTED_MS + int(self.now * 1000) + self.rng.randint(-300, 300)

    def twins(self) -> list[str]:
        """Return the ids that several processes have."""
        ids = [host.participant.me.id for host in self.up()]
        return sorted({node_id for node_id in ids if ids.count(node_id) > 1})


def run_story(seed: int) -> Outcome:
    """Run one seed's scenario of a real or apparent duplicate, and raise if an invariant is violated."""
    rng = random.Random(seed)
    network = Twins(rng.getrandbits(32))
    kind = rng.choice(("later", "later", "first", "alone", "all", "woken"))
    size = 1 if kind == "alone" else rng.choice((1, 2, 3)) if kind == "all" else rng.choice((2, 3, 3, 4, 5))
    has_key = rng.random() < 0.3
    outcome = Outcome(network, [f"{kind}, {size} nodes, {'the same key' if has_key else 'keys of their own'}"])
    names = [str(i) for i in range(size)]
    for name in names:
        network.start(name, names, has_disk=True)
    assert network.run(10.0, network.is_whole) < 10.0
    network.run(1.0)
    if rng.random() < 0.5:
        network.udp_loss, network.delay = rng.choice((0.0, 0.1, 0.3)), rng.choice((0.002, 0.02, 0.1))
    one = rng.choice(names)
    copies = [f"{name}c" for name in names]
    seeds = [*names, *copies] if rng.random() < 0.6 else [name for name in names if name != one] or names
    incarnations = {name: network.hosts[name].participant.me.identity for name in names}
    match kind:
        case "later":
            network.copy(one, f"{one}c", seeds, has_key=has_key)
        case "first":
            network.kill(one)
            network.run(rng.uniform(0, 3))
            network.copy(one, f"{one}c", seeds, has_key=has_key)
            network.run(rng.choice((0.002, rng.uniform(0.002, 4))))
            network.start(one, seeds)
        case "woken":
            seconds = rng.uniform(4, 9)
            network.pause(one, seconds)
            network.run(rng.uniform(0, seconds))
            network.copy(one, f"{one}c", seeds, has_key=has_key)
            network.run(seconds)
        case _:
            network.has_forks = True
            disks = {name: replace(network.hosts[name].disk) for name in names}
            for name in names:
                network.kill(name)
            for name in rng.sample([*names, *copies], 2 * size):
                node_id = name.removesuffix("c")
                if name in copies:
                    key = disks[node_id].key if has_key else network.rng.randbytes(KEY_BYTES)
                    copied = Disk(key, disks[node_id].record)
                    seeds = [*names, *copies]
                    network.start(name, seeds, network.clock_ms(), has_disk=True, copied=copied, node_id=node_id)
                else:
                    network.start(name, [*names, *copies])
                network.run(rng.choice((0.0, rng.uniform(0, 3))))
    network.run(rng.uniform(0, 5))
    network.udp_loss, network.delay = 0.0, 0.002
    taken = network.run(LIMIT, lambda: not network.twins() and network.is_whole())
    assert taken < LIMIT, f"{outcome.faults}: {trouble(network)}"
    network.run(3.0)
    assert network.run(5.0, network.is_whole) < 5.0, f"{outcome.faults}: the recovery did not last: {trouble(network)}"
    ids = sorted(host.participant.me.id for host in network.up())
    assert ids == names, f"{outcome.faults}: {ids} are left of {names}"
    if kind == "later":
        for name in names:
            assert network.hosts[name].participant.me.identity == incarnations[name], (
                f"{outcome.faults}: {name} was disturbed"
            )
    return outcome


def trouble(network: Twins) -> str:
    """Describe the running hosts and their views."""
    views = [
        f"{host.name}={host.participant.me.identity} {view and (view.lineage[-4:], view.number, len(view.members))}"
        for host in network.up()
        for view in [host.participant.view]
    ]
    return f"{', '.join(views)}; twins {network.twins()}; ended {sorted(network.ended)}"
