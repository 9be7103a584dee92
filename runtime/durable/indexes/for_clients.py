"""Answers a client's `find`, `count` and `read` at a host of the class; see `clients.query_service`.

States travel in their stored form, without reminders. A class is open only through an index, because its ``expose``
alone has always meant just the handlers.
"""

from typing import TYPE_CHECKING, Any

from ringcast.errors import NOT_SENT, CodecError, NotAllowed, StoreError

from ....actors.indexes import Index, open_indexes
from ....discovery.partitions.ring import check_key
from .finder import PAGE
from .keys import KeyBounds

if TYPE_CHECKING:
    from ....actors.actor import ActorType
    from .node_indexes import NodeIndexes


async def answer(indexes: NodeIndexes, class_name: str, method: str, key: Any, args: list[Any], may_all: bool) -> Any:
    """Answer a query that the guard has allowed. `may_all` says whether the credential allows all of the class."""
    classes = indexes.host.classes
    actor_class = classes.named(class_name) if classes.is_known(class_name) else None
    if actor_class is None or not actor_class.is_here or not open_indexes(actor_class.actor):
        raise NotAllowed(f"{class_name:.200}.{method} is not open to clients: it needs an index with expose=True")
    if method in actor_class.actor.messages and not may_all:
        raise NotAllowed(f"{class_name} has a handler named {method}, so the query needs a credential for all methods")
    return await _answer(indexes, actor_class.actor, method, key, args)


async def _answer(indexes: NodeIndexes, actor: ActorType, method: str, key: Any, args: list[Any]) -> Any:
    states = indexes.states(actor)

    def packed(state: Any) -> tuple[int, bytes]:
        return states.form.schema, states.form.pack(state)

    match method, args:
        case "read", []:
            check_key(key)
            return None if (saved := await indexes.read(actor, key)) is None else packed(states.load(key, *saved))
        case "count", [float(timeout), str(name), int(version), str(low), str(high), *stale]:
            index = _index(actor, name, version)
            within = _bounds(low, high)
            return await indexes.for_others(timeout).count(actor, index, within, stale_ok=any(stale))
        case "find", [float(timeout), str(name), int(version), str(low), str(high), int(limit), bool(reverse), *stale]:
            index = _index(actor, name, version)
            within = _bounds(low, high)
            limit = min(max(limit, 1), PAGE)
            source = indexes.for_others(timeout)
            page, last = await source.page(actor, index, within, limit, reverse=reverse, stale_ok=any(stale))
            opened = ((hit, indexes.opened(actor, index, hit, within, any(stale))) for hit in page)
            return [(*hit[:2], *packed(found[1])) for hit, found in opened if found is not None], last
        case _:
            raise CodecError(f"a malformed {method:.20} of {actor.name}")


def _index(actor: ActorType, name: str, version: int) -> Index[Any, Any]:
    cls: Any = actor.cls
    for one in cls.__indexes__:
        if one.name == name and one not in open_indexes(actor):
            raise NotAllowed(f"the index {actor.name}.{name} is not open to clients: index(…, expose=True) opens it")
        if (one.name, one.version) == (name, version):
            return Index(cls, name, version, one.function, one.many)
    what = f"the node's {actor.name} has no index {name:.100} of version {version}: run the same code on both"
    raise StoreError(what, certainty=NOT_SENT)


def _bounds(low: str, high: str) -> KeyBounds:
    if "\x00" in low + high or len(low + high) > 2000:
        raise CodecError("a client's index query was refused: the bounds of a query are malformed or too long")
    return KeyBounds(low, high)
