"""A PostgreSQL store as the source or target of a `transfer`.

One repeatable-read transaction is the snapshot, and does not hold up nodes that write. Nothing depends on session
settings, so a pooler may be in between. A source is only read, so it may be a standby.
"""

import contextlib
import uuid
from collections.abc import AsyncGenerator, Generator
from typing import Any

from ..enqueued_items import ROW
from ..interfaces import FLOOR, UNFINISHED, require_finished
from ..registers import ROW_PREFIX, register_row
from ..transfer import BATCH, BATCH_BYTES, Batch, Table, no_store, not_empty, refusal, taken_over
from .access import row_security
from .address import PostgreSQLAddress
from .enqueued import public_access_remedy
from .floor import guard_floor
from .server import FAILURES, PostgreSQLServer
from .tables import DURABLY, are_there, prepare, prepare_items

_STATEMENT_TIMEOUT = 3600.0
"""Seconds for a statement that may walk a whole table."""

_LIFT = "SELECT set_config(name, '0', {is_local}) FROM pg_settings WHERE name IN ({names})"
"""Lifts those of some limits that the server's version has."""
_UNHURRIED = "SET LOCAL statement_timeout = 0; " + _LIFT.format(
    is_local="true", names="'lock_timeout', 'idle_in_transaction_session_timeout', 'transaction_timeout'"
)
_MAY_IDLE = _LIFT.format(is_local="false", names="'idle_session_timeout'")

_VERSIONS = "SELECT sum(ver) || ' ' || count(*) FROM ringcast_state"
"""Changes with every claim, write and removal."""
_ENQUEUED = f"SELECT count(*) FROM ringcast_item WHERE id = '{ROW}'"
"""Changes with every message that an application sends in its own transaction, which raises no version."""

_HAS_RECORDS = "SELECT EXISTS (SELECT FROM {} WHERE left(id, length($1::text)) <> $1)"


