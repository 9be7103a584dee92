"""A Redis store as the source or target of a `transfer`.

Redis offers no snapshot to a client. But every change of a row, its replies or its items raises the row's version. So
the versions are summed before and after the records are read, and equal sums show that the records are of one moment.
Otherwise the source is refused. The store's count of writes only makes that refusal early.

SCAN may repeat keys, so they are collected in a temporary SQLite file, which keeps memory bounded.

Replies are written without their expiry, which waits in the hash `_EXPIRIES` until the copy is verified. Otherwise a
reply could vanish between being written and being read back.
"""

import contextlib
import sqlite3
import uuid
from collections.abc import AsyncGenerator, AsyncIterator, Callable, Generator, Iterator, Sequence
from math import ceil
from typing import Any, cast

import msgpack
from redis.asyncio import Redis
from redis.asyncio.retry import Retry
from redis.backoff import NoBackoff
from redis.exceptions import RedisError, ResponseError, WatchError

from ..interfaces import UNFINISHED, require_finished
from ..transfer import BATCH, BATCH_BYTES, Batch, Record, Table, no_store, not_empty, refusal, taken_over
from .scripts import CLOCK, DUE, ID, ITEM_KEYS, ITEMS, REGISTER, REPLIES, STATE, reply_key
from .server import advice, is_durability_required, parse_info, why_lossy, why_unusable

_Redis = cast("Any", Redis)  # partly untyped
_unpack = cast("Callable[..., Any]", msgpack.unpackb)  # pyright: ignore[reportUnknownMemberType]

_TIMEOUT = 60.0
"""Seconds for one command or connection attempt."""

_EXPIRIES = "ringcast:expiries"

Command = tuple[Any, ...]


def _each(first: int, body: str) -> str:
    """Return a script that runs `body` for each key from `first` on, until the values have `BATCH_BYTES` bytes.

    The body sets `one` to a table of values, with the large one first. They are returned as one msgpack string, which
    the driver parses much faster than nested replies.
    """
    return f"""local found, size = {{}}, 0
for at = {first}, #KEYS do
  local one
  {body}
  found[#found + 1] = one
  size = size + #(one[1] or '')
  if size >= {BATCH_BYTES} then break end
end
return cmsgpack.pack(found)"""


ROW_FIELDS = ("payload", "ver", "lineage", "view", "owner", "op_id", "schema")

_ROWS = _each(
    2,
    f"""one = redis.call('HMGET', KEYS[at], {", ".join(map(repr, ROW_FIELDS))})
  one[8] = redis.call('ZSCORE', KEYS[1], string.sub(KEYS[at], {len(STATE) + 1}))""",
)
"""Read rows. `KEYS`: reminder index, and the rows."""

_VERSIONS = _each(1, "one = redis.call('HMGET', KEYS[at], 'ver')")
"""Read versions. `KEYS`: the rows."""

_ITEMS = _each(1, "one = redis.call('HMGET', KEYS[at], ARGV[at])")
"""Read items. `KEYS`: each item's hash. `ARGV`: each item's key."""

_REPLIES = _each(
    2,
    """local ends = redis.pcall('PEXPIRETIME', KEYS[at])
  if type(ends) == 'table' then  -- before Redis 7
    local now, left = redis.call('TIME'), redis.call('PTTL', KEYS[at])
    ends = left < 0 and left or now[1] * 1000 + math.floor(now[2] / 1000) + left
  end
  if ends == -1 then ends = 1e15 end  -- a tool that moved the key has dropped its expiry
  one = {redis.call('GET', KEYS[at]), redis.call('HGET', KEYS[1], KEYS[at]), string.format('%.0f', ends)}""",
)
"""Read replies, each with its waiting expiry and its real one in milliseconds. `KEYS`: `_EXPIRIES`, and the replies."""

_MEMBERS = f"""local found, start = {{}}, tonumber(ARGV[1])
for at = 1, #KEYS do
  local page = redis.call('ZRANGE', KEYS[at], start, start + {BATCH} - #found - 1, 'WITHSCORES')
  for n = 1, #page, 2 do found[#found + 1] = {{at - 1, page[n], page[n + 1]}} end
  if #found == {BATCH} then return cmsgpack.pack({{found, at - 1, start + #page / 2}}) end
  start = 0
end
return cmsgpack.pack({{found, #KEYS, 0}})"""
"""Read a batch of members from sorted sets, and say at which set and rank to go on. `ARGV`: the rank in the first."""


