"""What this node's code says about the queue, the group and the priority of a run."""

from typing import TYPE_CHECKING, Any

from .....actors.concurrency import group_and_priority
from .....actors.messages import concurrency_of

if TYPE_CHECKING:
    from .....actors.actor import ActorType
    from .....actors.messages import Message
    from ...access.node_store import NodeStore


def queue_of(actor: ActorType, method: str) -> str:
    """Return the name of a handler's queue. Its aliases share the one of the name that is defined first."""
    names = actor.names_of(method)
    return next((name for name in actor.messages if name in names), method)


def stored_group_and_priority(store: NodeStore, handler: Message | None, call: bytes) -> tuple[Any, int]:
    """Return the group and the priority in a run's encoded call. The defaults are None and 0."""
    concurrency = concurrency_of(handler)
    if handler is None or handler.function is None or concurrency is None:
        return None, 0
    try:
        args, kwargs, *_ = store.codec.unpack_stored(call, spare=lambda parts: parts)
        return group_and_priority(concurrency, handler.function, args, kwargs)
    except Exception:  # The call was checked when it arrived, so a deployment has changed the handler since.
        return None, 0
