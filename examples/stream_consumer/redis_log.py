"""Reads a Redis stream as one partition. Its entries have the fields ``key`` and ``value``."""

# pyright: reportUnknownMemberType=false

import os
from collections.abc import AsyncGenerator
from typing import Any

from redis.asyncio import Redis

from .meters import Batch


class RedisLog:
    async def read(self, partition: str, after: int) -> AsyncGenerator[Batch]:
        async with Redis.from_url(os.environ["REDIS_URL"], protocol=2, socket_timeout=10) as client:
            while True:
                # An offset packs the two numbers of an entry's id into one.
                last_id = b"%d-%d" % divmod(max(after, 0), 2**64)
                streams: Any = await client.xread({partition: last_id}, count=500, block=1000)
                # XREAD skips trimmed entries silently.
                if after >= 0 and not await client.xrange(partition, last_id, last_id):
                    raise LookupError(f"{partition} was trimmed past {last_id.decode()}")
                batch: Batch = []
                for _, entries in streams:
                    for entry_id, fields in entries:
                        milliseconds, sequence = map(int, entry_id.split(b"-"))
                        after = milliseconds * 2**64 + sequence
                        batch.append((after, fields.get(b"key", b""), fields.get(b"value", b"")))
                if batch:
                    yield batch
