"""A store in a Redis server, for any number of machines. It promises less than the others.

Claims and writes are scripts, which a Redis server runs one at a time (`redisscripts`): fencing is as good as
elsewhere, as long as it is the same server with the same data. What was acknowledged is another matter:

* With ``appendfsync everysec``, Redis' default with ``appendonly yes``, a crash of its machine loses up to a
  second of acknowledged writes. Without ``appendonly``, all since the last snapshot, also when only the
  process dies. With ``appendfsync always`` nothing.
* With a ``maxmemory-policy`` other than ``noeviction`` a server deletes rows or replies when its memory is full.
* A fail-over to a replica loses what the replica had not received.

`open` and, every `LOOK` seconds, what is asked for besides writes look at these settings, and log a warning when they
lose something. What a server cannot do at all is found out in `open`, by doing once what the store will do.

A server that comes back with another store, with none, or with an older state of this one is refused: by each claim
and write, in the same round trip. A store that was once found to be older stays refused until it is closed, for new
nodes would soon write as much as was lost, and it could not be told any more.

References:
    Redis documentation, "Redis persistence"; "Scripting with Lua", on atomicity.
"""

from __future__ import annotations

import asyncio
import contextlib
import uuid
from math import ceil
from time import monotonic
from typing import Any, NoReturn, cast
from urllib.parse import urlsplit

from redis.asyncio import BlockingConnectionPool
from redis.asyncio.retry import Retry
from redis.backoff import NoBackoff
from redis.exceptions import BusyLoadingError, ReadOnlyError, RedisError, ResponseError

from ringcast.errors import NOT_SENT, ConfigError, StoreError
from ringcast.logger import get_logger

from . import redis_scripts as scripts
from .interfaces import (
    COMMITTED,
    FENCED,
    Claim,
    Claimed,
    Outcome,
    Reply,
    Write,
    Written,
    came_back_as_another,
    came_back_older,
)
from .redis_server import advice, cannot, is_read_only, loses, told_by_info, wrong

__all__ = ["RedisStore"]

_ConnectionPool = cast("Any", BlockingConnectionPool)  # some of it has no types

SILENCE = 10.0
"""Seconds that the server may take for one command, or to let a connection begin."""

CONNECTIONS = 64
"""Connections of one node, at most; who finds none free waits."""

LOADING = 3.0
"""Seconds to wait for a server that has been started again and is loading its data."""

LOOK = 5.0
"""Seconds between two looks at the server's settings, which may change while it runs, or with a restart."""

_NEVER = 1e15
"""When the reminder is due that `open` tries: some 30 million years from now."""


