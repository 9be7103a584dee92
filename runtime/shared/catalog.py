"""Where the built-in actor classes, services and handles are defined. Each is imported on first use.

Peers name actor classes and services, so only what these tables list can be imported at a peer's request.
"""

from __future__ import annotations

import functools
import importlib
from typing import Any

ACTORS: dict[str, str] = {
    "ringcast:Cache": "cache_parts:CachePart",
    "ringcast:Dict": "dict_parts:DictPart",
    "ringcast:Fences": "locks:Fences",
    "ringcast:Limiters": "limiters:LimiterOwner",
    "ringcast:Locks": "locks:LockOwner",
    "ringcast:Log": "ledger_owner:LogOwner",
    "ringcast:MemoryQueue": "ledger_owner:MemoryQueueOwner",
    "ringcast:Pool": "pools:PoolSupervisor",
    "ringcast:Queue": "ledger_owner:QueueOwner",
    "ringcast:Topic": "topic_endpoint:TopicEndpoint",
    "ringcast:Topics": "topics:TopicOwner",
}
"""Built-in actor classes by their ``name=``, which starts with ``ringcast:``. Stored rows depend on it."""

SERVICES: dict[str, str] = {
    "caches": "cache_parts:Caches",
    "limiters": "limiters:Limiters",
    "locks": "locks:Locks",
    "pools": "pool_caller:Pools",
    "queues": "ledger_session:Sessions",
    "topics": "topics:Topics",
}
"""Subclasses of `Service` by their `name`."""

HANDLES: dict[str, str] = {
    "cache": "dicts:CacheHandle",
    "dict": "dicts:DictHandle",
    "kept_topic": "kept_topics:KeptTopic",
    "limiter": "limiters:Limiter",
    "pool": "pools:start_pool",
    "pool_ref": "pool_caller:pool_ref",
    "queue": "queues:QueueHandle",
    "semaphore": "locks:Semaphore",
    "subscriptions": "subscriptions:Subscriptions",
    "topic": "topics:open_topic",
}
"""What `SharedAccess._open` creates. Each is called with the node's `Shared` and the caller's arguments.

``kept_topic`` is called with the name, type and `keep` of a topic, and returns a `Topic`.
"""


@functools.cache
def load(place: str) -> Any:
    """Import and return the object at ``module:name`` in this package."""
    module, _, name = place.partition(":")
    return getattr(importlib.import_module(f".{module}", __package__), name)


def built_in_class(name: str) -> Any:
    """Return the built-in actor class of this wire name, or None."""
    return load(ACTORS[name]) if name in ACTORS else None


def load_all() -> None:
    """Import everything that the tables list."""
    for place in (*ACTORS.values(), *SERVICES.values(), *HANDLES.values()):
        load(place)
