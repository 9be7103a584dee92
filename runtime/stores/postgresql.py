"""The PostgreSQL store, which any number of machines can share.

Each commit is one statement, so it costs one round trip and one WAL flush. Writes that queue up during a commit share
the next statement (*group commit*), each with its own compare-and-set. If the server rejects a group, nothing was
written, and each write is retried separately. Reply lookups are grouped in the same way.

Acknowledged writes survive a server crash and a failover to a synchronous standby. A failover to an asynchronous
standby can lose them. After a restart or a cancelled commit, a write may exist on the primary but not on the standby.
So before the store reports an existing `op_id` or reply, it rewrites that row unchanged. This waits until the standby
has the rewrite and all earlier commits.

A server can return with an empty disk, or be replaced by a standby that lacks the latest writes. Claims and writes
therefore check the store's id. A row whose version has decreased reveals a rollback.

A lost connection, or no response for `TIMEOUT` seconds, leaves a write's outcome unknown. `Verdict` classifies the
errors that the server reports, and transient ones are retried.

References:
    PostgreSQL documentation, "Asynchronous Commit"; "Planning for High Availability"; "Data-Modifying Statements in
    WITH"; "Serialization Failure Handling".
"""

from __future__ import annotations

import asyncio
import random
from collections.abc import Awaitable, Callable
from itertools import count
from typing import Any, TypeVar, cast

import asyncpg

from ringcast.errors import NOT_SENT, ConfigError, StoreError
from ringcast.logger import get_logger

from .connections import ConnectionPool
from .group_commit import Batcher
from .interfaces import (
    COMMITTED,
    FENCED,
    Claim,
    Claimed,
    Outcome,
    Told,
    Write,
    Written,
    replaced_error,
    rolled_back_error,
)
from .postgresql_address import PostgreSQLAddress
from .postgresql_server import FAILURES, TIMEOUT, PostgreSQLServer, Verdict, verdict
from .postgresql_tables import DURABLY, durability_warnings, prepare

__all__ = ["PostgreSQLStore"]

T = TypeVar("T")
_asyncpg = cast("Any", asyncpg)  # asyncpg is untyped

CONNECTIONS = 8
"""Maximum connections per node. Each costs a process on the server."""

WRITERS = 2
"""Maximum groups of writes in flight, and likewise of lookups. One is prepared while the server flushes another."""

GROUP_MAX, GROUP_BYTES = 256, 1 << 20
"""Maximum requests and bytes per group, which bounds a group's latency."""

KNOWN = 10_000
"""Number of recently written rows whose versions a node remembers in order to detect a rollback."""

TRIES = 12
"""Attempts at a statement that conflicts with other transactions. Together they take about 2 s."""

_STORE_ID = "%STORE-ID%"
"""Placeholder for the store's id in statements; see `PostgreSQLStore._text`."""

_IS_OURS = f"(SELECT id FROM ringcast_store) = '{_STORE_ID}'"
"""SQL condition that prevents writing to a store other than the one that was opened."""

_CLAIM = f"""INSERT INTO ringcast_state AS s (id, ver, lineage, view, owner)
    SELECT $1::text, 1, $2::text, $3::bigint, $4::text WHERE {_IS_OURS}
    ON CONFLICT (id) DO UPDATE SET ver = s.ver + 1, lineage = excluded.lineage, view = excluded.view,
    owner = excluded.owner WHERE s.lineage <> excluded.lineage OR s.view <= excluded.view
    RETURNING ver, schema, payload, {DURABLY}"""
_UPDATE = f"""UPDATE ringcast_state SET ver = ver + 1, op_id = $3, schema = $4, payload = $5, due = $6
    WHERE id = $1 AND ver = $2 AND {_IS_OURS} RETURNING ver, {DURABLY}"""
_REMEMBERED = f"""WITH written AS ({_UPDATE}),
    remembered AS (
        INSERT INTO ringcast_reply (id, key, ver, reply, expires)
        SELECT $1, one.key, written.ver, one.reply, one.expires
        FROM written, unnest($7::text[], $8::bytea[], $9::float8[]) AS one (key, reply, expires)
        ON CONFLICT (id, key) DO UPDATE SET ver = excluded.ver, reply = excluded.reply, expires = excluded.expires)"""