class RedisTransfer:
    """A `TransferSource` and `Target` in Redis."""

    def __init__(self, url: str, name: str) -> None:
        """Take an address as the driver reads it, and its display name, without connecting."""
        self.name = name
        self.store_id: str | None = None
        self._client = _Redis.from_url(
            url, socket_timeout=_TIMEOUT, socket_connect_timeout=_TIMEOUT, protocol=2, retry=Retry(NoBackoff(), 0)
        )
        self._mark = (UNFINISHED + uuid.uuid4().hex).encode()
        self._clock: object = None

    async def open(self) -> None:
        with self._refusing():
            found: bytes | None = await self._client.get(ID)
        if found is None:
            raise no_store(self.name)
        self.store_id = require_finished(self.name, found.decode())

    async def read(self) -> AsyncGenerator[Batch]:
        with self._refusing(), contextlib.closing(RedisKeySet()) as keys:
            self._clock = await self._read_clock()
            await self._collect(keys)
            before = await self._sum_versions(keys)
            for batches in (self._rows(keys), self._replies(keys), self._items(keys)):
                async with contextlib.aclosing(batches):
                    async for batch in batches:
                        self._require_still(not await self.has_changed())
                        yield batch
            self._require_still(await self._collect(keys) == 0 and await self._sum_versions(keys) == before)
            self._require_still(not await self.has_changed())

    def _require_still(self, is_still: bool) -> None:
        if not is_still:
            raise refusal(
                self.name,
                "is being written to, and Redis cannot give a consistent snapshot meanwhile: stop the nodes and run "
                "the command again, or give the address of a server that was started from a dump (BGSAVE) of this one",
            )

    async def has_changed(self) -> bool:
        with self._refusing():
            return await self._read_clock() != self._clock

    async def _read_clock(self) -> object:
        return await self._client.get(ID), await self._client.hget(CLOCK, "now")

    async def _scan(self) -> AsyncIterator[list[bytes]]:
        """Yield pages of the store's keys, except its id and its registers."""
        cursor = None
        while cursor != 0:
            cursor, page = await self._client.scan(cursor or 0, "ringcast:*", BATCH)
            if page := [key for key in page if key != ID.encode() and not key.startswith(REGISTER.encode())]:
                yield page

    async def _collect(self, keys: RedisKeySet) -> int:
        """Add the store's keys, and return how many were new."""
        return sum([keys.add(page) async for page in self._scan()])

    async def _sum_versions(self, keys: RedisKeySet) -> int:
        total = 0
        for page in keys.pages(STATE):
            total += sum(int(ver or 0) for (ver,) in await self._run(_VERSIONS, page))
        return total

    async def _rows(self, keys: RedisKeySet) -> AsyncGenerator[Batch]:
        for page in keys.pages(STATE):
            while page:
                found = await self._run(_ROWS, [DUE, *page])
                yield Batch(Table.ROWS, [row_record(key, *one) for key, one in zip(page, found, strict=False)])
                del page[: len(found)]

    async def _replies(self, keys: RedisKeySet) -> AsyncGenerator[Batch]:
        async for page in self._members(keys, REPLIES):
            while page:
                found = await self._run(_REPLIES, [_EXPIRIES, *(reply_key(id, key) for id, key, _ in page)])
                records = [
                    (*named, reply, float(waiting) if waiting else int(ends) / 1000)
                    for named, (reply, waiting, ends) in zip(page, found, strict=False)
                    if reply is not False  # the index keeps the names of expired replies
                ]
                yield Batch(Table.REPLIES, records)
                del page[: len(found)]

    async def _items(self, keys: RedisKeySet) -> AsyncGenerator[Batch]:
        async for page in self._members(keys, ITEM_KEYS):
            while page:
                found = await self._run(_ITEMS, [ITEMS + id for id, _, _ in page], *(key for _, key, _ in page))
                pairs = zip(page, found, strict=False)
                yield Batch(Table.ITEMS, [(id, key, value) for (id, key, _), (value,) in pairs if value is not False])
                del page[: len(found)]

    async def _members(self, keys: RedisKeySet, prefix: str) -> AsyncIterator[list[tuple[str, str, int]]]:
        """Yield pages of the row, member and score of all entries in the rows' sorted sets with this prefix."""
        for page in keys.pages(prefix):
            rank = 0
            while page:
                found, done, rank = await self._run(_MEMBERS, page, rank)
                ids = [key.removeprefix(prefix) for key in page]
                yield [(ids[at], member.decode(), int(float(score))) for at, member, score in found]
                del page[:done]

    async def _run(self, script: str, keys: Sequence[str], *arguments: object) -> Any:
        """Run a script that returns msgpack. A missing value is False."""
        return _unpack(await self._client.eval(script, len(keys), *keys, *arguments), raw=True)

    async def _info(self) -> dict[str, str]:
        """Return the server's INFO fields, or none if the user may not read them."""
        try:
            info = await self._client.info()
        except ResponseError:
            return {}
        return parse_info("\n".join(f"{name}:{value}" for name, value in info.items()))

    async def begin(self) -> None:
        with self._refusing():
            info = await self._info()
            if why := why_unusable(info) or (is_durability_required() and why_lossy(info)):
                raise refusal(self.name, why)
            found: bytes | None = await self._client.get(ID)
            is_unfinished = found is not None and found.startswith(UNFINISHED.encode())
            async for page in self._scan():
                if not is_unfinished and set(page) != {CLOCK.encode()}:
                    raise not_empty(self.name, "name an empty database")
            await self._commit([("SET", ID, self._mark)], found)
            async for page in self._scan():
                await self._commit([("UNLINK", *page)], self._mark)

    async def write(self, batch: Batch) -> None:
        with self._refusing():
            await self._commit(list(_commands(batch)), self._mark)

    async def finish(self, new_id: str) -> None:
        with self._refusing():
            cursor = None
            while cursor != 0:
                cursor, page = await self._client.hscan(_EXPIRIES, cursor or 0, count=BATCH)
                expiring = [("PEXPIREAT", key, max(ceil(float(at) * 1000), 1)) for key, at in page.items()]
                await self._commit(expiring, self._mark)
            await self._commit([("UNLINK", _EXPIRIES), ("SET", ID, new_id)], self._mark)

    async def _commit(self, commands: Sequence[Command], id: bytes | None) -> None:
        """Run commands in a transaction if the store has this id."""
        async with self._client.pipeline() as transaction:
            await transaction.watch(ID)
            if await transaction.get(ID) != id:
                raise taken_over(self.name)
            transaction.multi()
            for command in commands:
                transaction.execute_command(*command)
            try:
                await transaction.execute()
            except ResponseError as error:  # the driver's message quotes the command, and so users' data
                raise ResponseError(str(error).rpartition("of pipeline caused error: ")[2]) from None

    async def aclose(self) -> None:
        await self._client.aclose()

    @contextlib.contextmanager
    def _refusing(self) -> Generator[None]:
        try:
            yield
        except WatchError as error:
            raise refusal(
                self.name,
                "has lost its connection, or was taken over by another copy: "
                "run the command again, and only one at a time",
            ) from error
        except (RedisError, OSError) as error:
            raise refusal(self.name, f"cannot be used: {advice(str(error) or type(error).__name__)}") from error
        except sqlite3.Error as error:
            raise refusal(self.name, f"needs room for a list of its keys in $TMPDIR: {error}") from error


