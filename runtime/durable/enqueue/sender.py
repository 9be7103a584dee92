"""What `send` does on a node and on a client: it encodes a message, and inserts it on the application's connection."""

import time
from collections.abc import Awaitable, Callable, Coroutine
from typing import Any, NamedTuple

from ringcast.errors import NOT_SENT, ConfigError, StoreError

from ....actors.keys import plain_key
from ....actors.ref import ActorRef, display
from ...codec.codec import Codec
from ...stores.enqueue_statements import FIND_STORES, INSERT, Location
from ...stores.enqueued_items import new_id
from ..outbox.calls import pack_call, resolve_call
from ..outbox.message import OutboxMessage
from .connections import ApplicationConnection, adapt
from .messages import prefix_for

_MISSING_TABLE = "42P01", "3F000"
"""PostgreSQL's codes for an unknown table, and an unknown schema."""


class Item(NamedTuple):
    """An encoded message: how its key begins, its id, and its value."""

    prefix: str
    id: str
    value: bytes


def encode(
    method: Callable[..., Any],
    args: tuple[Any, ...],
    kwargs: dict[str, Any],
    *,
    codec: Codec,
    max_bytes: int,
    class_name: Callable[[ActorRef], str],
    carried: str = "",
) -> Item:
    """Check and encode a message as `Context.send` does, and give it an id."""
    ref, message, args, kwargs = resolve_call(method, args, kwargs, "send")
    refusal = f"cannot send {display(ref._type_name, ref._key)}.{message.name}"
    packed = pack_call(ref, message, args, kwargs, codec, refusal)
    if len(packed) > max_bytes:
        raise StoreError(
            f"{refusal}: its arguments take {len(packed)} bytes, but the limit is max_state_bytes={max_bytes}; "
            "send the id of a row instead",
            certainty=NOT_SENT,
        )
    target = class_name(ref), plain_key(ref._key), ref._node
    sent = OutboxMessage(0, new_id(time.time()), target, message.name, packed, trace=carried)
    return Item(prefix_for(sent.target), sent.id, sent.to_value(codec))


def require_connection(given: object) -> ApplicationConnection:
    """Return the adapter for the first argument of `send`, or raise `TypeError`."""
    if (connection := adapt(given)) is None:
        raise TypeError(
            "send takes the session or connection of your transaction first, from SQLAlchemy, asyncpg, psycopg or "
            f"Django, as in send(session, ref.place, 950); not a {type(given).__qualname__}. An engine or a pool is "
            "in no transaction"
        )
    return connection


def run_blocking[T](work: Coroutine[Any, Any, T]) -> T:
    """Return the result of a coroutine that uses only a blocking `ApplicationConnection`, and so never suspends."""
    try:
        work.send(None)
    except StopIteration as end:
        result: T = end.value
        return result
    raise AssertionError("a blocking connection has suspended")


class Inserter:
    """Inserts messages into the store's table, whose location it looks up once."""

    def __init__(
        self, locate: Callable[[ApplicationConnection], Awaitable[Location]], location: Location | None = None
    ) -> None:
        """Take the function that looks the location up, and the location if it is known already."""
        self._locate = locate
        self._location = location

    async def location(self, connection: ApplicationConnection) -> Location:
        """Return where the store's table is."""
        if self._location is None:
            self._location = await self._locate(connection)
        return self._location

    async def insert(self, connection: ApplicationConnection, item: Item) -> None:
        """Insert a message. Raise `ConfigError` if the connection leads to another database than the store's."""
        # The locks of the changed rows come first, so that messages have the order of the updates beside them.
        await connection.flush()
        if self._location is not None and await self._try_insert(connection, self._location, item):
            return
        # The location is unknown, or has changed with a restart of the server or a failover.
        location = self._location = await self._locate(connection)
        if not await self._try_insert(connection, location, item):
            raise _other_database(location)

    async def _try_insert(self, connection: ApplicationConnection, location: Location, item: Item) -> bool:
        try:
            return bool(await connection.fetch(INSERT, location.schema, *item, location.database))
        except Exception as error:
            if _sqlstate(error) not in _MISSING_TABLE:
                raise
            self._location = None
            raise _other_database(location) from error


async def find_in_catalog(connection: ApplicationConnection, schema: str = "") -> Location:
    """Return where the store is in a connection's database. `schema` is its name, if that is known.

    Raises:
        ConfigError: If the database has no store, or several that could be meant.
    """
    stores = [row for row in await connection.fetch(FIND_STORES) if not schema or row[0].strip('"') == schema]
    if not stores:
        raise ConfigError(
            "send has found no ringcast store in this connection's database. The cluster's store must be the "
            "PostgreSQL database that has your tables, and a node must have started on it once. Without a node, "
            "`ringcast store init` creates the tables"
        )
    writable = [row for row in stores if row[3]] or stores  # without the right, the INSERT says which is missing
    chosen = writable if len(writable) == 1 else [row for row in writable if row[2]]
    if not chosen:
        raise ConfigError(
            f"send cannot tell which store is meant: the schemas {', '.join(row[0] for row in writable)} each have "
            "one. Put the right one on the role's search_path, or grant INSERT on ringcast_item only there"
        )
    return Location(chosen[0][0], chosen[0][1])


def _other_database(location: Location) -> ConfigError:
    name = location.database.rpartition(" ")[0]
    return ConfigError(
        f"send was given a connection to another database or server than the store's, which is in the schema "
        f"{location.schema} of the database {name!r}. One commit needs your tables and the store in one database"
    )


def _sqlstate(error: BaseException | None) -> str | None:
    """Return PostgreSQL's code for an error. SQLAlchemy and Django have the driver's error as their cause."""
    while error is not None:
        if code := getattr(error, "sqlstate", None) or getattr(error, "pgcode", None):
            return str(code)
        error = error.__cause__
    return None