_REMEMBER = f"{_REMEMBERED} SELECT ver FROM written"
# The DELETE does not see the replies that this statement inserts, so the offset leaves room for them.
_REMEMBER_AND_FORGET = f"""{_REMEMBERED},
    forgotten AS (
        DELETE FROM ringcast_reply WHERE id = $1 AND NOT key = ANY ($7::text[]) AND EXISTS (SELECT FROM written)
        AND ver <= coalesce((
            SELECT ver FROM ringcast_reply WHERE id = $1 AND NOT key = ANY ($7::text[])
            ORDER BY ver DESC LIMIT 1 OFFSET greatest($10::int - cardinality($7::text[]), 0)), -1))
    SELECT ver FROM written"""
_ALL_WRITES = f"""WITH written AS (
        UPDATE ringcast_state AS s SET ver = s.ver + 1, op_id = a.op_id, schema = a.schema, payload = a.payload,
            due = a.due
        FROM unnest($1::text[], $2::bigint[], $3::bytea[], $4::integer[], $5::bytea[], $6::float8[])
            AS a (id, ver, op_id, schema, payload, due)
        WHERE s.id = a.id AND s.ver = a.ver AND {_IS_OURS} RETURNING s.id, s.ver, s.op_id),
    remembered AS (
        INSERT INTO ringcast_reply (id, key, ver, reply, expires)
        SELECT written.id, one.key, written.ver, one.reply, one.expires
        FROM written JOIN unnest($7::bytea[], $8::text[], $9::bytea[], $10::float8[])
            AS one (op_id, key, reply, expires) ON one.op_id = written.op_id
        ON CONFLICT (id, key) DO UPDATE SET ver = excluded.ver, reply = excluded.reply, expires = excluded.expires)
    SELECT op_id FROM written WHERE (SELECT {DURABLY}) = 'on'"""  # a subquery runs once, not once per row
_FOUND_WRITES = f"""UPDATE ringcast_state SET op_id = op_id WHERE id = ANY ($1::text[]) AND op_id = ANY ($2::bytea[])
    RETURNING op_id, {DURABLY}"""
_VERSIONS = """SELECT (SELECT id FROM ringcast_store) AS store, a.id, s.ver
    FROM unnest($1::text[]) AS a (id) LEFT JOIN ringcast_state AS s ON s.id = a.id"""
_ALL_REPLIES = """SELECT r.id, r.key, r.expires FROM unnest($1::text[], $2::text[]) AS a (id, key)
    JOIN ringcast_reply AS r ON r.id = a.id AND r.key = a.key"""
_FOUND_REPLIES = f"""UPDATE ringcast_reply AS r SET expires = r.expires
    FROM unnest($1::text[], $2::text[]) AS a (id, key) WHERE r.id = a.id AND r.key = a.key
    RETURNING r.id, r.key, r.reply, r.expires, {DURABLY}"""
_DUE = """SELECT due, id FROM ringcast_state WHERE due IS NOT NULL AND due < $1 AND (due, id) > ($2, $3)
    ORDER BY due, id LIMIT $4"""