class PostgreSQLTransfer:
    """A `TransferSource` and `Target` in PostgreSQL."""

    def __init__(self, address: str) -> None:
        """Parse the address without connecting; see `PostgreSQLStore`."""
        self._server = PostgreSQLServer(PostgreSQLAddress(address))
        self.name = self._server.address.name
        self.store_id: str | None = None
        self._connection: Any = None
        self._mark = UNFINISHED + uuid.uuid4().hex
        self._versions: object = None
        self._has_items = False

    async def open(self) -> None:
        # Several hosts mean "the primary": the standby among them may lack the latest saves.
        self._server.needs_writes = len(self._server.address.places) > 1
        with self._refusing():
            await self._connect()
            await self._require_all_rows()
            is_there = await are_there(self._connection)
            found = is_there and await self._connection.fetchval("SELECT id FROM ringcast_store")
        if not found:
            raise no_store(self.name)
        self.store_id = require_finished(self.name, found)

    async def _connect(self) -> None:
        self._connection = await self._server.connect()
        if self._connection.is_direct:  # each end waits while the other one works
            await self._connection.execute(_MAY_IDLE)

    async def _require_all_rows(self) -> bool:
        """Refuse a role from which rows may be hidden. Return whether row-level security applies to it at all."""
        secured = await row_security(self._connection)
        is_vouched_for = self._server.address.settings.get("row_security") == "on"
        for table in secured:
            if not table.sees_all and (table.sees_none or not is_vouched_for):
                hint = "" if table.sees_none else ". If its policies show every row, add ?row_security=on"
                raise refusal(self.name, f"cannot be read whole: {table}{hint}")
        return bool(secured)

    async def _tables(self) -> list[Table]:
        """Return the tables that exist. That of items is created when it is first needed."""
        is_there = "SELECT to_regclass($1) IS NOT NULL"
        qualified = self._connection.qualified
        return [table for table in Table if await self._connection.fetchval(is_there, qualified(table.value))]

    async def read(self) -> AsyncGenerator[Batch]:
        async with self._transaction("repeatable_read") as connection:
            if not await self._require_all_rows():
                await connection.execute("SET LOCAL row_security = off")  # if it is turned on meanwhile, reads fail
            self._versions = await self._read_versions()
            for table in await self._tables():
                # A cursor is read by count. So records are read in classes of size, the larger the fewer at a time.
                size = f"coalesce(octet_length({table.content}), 0)"
                largest = await connection.fetchval(
                    f"SELECT max({size}) FROM {table.value}", timeout=_STATEMENT_TIMEOUT
                )
                query = f"SELECT {', '.join(table.columns)} FROM {table.value} WHERE {size} BETWEEN $1 AND $2"
                least = 0
                most = BATCH_BYTES // BATCH
                while largest is not None and least <= largest:
                    cursor = await connection.cursor(query, least, min(most, largest))
                    while records := await cursor.fetch(max(BATCH_BYTES // most, 1), timeout=_STATEMENT_TIMEOUT):
                        yield Batch(table, [tuple(record) for record in records])
                    least = most + 1
                    most = most * 16

    async def has_changed(self) -> bool:
        async with self._transaction():
            return await self._read_versions() != self._versions

    async def _read_versions(self) -> object:
        """Return a value that differs after any change."""
        has_items = Table.ITEMS in await self._tables()
        enqueued = await self._connection.fetchval(_ENQUEUED, timeout=_STATEMENT_TIMEOUT) if has_items else 0
        return await self._connection.fetchval(_VERSIONS, timeout=_STATEMENT_TIMEOUT), enqueued

    async def begin(self) -> None:
        with self._refusing():
            await self._connect()
            await prepare(self._connection, self.name, may_add=True)
            await self._require_all_rows()
        async with self._transaction() as connection:
            await connection.execute(f"SELECT {DURABLY}")
            found: str = await connection.fetchval(
                "SELECT id FROM ringcast_store FOR UPDATE", timeout=_STATEMENT_TIMEOUT
            )
            for table in await self._tables():
                if found.startswith(UNFINISHED):
                    await connection.execute(f"DELETE FROM {table.value}", timeout=_STATEMENT_TIMEOUT)
                elif await connection.fetchval(
                    _HAS_RECORDS.format(table.value), ROW_PREFIX, timeout=_STATEMENT_TIMEOUT
                ):
                    raise not_empty(self.name, "name a new database, or a new schema with ?schema=NAME")
            await connection.execute("UPDATE ringcast_store SET id = $1", self._mark)

    async def write(self, batch: Batch) -> None:
        if batch.table is Table.ITEMS and not self._has_items:
            with self._refusing():
                if why := await prepare_items(self._connection, self.name):
                    raise refusal(self.name, f"cannot take the items: {why}")
            self._has_items = True
        async with self._transaction() as connection:
            await self._require_mark()
            await connection.copy_records_to_table(
                batch.table.value,
                schema_name=self._server.schema.name or None,
                records=batch.records,
                columns=batch.table.columns,
                timeout=_STATEMENT_TIMEOUT,
            )

    async def finish(self, new_id: str) -> None:
        with self._refusing():
            if await self._connection.fetchval("SELECT true FROM ringcast_state WHERE id = $1", FLOOR):
                await guard_floor(self._connection)  # a role that may not can remove no row
        async with self._transaction() as connection:
            await self._require_mark()
            await connection.execute(f"UPDATE ringcast_store SET id = $1 RETURNING {DURABLY}", new_id)

    async def _require_mark(self) -> None:
        """Check the mark, and keep it from changing until the transaction ends."""
        if (
            await self._connection.fetchval("SELECT id FROM ringcast_store FOR SHARE", timeout=_STATEMENT_TIMEOUT)
            != self._mark
        ):
            raise taken_over(self.name)

    async def aclose(self) -> None:
        if self._connection is not None:
            self._connection.terminate()

    @contextlib.asynccontextmanager
    async def _transaction(self, isolation: str = "read_committed") -> AsyncGenerator[Any]:
        with self._refusing():
            async with self._connection.transaction(isolation=isolation):
                await self._connection.execute(_UNHURRIED)
                yield self._connection

    @contextlib.contextmanager
    def _refusing(self) -> Generator[None]:
        try:
            yield
        except FAILURES as error:
            raise refusal(self.name, f"cannot be used: {str(error) or type(error).__name__}") from error


class PostgreSQLReader(PostgreSQLTransfer):
    """The `TransferSource` of a check.

    Attributes:
        objection: What would be refused because of the database's settings, once it is open.
    """

    objection = ""

    async def open(self) -> None:
        await super().open()
        with self._refusing():
            if remedy := await public_access_remedy(self._connection):
                self.objection = f"ringcast_send would refuse the roles that rely on its grant to PUBLIC: {remedy}"

    async def cluster_row(self, cluster: str) -> bytes | None:
        """Return the present contents of a cluster's row."""
        with self._refusing():
            query = "SELECT payload FROM ringcast_state WHERE id = $1"
            contents: bytes | None = await self._connection.fetchval(query, register_row(cluster))
        return contents
