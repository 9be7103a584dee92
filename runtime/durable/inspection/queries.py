"""Answers `ringcast state find` and `ringcast state export`, one page for each request."""

from __future__ import annotations

import json
from datetime import date, datetime, time
from decimal import Decimal
from typing import TYPE_CHECKING, Any, cast
from uuid import UUID

from ringcast.errors import ConfigError, StoreError

from ....actors.indexes import Index
from ....actors.ref import is_spawned
from ....discovery.partitions.groups import BUILT_IN
from ..indexes.build import batches
from ..indexes.finder import Finder
from ..indexes.keys import LIST
from ..indexes.saved_states import bare
from ..rows.class_names import stored_name
from ..rows.row_names import actor_of_row, row_prefix
from .admin import plain

if TYPE_CHECKING:
    from ....actors.actor import ActorType
    from ...activation.kinds import Kind
    from ..indexes.node_indexes import NodeIndexes

PATIENCE = 1.0
"""Seconds to wait for an index; less than the command's default timeout."""

PAGE_BYTES = 1 << 20

_TAGS: dict[str, Any] = {
    "bytes": bytes.fromhex,
    "date": date.fromisoformat,
    "datetime": datetime.fromisoformat,
    "decimal": Decimal,
    "time": time.fromisoformat,
    "uuid": UUID,
}


def value_of(text: str) -> object:
    """Parse a value as JSON, in which ``{"date": "2026-01-31"}`` stands for a date; or else a plain text."""

    def typed(found: object) -> object:
        if isinstance(found, list):
            return tuple(map(typed, cast("list[object]", found)))
        if isinstance(found, dict):
            tagged = list(cast("dict[str, object]", found).items())
            if len(tagged) != 1 or tagged[0][0] not in _TAGS:
                raise ValueError(f"an object has one of the keys {', '.join(_TAGS)}")
            return _TAGS[tagged[0][0]](tagged[0][1])
        return found

    try:
        try:
            found = json.loads(text)
        except ValueError:
            return text
        return typed(found)
    except RecursionError:
        raise ValueError("a value is nested too deeply") from None


async def answer(indexes: NodeIndexes, kind: Kind, request: dict[str, Any]) -> dict[str, Any]:
    """Return ``lines`` of JSON and the ``after`` of the next request, or a ``count``."""
    if not kind.is_durable or kind.name.startswith(BUILT_IN):
        raise ConfigError(f"{kind.name} is not one of the application's durable classes on node {indexes.host.node_id}")
    if request["what"] == "export states":
        return await _export(indexes, kind.actor, request)
    cls: Any = kind.actor.cls
    declared = {one.name: Index(cls, one.name, one.version, one.function) for one in cls.__indexes__}
    if (index := declared.get(request["index"])) is None:
        raise ConfigError(f"{kind.name} has no index {request['index']!r}; it has {', '.join(declared) or 'none'}")
    equal = ... if request["equal"] is None else value_of(request["equal"])
    start, stop = (None if request[name] is None else value_of(request[name]) for name in ("start", "stop"))
    finder = Finder(indexes.for_others(PATIENCE))
    if request["count"]:
        return {"count": await finder.count(index, equal, start, stop)}
    lines: list[str] = []
    size, after = 0, None
    async for found in finder.find(index, equal, start, stop, request["reverse"], request["after"], request["limit"]):
        lines.append(_line(key=found.key, value=found.value, state=found.state, cursor=found.cursor))
        if (size := size + len(lines[-1])) > PAGE_BYTES or len(lines) == request["limit"]:
            after = found.cursor
            break
    return {"lines": lines, "after": after}


async def _export(indexes: NodeIndexes, actor: ActorType, request: dict[str, Any]) -> dict[str, Any]:
    """List a page of rows in groups, or return the states of one such group."""
    store, states = await indexes.store.index_store_for(actor), indexes.states(actor)
    prefix = row_prefix(stored_name(actor))
    if "rows" not in request:
        heads, after = await store.heads(prefix, request["after"])
        return {"groups": list(batches([head for head in heads if head[4]])), "after": after}
    lines: list[str] = []
    errors: list[str] = []
    for row in await store.read_rows([name for name in request["rows"] if name.startswith(prefix)], LIST):
        named = actor_of_row(row.id)
        if (payload := bare(row.payload)) is not None and not (named and is_spawned(named[1])):
            key = named and (await indexes.store.keys_in(actor, [row.id]))[0]
            try:
                lines.append(_line(key=key, state=states.load(key, row.schema, payload)))
            except StoreError as error:
                errors.append(error.args[0])
    return {"lines": lines, "errors": errors}


def _line(**fields: object) -> str:
    return json.dumps(plain(fields))