class RedisKeySet:
    """A set of Redis keys in a private temporary file."""

    def __init__(self) -> None:
        self._file = sqlite3.connect("")
        self._file.execute("CREATE TABLE keys (key TEXT PRIMARY KEY) WITHOUT ROWID")

    def add(self, keys: Sequence[bytes]) -> int:
        """Add keys, and return how many were new."""
        with self._file:
            return self._file.executemany(
                "INSERT OR IGNORE INTO keys VALUES (?)", zip(map(bytes.decode, keys))
            ).rowcount

    def pages(self, prefix: str) -> Iterator[list[str]]:
        """Yield the keys with a prefix that ends in a colon."""
        cursor = self._file.execute("SELECT key FROM keys WHERE key >= ? AND key < ?", (prefix, f"{prefix[:-1]};"))
        while page := cursor.fetchmany(BATCH):
            yield [key for (key,) in page]

    def close(self) -> None:
        self._file.close()


def row_record(key: str, *values: Any) -> Record:
    """Return the record of a row, given its Redis key, the values of `ROW_FIELDS`, and its due time."""
    payload, ver, lineage, view, owner, op_id, schema, due = (None if one is False else one for one in values)
    claim = (lineage or b"").decode(), int(view or 0), (owner or b"").decode()
    return key.removeprefix(STATE), int(ver or 0), *claim, op_id, int(schema or 0), payload, due and float(due)


def _commands(batch: Batch) -> Iterator[Command]:
    """Yield the commands that store records under the keys of `scripts`."""
    match batch.table:
        case Table.ROWS:
            names = batch.table.columns[1:-1]
            for id, *values, due in batch.records:
                fields = (part for pair in zip(names, values, strict=True) if pair[1] is not None for part in pair)
                yield "HSET", STATE + id, *fields
                if due is not None:
                    yield "ZADD", DUE, due, id
        case Table.REPLIES:
            for id, key, ver, reply, expires in batch.records:
                yield "SET", reply_key(id, key), reply
                yield "ZADD", REPLIES + id, ver, key
                yield "HSET", _EXPIRIES, reply_key(id, key), expires
        case Table.ITEMS:
            for id, key, value in batch.records:
                yield "HSET", ITEMS + id, key, value
                yield "ZADD", ITEM_KEYS + id, 0, key