class PostgreSQLStore:
    """A `PromptStore` in PostgreSQL."""

    def __init__(self, address: str, connections: int = CONNECTIONS) -> None:
        """Configure the store without connecting.

        Args:
            address: A libpq URL, such as ``postgresql://user:password@host:port/database?sslmode=verify-full``.
            connections: Maximum number of open connections.

        Raises:
            ConfigError: If the address is invalid or has an unsupported parameter.
        """
        place = PostgreSQLAddress(address)
        self.name = place.name
        self._server = PostgreSQLServer(place)
        self._most = connections
        self._connections: ConnectionPool | None = None
        self._id = ""
        self._rollback = ""
        """The evidence of a rollback, or an empty string if none was detected."""
        self._versions: dict[str, int] = {}
        """The last version acknowledged to this node, for the `KNOWN` most recent rows."""
        self._opening = asyncio.Lock()
        self._writes = Batcher(self._write_all, at_once=WRITERS, most=GROUP_MAX, size=_bytes_of, most_bytes=GROUP_BYTES)
        self._replies = Batcher(self._reply_all, at_once=WRITERS, most=GROUP_MAX)
        self._log = get_logger("ringcast").bind(store=self.name)

    async def open(self) -> str:
        """See `Store`.

        Raises:
            ConfigError: If the server rejects a setting in the address.
        """
        async with self._opening:
            if self._connections is None:
                connections = ConnectionPool(self._server.connect, self._most, TIMEOUT)

                async def ready(connection: Any) -> tuple[str, list[str]]:
                    return await prepare(connection, self.name), await durability_warnings(connection)

                try:
                    self._id, found = await self._repeatable(ready, connections)
                except BaseException:
                    await connections.close()
                    raise
                for warning in found:
                    self._log.warning(warning)
                self._connections = connections
        return self._id

    async def claim(self, claim: Claim) -> Claimed | None:
        """See `Store`."""
        parts = claim.id, claim.lineage, claim.view, claim.owner
        statement = self._text(_CLAIM)
        known = self._versions.get(claim.id, 0)  # read first: a concurrent claim may be acknowledged before this one
        row = await self._repeatable(lambda connection: connection.fetchrow(statement, *parts))
        if row is None:
            await self._require_same([claim.id])
            return None
        self._require_version(claim.id, row["ver"] - 1, known)
        self._acknowledged(claim.id, row["ver"])
        return Claimed(row["ver"], row["schema"], row["payload"])

    async def write(self, write: Write) -> Written:
        """See `Store`."""
        if write.keep is not None:
            return await self._write(write)
        return await self._writes.ask(write)

    def begin(self, write: Write, told: Told[Written], /) -> None:
        """See `PromptStore`."""
        self._writes.begin(write, told)

    async def _write(self, write: Write) -> Written:
        statement = _UPDATE
        parts: list[Any] = [write.id, write.ver, write.op_id, write.schema, write.payload, write.due]
        if write.replies or write.keep is not None:
            statement = _REMEMBER
            replies = write.replies
            parts += [[one.key for one in replies], [one.reply for one in replies], [one.expires for one in replies]]
            if write.keep is not None:
                statement = _REMEMBER_AND_FORGET
                parts.append(write.keep)
        statement = self._text(statement)
        try:
            ver = await self._execute(lambda connection: connection.fetchval(statement, *parts))
            if ver is not None:
                self._acknowledged(write.id, ver)
                return COMMITTED
            return (await self._find_outcomes([write]))[0]
        except _OutcomeUnknown as lost:
            return Written(Outcome.UNKNOWN, str(lost))

    async def _write_all(self, writes: list[Write]) -> list[Written | Exception]:
        """Write a group in one statement, with a compare-and-set per row."""
        if len(writes) > 1:
            writes_in_order = sorted(writes, key=lambda write: write.id)  # a fixed lock order avoids deadlocks
            replies = [(write.op_id, one.key, one.reply, one.expires) for write in writes for one in write.replies]
            columns = [
                [getattr(write, name) for write in writes_in_order]
                for name in ("id", "ver", "op_id", "schema", "payload", "due")
            ]
            columns += [[one[number] for one in replies] for number in range(4)]
            try:
                statement = self._text(_ALL_WRITES)
                rows = await self._execute(lambda connection: connection.fetch(statement, *columns))
            except _OutcomeUnknown as lost:
                return [Written(Outcome.UNKNOWN, str(lost))] * len(writes)
            except StoreError as error:
                if not _may_succeed_separately(error):
                    return [error] * len(writes)  # nothing was written
            else:
                written = {row["op_id"] for row in rows}
                others = [write for write in writes if write.op_id not in written]
                found: dict[bytes, Written | Exception] = {}
                if others:
                    try:
                        found = dict(zip((one.op_id for one in others), await self._find_outcomes(others), strict=True))
                    except _OutcomeUnknown as lost:
                        found = {one.op_id: Written(Outcome.UNKNOWN, str(lost)) for one in others}
                    except StoreError as error:
                        found = {one.op_id: error for one in others}
                for write in writes:
                    if write.op_id in written:
                        self._acknowledged(write.id, write.ver + 1)
                return [found.get(write.op_id, COMMITTED) for write in writes]
        return await asyncio.gather(*(_or_error(self._write(write)) for write in writes))

    async def _find_outcomes(self, writes: list[Write]) -> list[Written]:
        """Return the outcomes of writes whose version did not match. An earlier attempt may have committed."""
        parts = [write.id for write in writes], [write.op_id for write in writes]
        rows = await self._execute(lambda connection: connection.fetch(_FOUND_WRITES, *parts))
        there = {row["op_id"] for row in rows}
        if fenced := [write.id for write in writes if write.op_id not in there]:
            await self._require_same(fenced)
        return [COMMITTED if write.op_id in there else FENCED for write in writes]

    def _text(self, statement: str) -> str:
        """Return a statement with the store's id filled in.

        Raises:
            StoreError: If a rollback was detected earlier.
        """
        if self._rollback:
            raise rolled_back_error(self.name, self._rollback)
        return statement.replace(_STORE_ID, self._id)

    def _acknowledged(self, id: str, ver: int) -> None:
        self._versions.pop(id, None)
        self._versions[id] = ver
        if len(self._versions) > KNOWN:
            del self._versions[next(iter(self._versions))]

    async def _require_same(self, ids: list[str]) -> None:
        """Check the store's id, and that the versions of these rows have not decreased.

        Raises:
            StoreError: If the store was replaced or rolled back.
        """
        known = {id: self._versions.get(id, 0) for id in ids}  # read first: the query may not see later writes
        for row in await self._repeatable(lambda connection: connection.fetch(_VERSIONS, ids)):
            if row["store"] != self._id:
                raise replaced_error(self.name, row["store"] or "", self._id)
            self._require_version(row["id"], row["ver"] or 0, known[row["id"]])

    def _require_version(self, id: str, found: int, known: int) -> None:
        """Record a rollback and raise `StoreError` if a row's version is below one that was acknowledged."""
        if found < known:
            self._rollback = f"{id} has version {found}, and had {known}"
            error = rolled_back_error(self.name, self._rollback)
            self._log.error(error.args[0])
            raise error

    async def reply(self, id: str, key: str, now: float) -> bytes | None:
        """See `Store`."""
        return await self._replies.ask((id, key, now))

    async def _reply_all(self, asked: list[tuple[str, str, float]]) -> list[bytes | Exception | None]:
        ids, keys = [id for id, _, _ in asked], [key for _, key, _ in asked]
        earliest = min(now for _, _, now in asked)
        try:
            rows = await self._repeatable(lambda connection: connection.fetch(_ALL_REPLIES, ids, keys))
            there = sorted((row["id"], row["key"]) for row in rows if row["expires"] > earliest)
            if there:  # rare: only retried calls have a stored reply
                parts = [id for id, _ in there], [key for _, key in there]
                rows = await self._repeatable(lambda connection: connection.fetch(_FOUND_REPLIES, *parts))
        except StoreError as error:
            if len(asked) == 1 or not _may_succeed_separately(error):
                return [error] * len(asked)
            return [(await self._reply_all([one]))[0] for one in asked]
        found = {(row["id"], row["key"]): (row["reply"], row["expires"]) for row in rows} if there else {}
        return [None if (one := found.get((id, key))) is None or one[1] <= now else one[0] for id, key, now in asked]

    async def due(self, before: float, after: tuple[float, str] | None, limit: int) -> list[tuple[float, str]]:
        """See `Store`."""
        parts = before, *(after or (float("-inf"), "")), limit
        rows = await self._repeatable(lambda connection: connection.fetch(_DUE, *parts))
        return [(row["due"], row["id"]) for row in rows]

    async def prune(self, now: float) -> int:
        """See `Store`."""
        statement = "DELETE FROM ringcast_reply WHERE expires <= $1"
        done = await self._repeatable(lambda connection: connection.execute(statement, now))
        return int(done.rpartition(" ")[2])

    async def close(self) -> None:
        """See `Store`."""
        connections, self._connections = self._connections, None
        self._rollback = ""
        self._versions.clear()
        if connections is not None:
            try:
                async with asyncio.timeout(TIMEOUT):
                    await self._writes.end()
                    await self._replies.end()
            except TimeoutError:
                pass  # pending requests fail when their connections close
            await connections.close()

    async def _execute(self, work: Callable[[Any], Awaitable[T]], connections: ConnectionPool | None = None) -> T:
        """Run one statement, retrying after transient errors.

        Args:
            work: Runs the statement on a connection.
            connections: The pool to use while the store is being opened.

        Raises:
            StoreError: If the statement had no effect.
            _Lost: If the outcome is unknown.
        """
        connections = connections or self._connections
        if connections is None:
            raise StoreError(f"{self.name} is not open", certainty=NOT_SENT)
        clock = asyncio.get_running_loop().time
        end = clock() + TIMEOUT
        for number in count():
            connection = await self._acquire(connections)
            try:
                if connection.is_strict:
                    async with connection.transaction(isolation="read_committed"):
                        done = await work(connection)
                else:
                    done = await work(connection)
            except FAILURES as error:
                kind = verdict(error)
                if kind in (Verdict.LOST, Verdict.ELSEWHERE):
                    connections.expire()
                    if isinstance(error, TimeoutError):
                        self._server.skip_host(connection)
                    if getattr(error, "sqlstate", None) in ("26000", "42P05"):
                        self._server.disable_cache()
                connections.release(connection)
                if kind is Verdict.LOST:
                    raise _OutcomeUnknown(self._describe(error)) from error
                is_last = number == TRIES - 1 or clock() > end or (kind is Verdict.ELSEWHERE and number > 0)
                if kind is Verdict.REFUSED or is_last:
                    raise self._refusal(error) from error
            except BaseException:  # cancelled: the next statement must not read this statement's response
                connections.drop(connection)
                raise
            else:
                connections.release(connection)
                if not connection.is_unsure:
                    return done
                connection.is_unsure = False
                raise _OutcomeUnknown(
                    f"{self.name}: the commit was cancelled while it waited for the synchronous standby"
                )
            if kind is Verdict.AGAIN:  # jitter keeps conflicting transactions from retrying together
                await asyncio.sleep(random.uniform(0.2, 1.0) * min(0.005 * 2**number, 0.3))
        raise AssertionError("a last try ends in an answer or an error")

    async def _acquire(self, connections: ConnectionPool) -> Any:
        try:
            async with asyncio.timeout(max(TIMEOUT, self._server.limit)):
                return await connections.acquire()
        except FAILURES as error:
            raise self._refusal(error) from error
        except ConfigError as error:
            if self._connections is None:
                raise
            raise self._refusal(error) from error  # the address worked before, so the server has changed

    async def _repeatable(self, work: Callable[[Any], Awaitable[T]], connections: ConnectionPool | None = None) -> T:
        """Run a statement that is safe to repeat, retrying once if the connection is lost.

        Raises:
            StoreError: If the statement failed or its outcome is unknown.
        """
        try:
            return await self._execute(work, connections)
        except _OutcomeUnknown as lost:
            if isinstance(lost.__cause__, TimeoutError):  # do not wait for a second timeout
                raise StoreError(str(lost), certainty=NOT_SENT) from lost
        try:
            return await self._execute(work, connections)
        except _OutcomeUnknown as lost:
            raise StoreError(str(lost), certainty=NOT_SENT) from lost

    def _refusal(self, error: Exception) -> StoreError:
        if self._id and getattr(error, "sqlstate", "") == "42P01":  # undefined_table
            return replaced_error(self.name, "", self._id)
        return StoreError(self._describe(error), certainty=NOT_SENT)

    def _describe(self, error: Exception) -> str:
        if isinstance(error, TimeoutError):
            return (
                f"{self.name}: no answer within {TIMEOUT:.0f} s. If the server has synchronous_standby_names, check "
                "that the standby is running: no commit completes without it"
            )
        return f"{self.name}: {str(error) or type(error).__name__}"


class _OutcomeUnknown(Exception):
    """The outcome of a statement is unknown, usually because the connection ended before the response."""


def _may_succeed_separately(error: StoreError) -> bool:
    """Return whether one request's data or a deadlock made a group fail, so that separate retries may succeed."""
    cause: Any = error.__cause__
    if isinstance(cause, ValueError):  # the driver could not encode a value
        return True
    return isinstance(cause, _asyncpg.PostgresError) and str(cause.sqlstate)[:2] in ("21", "22", "23", "40", "54")


async def _or_error(answer: Awaitable[Written]) -> Written | Exception:
    try:
        return await answer
    except StoreError as error:
        return error


def _bytes_of(write: Write) -> int:
    return len(write.payload or b"") + sum(len(one.reply) for one in write.replies)
