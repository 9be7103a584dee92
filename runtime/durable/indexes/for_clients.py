"""Answers a client's `find`, `count` and `read`.

They are calls of these three names to the class, with the key ``(QUERY, key)``. So a credential's patterns and the
`authorize` hook judge them like messages. A node that lacks the class passes them to one that hosts it. States travel
in their stored form, without reminders.

A class is open only if it has ``expose=True`` and an index. The keyword alone has always meant just the handlers.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

from ringcast.errors import NOT_SENT, CodecError, NotAllowed, StoreError

from ....actors.indexes import Index
from ....discovery.member import INDEXES
from ....discovery.partitions.ring import check_key
from ...transport import verbs
from .finder import PAGE, Hit
from .keys import Bounds

if TYPE_CHECKING:
    from ....actors.actor import ActorType
    from .node_indexes import NodeIndexes

REPLY_BYTES = 512 << 10
"""A page ends with the state that reaches this size."""


async def answer(indexes: NodeIndexes, class_name: str, method: str, key: Any, args: list[Any], may_all: bool) -> Any:
    """Answer a query that the guard has allowed. `may_all` says whether the credential allows all of the class."""
    kinds = indexes.host.kinds
    closed = NotAllowed(f"{class_name:.200}.{method} is not open to clients: give the class expose=True and an index")
    if not kinds.is_known(class_name):
        raise closed
    hosts = [one.id for one in kinds.members.values() if class_name in one.hosts and INDEXES in one.features]
    if hosts and indexes.host.node_id not in hosts:
        return await indexes.store.call(hosts[0], verbs.QUERY(class_name, method, key, args, may_all))
    kind = kinds.named(class_name)
    if not (kind.is_here and kind.actor.options.expose and getattr(kind.actor.cls, "__indexes__", False)):
        raise closed
    if method in kind.actor.messages and not may_all:
        raise NotAllowed(f"{class_name} has a handler named {method}, so the query needs a credential for all methods")
    return await _answer(indexes, kind.actor, method, key, args)


async def _answer(indexes: NodeIndexes, actor: ActorType, method: str, key: Any, args: list[Any]) -> Any:
    states = indexes.states(actor)

    def current(key: Any, schema: int, payload: bytes) -> tuple[int, bytes]:
        return states.form.schema, states.form.pack(states.load(key, schema, payload))

    match method, args:
        case "read", []:
            check_key(key)
            return None if (saved := await indexes.read(actor, key)) is None else current(key, *saved)
        case "count", [float(patience), str(name), int(version), str(low), str(high)]:
            return await indexes.within(patience).count(actor, _index(actor, name, version), _bounds(low, high))
        case "find", [float(patience), str(name), int(version), str(low), str(high), int(limit), bool(reverse)]:
            index, within, limit = _index(actor, name, version), _bounds(low, high), min(max(limit, 1), PAGE)
            page, last = await indexes.within(patience).page(actor, index, within, limit, reverse=reverse)
            hits: list[Hit] = []
            size = 0
            for position, found, schema, payload in page:
                hits.append((position, found, *current(found, schema, payload)))
                if (size := size + len(payload)) >= REPLY_BYTES:
                    return hits, position
            return hits, last
        case _:
            raise CodecError(f"a malformed {method:.20} of {actor.name}")


def _index(actor: ActorType, name: str, version: int) -> Index[Any, Any]:
    cls: Any = actor.cls
    for one in cls.__indexes__:
        if (one.name, one.version) == (name, version):
            return Index(cls, name, version, one.function)
    what = f"the node's {actor.name} has no index {name:.100} of version {version}: run the same code on both"
    raise StoreError(what, certainty=NOT_SENT)


def _bounds(low: str, high: str) -> Bounds:
    if "\x00" in low + high or len(low + high) > 2000:
        raise CodecError("the bounds of a query are malformed")
    return Bounds(low, high)
