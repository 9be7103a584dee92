"""A cache of the nodes on which spawned actors run.

A keyed actor's node follows from its key, but a spawned actor runs wherever it was started, and the registry records
that. Its ref names the node where it ran when the ref was created. That is only a hint, and the cache takes precedence.
An entry is ignored once that incarnation of its node has left; the actor is then looked up in the registry.
"""

from collections import OrderedDict
from typing import TYPE_CHECKING, Any

from ...discovery.member import Identity

if TYPE_CHECKING:
    from ..activation.placement.hosted_classes import HostedClasses

KNOWN_MAX = 100_000
"""Maximum cached locations. The oldest is evicted, and looked up again when needed."""

STOPPED_MAX = 10_000
"""Maximum stopped local actors without a registry row to remember. Older ones are looked up in the registry."""


class LocationCache:
    """The known locations of the spawned actors that this node calls. An actor is given by its class name and key."""

    def __init__(self, node_id: str, classes: HostedClasses) -> None:
        """Create an empty cache. `classes` has this node's activations and the current members."""
        self._node_id = node_id
        self._classes = classes
        self._locations: OrderedDict[tuple[str, Any], Identity] = OrderedDict()
        """The node id and the incarnation of each actor's node."""
        self._stopped: OrderedDict[tuple[str, Any], str | None] = OrderedDict()
        """The actors without a row that have ended here, each with the failure of its start, if any."""

    def node_of(self, name: str, key: Any, hint: str) -> str | None:
        """Return the id of the member that probably runs an actor, or None if a lookup is needed.

        For an actor that has stopped here for good, that is this node, which then tells the caller so.
        """
        actor_class = self._classes.by_name.get(name)
        runs_here = actor_class is not None and key in actor_class.cells
        if runs_here or (name, key) in self._stopped:
            return self._node_id
        cached = self._locations.get((name, key))
        if cached is not None:
            node_id, incarnation = cached
            member = self._classes.members.get(node_id)
            if member is not None and member.incarnation == incarnation:
                return node_id
        # A hint that names this node is out of date, since the actor does not run here.
        if hint != self._node_id and hint in self._classes.members:
            return hint
        return None

    def learn(self, name: str, key: Any, host: Identity) -> None:
        """Remember on which node, and in which incarnation of it, an actor runs."""
        node_id, _ = host
        if node_id == self._node_id:
            self._locations.pop((name, key), None)  # a local actor is found by its activation
            return
        self._locations[name, key] = host
        if len(self._locations) > KNOWN_MAX:
            self._locations.popitem(last=False)

    def was_learned(self, name: str, key: Any) -> bool:
        """Return whether an actor has an entry, even one for a node that has left the cluster."""
        return (name, key) in self._locations

    def record_stop(self, name: str, key: Any, start_failure: str | None = None) -> None:
        """Record that a local actor without a registry row or a reusable name has stopped."""
        self._stopped[name, key] = start_failure
        if len(self._stopped) > STOPPED_MAX:
            self._stopped.popitem(last=False)

    def start_failure_of(self, name: str, key: Any) -> str | None:
        """Return the error with which such an actor has ended before it had started, if that is known."""
        return self._stopped.get((name, key))

    def has_stopped(self, name: str, key: Any) -> bool:
        """Return whether a local actor has stopped and its name cannot be reused."""
        return (name, key) in self._stopped
