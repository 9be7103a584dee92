"""Lists the messages that an application's open transaction has sent, for the application's own tests."""

import json
from collections.abc import Coroutine
from dataclasses import dataclass
from typing import Any, Protocol, overload

from ....actors.actor import Actor, imported_type
from ....actors.job_target import is_job_class, without_job_options
from ....actors.ref import ActorRef, unpickle_ref
from ...activation.placement.class_names import by_value_class
from ...codec.codec import Codec
from ...stores.enqueue_statements import FIND_STORES, UNCOMMITTED
from ..outbox.batches import FROM_SQL
from .commit_hooks import is_fake, pending_items
from .connections import ApplicationConnection, adapt, leads_to_postgresql
from .messages import decode
from .sender import run_blocking


@dataclass(frozen=True, slots=True)
class SentMessage:
    """A message that will be delivered if its transaction commits.

    Attributes:
        id: The id that ``send`` or ``ringcast_send`` has returned.
        actor: The name of the target's class, such as ``"shop.Checkout"``.
        key: The target's key.
        handler: The name of the handler.
        args: The positional arguments.
        kwargs: The keyword arguments. For ``ringcast_send`` they are its JSON, which has not been validated yet.
    """

    id: str
    actor: str
    key: Any
    handler: str
    args: tuple[Any, ...]
    kwargs: dict[str, Any]


class AsyncClosable(Protocol):
    """An async session or connection, as a type checker tells it from a blocking one."""

    async def close(self) -> None: ...


@overload
def sent_messages(connection: AsyncClosable) -> Coroutine[Any, Any, list[SentMessage]]: ...  # type: ignore[overload-overlap]


@overload
def sent_messages(connection: object) -> list[SentMessage]: ...


def sent_messages(connection: object) -> list[SentMessage] | Coroutine[Any, Any, list[SentMessage]]:
    """Return the messages that an open transaction has sent, oldest first. Await it if the connection is async.

    Use it in tests that roll back, where no message is ever delivered. It needs no running node. The list includes
    the messages of triggers, and leaves out those of other transactions and of savepoints that were rolled back.

    Args:
        connection: The session or connection that was given to ``send``.
    """
    adapted = adapt(connection)
    if adapted is None and not is_fake(connection):
        raise TypeError(
            "sent_messages takes the session or connection that was given to send, and not a "
            f"{type(connection).__qualname__}"
        )
    listing = _list_messages(connection, adapted)
    return listing if adapted is None or adapted.is_async else run_blocking(listing)


def codec_without_node() -> Codec:
    """Return a codec for stored values, whose refs belong to no node."""
    return Codec(
        allow_pickle=False,
        ref_type=ActorRef,
        ref_to_wire=lambda ref: [ref._type_name, ref._key, ref._node],
        ref_from_wire=lambda parts: unpickle_ref(parts[0], parts[1], parts[2], options=None, cluster=None),
        actor_type=Actor,
        is_for_store=True,
    )


async def _list_messages(session: object, connection: ApplicationConnection | None) -> list[SentMessage]:
    # Messages for the memory store wait in the session. Those for PostgreSQL are rows in its transaction.
    items = [(item.id, item.value) for item in pending_items(session)]
    if connection is not None and not items and leads_to_postgresql(session):
        items = await _uncommitted_rows(connection)
    codec = codec_without_node()
    return [_decode_with_arguments(key, value, codec) for key, value in items]


async def _uncommitted_rows(connection: ApplicationConnection) -> list[tuple[str, bytes]]:
    stores = await connection.fetch(FIND_STORES)
    # A role may have no access to the stores of other clusters. If it has access to none, the query says so.
    schemas = [schema for schema, _, _, may_send in stores if may_send] or [schema for schema, *_ in stores]
    items: list[tuple[str, bytes]] = []
    for schema in schemas:
        items += [(key, bytes(value)) for key, value in await connection.fetch(UNCOMMITTED, schema)]
    return items


def _decode_with_arguments(item_key: str, value: bytes, codec: Codec) -> SentMessage:
    message = decode(item_key, value, codec)
    class_name, key = message.target_name
    if message.method.startswith(FROM_SQL):
        handler = message.method.removeprefix(FROM_SQL)
        return SentMessage(message.id, class_name, key, handler, (), json.loads(message.packed))
    # The key among the arguments still has its type, such as an enum.
    args, kwargs, key = codec.unpack_stored(message.packed)
    actor = imported_type(class_name) or by_value_class(class_name)
    if actor is not None and is_job_class(actor.cls):  # `send` has returned the job's id, which is its actor's key.
        return SentMessage(key, class_name, key, message.method, tuple(args), without_job_options(kwargs))
    return SentMessage(message.id, class_name, key, message.method, tuple(args), dict(kwargs))
