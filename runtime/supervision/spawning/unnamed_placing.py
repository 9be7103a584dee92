"""Chooses the node of an unnamed actor on the node that spawns it, and decides whether the actor needs a row.

A row lets an actor be looked up by name, and restart on another node. An unnamed actor needs neither if it is
`TEMPORARY`, or if it starts on its parent's node and ends with that. Its ref then names its node for good.

An actor with a row is placed by the row's leader, which hashes its key. So it gets a key that belongs to the dealt
host. If that host has gone by then, the leader simply chooses another.

A row costs three round trips to create and two to end, which is most of the cost of a short-lived child. Without one,
the actor's node ends it when the spawner's incarnation leaves the view. Supervisors and actors that wait for a device
or for a labelled node always have a row.

Rejected: starting temporary actors on their spawner's node, which would silently put a user's eight workers on one
machine. Also rejected: placing them by the hash of their random names, which rarely spreads a handful evenly.
"""

import os
from typing import TYPE_CHECKING, NamedTuple

from ....actors.placement import Labels, LeastLoaded, Near, Placement, Ring, rules_of
from ....actors.ref import SPAWNED, spawned_path
from ....actors.supervision import TEMPORARY, Restart
from ....discovery.partitions.ring import key_hash, partition_of
from ....discovery.partitions.weights import weight_of
from ...transport import rpc
from ..rules.dealing import HostRotation

if TYPE_CHECKING:
    from ...activation.cell import Cell
    from ...activation.host import Host
    from ...activation.placement.hosted_classes import HostedClass
    from ...routing.node_calls import NodeCalls
    from ..supervision import Supervision

_WantedLabels = tuple[tuple[str, str], ...]


class UnnamedPlace(NamedTuple):
    """The key of a new unnamed actor, and the node on which it starts without a row; None if it needs a row."""

    key: tuple[str, str]
    node: str | None


class UnnamedPlacer:
    """Places the unnamed actors that one node spawns."""

    def __init__(self, host: Host, node_calls: NodeCalls, supervision: Supervision) -> None:
        self._host = host
        self._node_calls = node_calls
        self._supervision = supervision
        self._registry = supervision.registry
        self._rotations: dict[tuple[str, _WantedLabels], tuple[int, HostRotation]] = {}
        """By class and labels, each with the `HostedClasses.version` for which its hosts were last checked."""

    async def place(
        self, actor_class: HostedClass, placement: Placement, restart: Restart, parent: Cell | None
    ) -> UnnamedPlace:
        """Choose the key and the node of an actor whose placement is not `Local`."""
        key = new_actor_key(parent, None)
        if self._host.classes.stands_by or self._host.is_leaving or not self._registry.has_view:
            return UnnamedPlace(key, None)  # The registry holds the spawn until it can be carried out.
        node = None
        match placement:
            case Ring():
                return self._dealt_place(actor_class, (), key, restart, parent)
            case Labels(wanted) if rules_of(placement).device is None:
                return self._dealt_place(actor_class, wanted, key, restart, parent)
            case Near(ref):
                node = self._supervision.relatives.probable_node(ref)
            case LeastLoaded():
                hosts = self._registry.hosts.candidates(actor_class, {})
                if len(hosts) == 1:
                    (node,) = hosts
                elif restart is TEMPORARY:
                    node = await self._registry.hosts.least_loaded(actor_class, hosts)
            case _:
                pass  # The actor may have to wait for a device, and only a row can wait.
        needs_row = node is None or self._needs_row(actor_class, node, restart, parent)
        return UnnamedPlace(key, None if needs_row else node)

    def _dealt_place(
        self,
        actor_class: HostedClass,
        labels: _WantedLabels,
        key: tuple[str, str],
        restart: Restart,
        parent: Cell | None,
    ) -> UnnamedPlace:
        """Give an actor to the host whose turn it is. `key` is a random one, which may be replaced."""
        rotation = self._rotation_of(actor_class, labels)
        if rotation is None:
            return UnnamedPlace(key, None)
        node = rotation.deal()
        if not self._needs_row(actor_class, node, restart, parent):
            return UnnamedPlace(key, node)
        owners = self._registry.hosts.ring_owners(actor_class, dict(labels))
        if node in owners:  # A very light host may have no partition.
            while owners[partition_of(key_hash(actor_class.name, key))] != node:
                key = new_actor_key(parent, None)
        return UnnamedPlace(key, None)

    def _rotation_of(self, actor_class: HostedClass, labels: _WantedLabels) -> HostRotation | None:
        """Return the rotation of a class's hosts that have some labels; None if there is no such host."""
        classes = self._host.classes
        version, rotation = self._rotations.get((actor_class.name, labels), (None, None))
        if version == classes.version:
            return rotation
        hosts = self._registry.hosts.candidates(actor_class, dict(labels))
        if not hosts:
            return None
        weights = {node: weight_of(classes.members[node]) for node in hosts}
        if rotation is None or rotation.weights != weights:  # Most views change other things.
            rotation = HostRotation(weights, self._host.rng)
        self._rotations[actor_class.name, labels] = classes.version, rotation
        return rotation

    def _needs_row(self, actor_class: HostedClass, node: str, restart: Restart, parent: Cell | None) -> bool:
        """Return whether an unnamed actor that is to start on `node` needs a row."""
        if self._host.classes.has_old_members:
            return True  # A node of 0.12 takes an actor without a row for ended, once a request fails. Until 0.14.
        if not self._node_calls.can_call(node, rpc.START_WITHOUT_ROW):
            return True  # One of the nodes has a limited credential, and the registry knows what follows from that.
        if actor_class.supervises:
            return True  # Its children are looked up by name, through its row.
        if node == self._host.node_id:
            never_moves = restart is TEMPORARY or (
                parent is not None and takes_children_along(parent) and not actor_class.actor.options.rebalance
            )
            return not never_moves
        return restart is not TEMPORARY or self._node_calls.peers.has_expired_certificate(node)


def takes_children_along(parent: Cell) -> bool:
    """Return whether all unnamed children of an actor end if its node is lost.

    The exception is a named parent that ends with its node. Nothing would replace its children, so those that are not
    temporary run on under the root.
    """
    state = parent.spawn_state
    return state is None or not state.is_named or state.outlives_its_node


def new_actor_key(parent: Cell | None, name: str | None) -> tuple[str, str]:
    """Return the key of a spawned actor. Its path is that of its parent, followed by its name or a random text."""
    if parent is None:
        parent_path = ""
    elif parent.spawn_state is None:
        parent_path = spawned_path(parent.me)
    else:
        _, parent_path = parent.key
    last_segment = os.urandom(6).hex() if name is None else name
    return SPAWNED, f"{parent_path}/{last_segment}"