class RedisStore:
    """See `Store`, and the module for what it does not promise."""

    def __init__(self, address: str, connections: int = CONNECTIONS) -> None:
        """Mean a database of a server.

        Args:
            address: ``redis://user:password@host:port/database``, or ``rediss://…`` over TLS.
            connections: Connections to it at a time, at most.

        Raises:
            ConfigError: If the address cannot be taken apart.
        """
        parts = urlsplit(address)
        try:
            port = parts.port or 6379
        except ValueError:  # whose text has a piece of the password
            raise ConfigError(
                "no port in a redis:// address: write # in a password as %23, / as %2F, ? as %3F"
            ) from None
        host = f"{parts.hostname}:{port}" if parts.hostname else ""  # else the path is a socket's
        self.name = f"{parts.scheme}://{host}{parts.path}"
        self._pool = _ConnectionPool.from_url(
            address,
            max_connections=connections,
            timeout=SILENCE,
            socket_timeout=SILENCE,
            socket_connect_timeout=SILENCE,
            protocol=2,  # what answers look like must not depend on the driver's version
            retry=Retry(NoBackoff(), 0),  # a write that the driver sends again would be fenced by itself
        )
        self._is_open = False
        self._id = ""
        """The id of the store that was opened; nothing while none is."""
        self._seen = 0
        """The newest count of claims and writes that the server has told: an older one is that of an older state."""
        self._older = ""
        """Why the store is not used any more, once it was found to be older than what this node has seen."""
        self._look_at = 0.0
        """When to look at the settings again, monotonic."""
        self._loses = ""  # what was said of them last
        self._log = get_logger("ringcast").bind(store=self.name)

    async def open(self) -> str:
        """See `Store`."""
        was_open, self._is_open = self._is_open, True
        try:
            if not self._id:
                self._id = await self._begin()
            elif (found := await self._refused("GET", scripts.ID)) != self._id.encode():
                raise came_back_as_another(self.name, found.decode() if found else "", self._id)
        except BaseException:
            self._is_open = was_open
            raise
        return self._id

    async def _begin(self) -> str:
        """Find out whether the server can keep durable state, and return the store's id."""
        told = await self._settings()
        if why := cannot(told):
            raise StoreError(f"{self.name} {why}", certainty=NOT_SENT)
        await self._refused("SET", scripts.ID, uuid.uuid4().hex, "NX")
        found: bytes = await self._refused("GET", scripts.ID)
        self._id = found.decode()
        try:
            await self._rehearse()
        except BaseException:
            self._id = ""
            raise
        self._warn(told)
        return self._id

    async def _rehearse(self) -> None:
        """Do once all that the store does, with a row that is then removed.

        A server that is too old, that lets its user do only some of it, or that has the keys of a script on different
        servers would otherwise refuse in the middle of a write.
        """
        row, key = f"rehearsal:{uuid.uuid4().hex}", "reply"
        keys = scripts.STATE + row, scripts.REPLIES + row, scripts.reply_key(row, key)
        try:
            claimed = await self.claim(Claim(row, "rehearsal", 0, ""))
            assert claimed is not None, "nobody else knows the row"
            remembered = Reply(key, b"", _NEVER / 1000)
            for step, payload in enumerate((b"", None)):
                write = Write(row, claimed.ver + step, uuid.uuid4().bytes, 0, payload, _NEVER, (remembered,), 0)
                written = await self.write(write)
                if written is not COMMITTED:
                    raise StoreError(f"{self.name}: {written.why or 'a write was fenced'}", certainty=NOT_SENT)
            await self.reply(row, key, 0.0)
            await self.due(0.0, None, 1)
        except StoreError as error:
            raise StoreError(
                f"{self.name} cannot keep durable state, as a trial shows: {error.args[0]}", certainty=NOT_SENT
            ) from error
        finally:
            with contextlib.suppress(StoreError):
                await self._refused("DEL", *keys)
                await self._refused("ZREM", scripts.DUE, row)

    # ---- the server's settings ---------------------------------------------------------------------

    async def _settings(self) -> dict[str, str]:
        """Return what the server says of itself; nothing of what its user may not ask."""
        self._look_at = monotonic() + LOOK  # at once: of many claims one looks
        told: dict[str, str] = {}
        try:
            with contextlib.suppress(_Refusal, _Loading):
                text: bytes = await self._ask("INFO")
                told = told_by_info(text.decode("utf-8", "replace"))
            with contextlib.suppress(_Refusal, _Loading):
                for name in ("appendonly", "appendfsync", "maxmemory-policy"):
                    if name not in told:
                        found: list[bytes] = await self._ask("CONFIG", "GET", name)
                        if found:
                            told[name] = found[1].decode()
        except _Lost as lost:
            raise StoreError(str(lost), certainty=NOT_SENT) from lost
        return told

    async def _look(self) -> None:
        """Look at the settings, if that was some time ago: they may have been lost in a restart."""
        if monotonic() >= self._look_at:
            self._warn(await self._settings())

    def _warn(self, told: dict[str, str]) -> None:
        """Say with which settings acknowledged writes may be lost, once."""
        if told.get("loading", "0") != "0":
            return  # until it is ready it says that it has no `appendonly`
        before, self._loses = self._loses, loses(told)
        if self._loses and self._loses != before:
            # A user with few rights, or a provider's server, hides some for ever: that is its owner's business.
            (self._log.warning if wrong(told) else self._log.info)(self._loses)

    # ---- rows --------------------------------------------------------------------------------------

    async def claim(self, claim: Claim) -> Claimed | None:
        """See `Store`."""
        await self._look()
        keys = scripts.ID, scripts.CLOCK, scripts.STATE + claim.id
        found = await self._refused(*self._script(scripts.CLAIM, *keys), claim.lineage, str(claim.view), claim.owner)
        if found is None:
            return None
        self._seen = max(self._seen, found[0])
        return Claimed(int(found[1]), int(found[2]), found[3])

    async def write(self, write: Write) -> Written:
        """See `Store`."""
        parts: list[str | bytes] = [
            str(write.ver),
            str(write.ver + 1),
            write.op_id,
            str(write.schema),
            "" if write.due is None else repr(write.due),
            write.id,
            "0" if write.payload is None else "1",
            write.payload or b"",
        ]
        keys = [scripts.ID, scripts.CLOCK, scripts.STATE + write.id, scripts.DUE, scripts.REPLIES + write.id]
        for one in write.replies:
            keys.append(scripts.reply_key(write.id, one.key))
            parts += [one.key, one.reply, str(max(ceil(one.expires * 1000), 1))]
        try:
            count: int = await self._do(*self._script(scripts.WRITE, *keys), *parts)
        except _Lost as lost:
            return Written(Outcome.UNKNOWN, str(lost))
        if count <= 0:
            if count < 0 and write.ver > 0:
                self._log.error("the server has lost a row, or evicted it: see its maxmemory-policy", row=write.id)
            return FENCED
        self._seen = max(self._seen, count)
        if write.keep is not None:
            await self._forget(write.id, write.keep)
        return COMMITTED

    async def _forget(self, row: str, keep: int) -> None:
        """Forget all but the newest replies of a row. The write is done by now: what fails here is for the next one."""
        with contextlib.suppress(StoreError):
            found: list[bytes] = await self._refused("ZRANGE", scripts.REPLIES + row, "0", str(-1 - keep))
            names = [name.decode() for name in found]
            keys = [scripts.REPLIES + row, *(scripts.reply_key(row, name) for name in names)]
            if names:
                await self._refused("EVAL", scripts.FORGET, str(len(keys)), *keys, *names)

    async def reply(self, id: str, key: str, now: float) -> bytes | None:
        """See `Store`; what has expired is judged by the server's clock, too."""
        return cast(
            "bytes | None", await self._refused(*self._script(scripts.FOUND, scripts.ID, scripts.reply_key(id, key)))
        )

    async def due(self, before: float, after: tuple[float, str] | None, limit: int) -> list[tuple[float, str]]:
        """See `Store`."""
        await self._look()
        last = after or (float("-inf"), "")
        found: list[tuple[float, str]] = []
        start, page = 0, limit
        while len(found) < limit and page == limit:  # what is due at the very time of the last one comes again
            between = str(last[0]), f"({before!r}", str(start), str(limit)
            asked = self._script(scripts.WAITING, scripts.ID, scripts.CLOCK, scripts.DUE)
            parts: list[bytes] = await self._refused(*asked, *between)
            rows = [(float(due), id.decode()) for id, due in zip(parts[::2], parts[1::2], strict=True)]
            found += [row for row in rows if row > last]
            page = len(rows)
            start += limit
        return found[:limit]

    async def prune(self, now: float) -> int:
        """See `Store`: Redis forgets by itself."""
        return 0

    async def close(self) -> None:
        """See `Store`."""
        self._is_open = False
        self._id = self._older = ""
        self._seen = 0
        await self._pool.aclose()

    # ---- commands ----------------------------------------------------------------------------------

    def _script(self, text: str, *keys: str) -> tuple[str, ...]:
        """Return the command that runs a script, which the server keeps compiled by its text's digest.

        Raises:
            StoreError: If the store is not to be used any more.
        """
        if self._older:
            raise came_back_older(self.name, self._older)
        return "EVAL", text, str(len(keys)), *keys, self._id, str(self._seen)

    async def _do(self, *command: str | bytes) -> Any:
        """Send a command, and return what the server answers.

        Raises:
            StoreError: If it was surely not done.
            _Lost: If it may have been done.
        """
        end = monotonic() + LOADING
        while True:
            try:
                return await self._ask(*command)
            except _Refusal as refusal:
                self._judge(str(refusal))
            except _Loading as loading:
                if monotonic() > end:
                    raise self._refusal(loading) from loading
            await asyncio.sleep(0.05)

    def _judge(self, text: str) -> NoReturn:
        """Raise what an error of the server's means."""
        word, _, rest = text.partition(" ")
        if word == scripts.OTHER:
            raise came_back_as_another(self.name, rest, self._id)
        if word == scripts.OLDER:
            self._older = f"it has counted {rest} claims and writes, and had acknowledged {self._seen}"
            error = came_back_older(self.name, self._older)
            self._log.error(error.args[0])
            raise error
        if word == scripts.UNDONE:
            raise StoreError(f"{self.name}: {advice(rest)}", certainty=NOT_SENT)
        if word == scripts.HALF or ("script:" in text and word != "BUSY"):  # what it had done by then stays
            raise _Lost(f"{self.name}: {advice(text)}")
        raise StoreError(f"{self.name}: {advice(text)}", certainty=NOT_SENT)

    async def _ask(self, *command: str | bytes) -> Any:
        """Send a command, and return what the server answers.

        Raises:
            StoreError: If it could not be sent.
            _Refusal: If the server answers with an error.
            _Loading: If it has just been started, and is not ready.
            _Lost: If the connection has ended before the answer.
        """
        if not self._is_open:
            raise StoreError(f"{self.name} is not open", certainty=NOT_SENT)
        try:
            connection = await self._pool.get_connection()
        except (RedisError, OSError) as error:
            raise self._refusal(error) from error
        try:
            try:
                await connection.send_command(*command)
                return await connection.read_response()
            except ResponseError as error:
                if not (isinstance(error, ReadOnlyError) or is_read_only(str(error))):
                    raise
            # Another server is the master by now: the address may lead there, and this connection never will.
            await connection.disconnect(nowait=True)
            try:
                await connection.connect()
            except (RedisError, OSError) as error:
                raise self._refusal(error) from error
            await connection.send_command(*command)
            return await connection.read_response()
        except ResponseError as error:
            raise _Refusal(str(error)) from error
        except BusyLoadingError as error:
            raise _Loading(str(error)) from error
        except (RedisError, OSError) as error:
            await connection.disconnect(nowait=True)
            raise _Lost(f"{self.name}: {error or type(error).__name__}") from error
        except BaseException:  # a cancel: the answer is still to come, and must not meet the next question
            await connection.disconnect(nowait=True)
            raise
        finally:
            await self._pool.release(connection)

    async def _refused(self, *command: str | bytes) -> Any:
        """Do something that may be done twice: a lost connection is as good as a refusal."""
        try:
            return await self._do(*command)
        except _Lost as lost:
            raise StoreError(str(lost), certainty=NOT_SENT) from lost

    def _refusal(self, error: BaseException) -> StoreError:
        return StoreError(f"{self.name}: {advice(str(error) or type(error).__name__)}", certainty=NOT_SENT)


class _Refusal(Exception):
    """The server has answered with an error."""


class _Loading(Exception):
    """The server is loading its data, and has done nothing."""


class _Lost(Exception):
    """The connection ended before the answer came, or a script in the middle: it may have been done."""
