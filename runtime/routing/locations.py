"""A cache of the nodes on which spawned actors run.

A ref names the node where its actor ran when the ref was created. That is only a hint, and the cache takes precedence.
An entry is ignored once its node's incarnation leaves the view; the actor is then looked up in the registry.
"""

from __future__ import annotations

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
    """The known locations of the spawned actors that this node calls."""

    def __init__(self, node_id: str, kinds: HostedClasses) -> None:
        """Create an empty cache."""
        self._me = node_id
        self._kinds = kinds
        self._places: OrderedDict[tuple[str, Any], Identity] = OrderedDict()
        self._over: OrderedDict[tuple[str, Any], None] = OrderedDict()

    def node_of(self, name: str, key: Any, hint: str) -> str | None:
        """Return the id of the member that probably runs an actor, or None if a lookup is needed."""
        kind = self._kinds.by_name.get(name)
        if (kind is not None and key in kind.cells) or (name, key) in self._over:
            return self._me
        known = self._places.get((name, key))
        if known is not None and self._is_member(known):
            return known[0]
        return hint if hint != self._me and hint in self._kinds.members else None

    def has_stopped(self, name: str, key: Any) -> bool:
        """Return whether a local actor has stopped and its name cannot be reused."""
        return (name, key) in self._over

    def record_stop(self, name: str, key: Any) -> None:
        """Record that a local actor without a registry row or a reusable name has stopped."""
        self._over[name, key] = None
        if len(self._over) > STOPPED_MAX:
            self._over.popitem(last=False)

    def learn(self, name: str, key: Any, host: Identity) -> None:
        """Remember where an actor is."""
        if host[0] == self._me:
            self._places.pop((name, key), None)  # a local actor is found by its cell
            return
        self._places[name, key] = host
        if len(self._places) > KNOWN_MAX:
            self._places.popitem(last=False)

    def was_learned(self, name: str, key: Any) -> bool:
        """Return whether an actor has an entry, even one for a node that has left the view."""
        return (name, key) in self._places

    def _is_member(self, host: Identity) -> bool:
        member = self._kinds.members.get(host[0])
        return member is not None and member.incarnation == host[1]
