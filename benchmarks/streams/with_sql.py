"""A consumer written by hand with asyncpg: each batch is one transaction with its states, windows and offset."""

import asyncio
import importlib
import os
import sys
import time
from contextlib import aclosing
from typing import Any

import uvloop

from examples.stream_consumer.kafka_log import KafkaLog
from examples.stream_consumer.meters import Batch
from tests.mock_kafka import PARTITIONS

from .workload import Totals, expected

asyncpg: Any = importlib.import_module("asyncpg")

TABLES = f"""
CREATE TABLE devices (key text PRIMARY KEY, checksum int8, window_sum int8);
CREATE TABLE windows (key text, total int8);
CREATE TABLE offsets (partition int PRIMARY KEY, last int8);
INSERT INTO offsets SELECT generate_series(0, {PARTITIONS - 1}), -1;
"""
ADVANCE = "UPDATE offsets SET last = $3 WHERE partition = $1 AND last = $2"
SAVE_STATES = """
INSERT INTO devices SELECT * FROM unnest($1::text[], $2::int8[], $3::int8[])
ON CONFLICT (key) DO UPDATE SET checksum = excluded.checksum, window_sum = excluded.window_sum
"""
SAVE_WINDOWS = "INSERT INTO windows SELECT * FROM unnest($1::text[], $2::int8[])"
SETTINGS = {"enable_seqscan": "off", "jit": "off"}
"""The tables start empty, so the planner would otherwise choose to scan them."""


async def apply(connection: Any, batch: Batch) -> None:
    states = {key.decode(): Totals() for _, key, _ in batch}
    for name, *fields in await connection.fetch("SELECT * FROM devices WHERE key = ANY($1)", list(states)):
        states[name] = Totals(*fields)
    windows: list[tuple[str, int]] = []
    for _, key, value in batch:
        if value is not None and (closed := states[key.decode()].add(value)):
            windows.append((key.decode(), closed))
    rows = [(name, state.checksum, state.window_sum) for name, state in states.items()]
    await connection.execute(SAVE_STATES, *zip(*rows, strict=True))
    if windows:
        await connection.execute(SAVE_WINDOWS, *zip(*windows, strict=True))


async def consume(pool: Any, topic: str, partition: int, count: int) -> float:
    """Read `count` events, and return the time of the last commit."""
    last = -1
    async with pool.acquire() as connection, aclosing(KafkaLog().read(f"{topic}:{partition}", last)) as batches:
        while last < count - 1:
            batch = await anext(batches)
            async with connection.transaction():
                if await connection.execute(ADVANCE, partition, last, batch[-1][0]) != "UPDATE 1":
                    raise RuntimeError("another consumer has this partition")
                await apply(connection, batch)
            last = batch[-1][0]
        return time.perf_counter()


async def main(topic: str, keys: int, count: int) -> None:
    checksums, closed = expected(keys, count)
    async with asyncpg.create_pool(os.environ["DATABASE_URL"], min_size=PARTITIONS, server_settings=SETTINGS) as pool:
        await pool.execute(TABLES)
        ends = await asyncio.gather(*(consume(pool, topic, one, count // PARTITIONS) for one in range(PARTITIONS)))
        assert dict(await pool.fetch("SELECT key, checksum FROM devices")) == checksums
        assert await pool.fetchval("SELECT sum(total) FROM windows") == closed
    print(max(ends) - Totals.first_event_at)


if __name__ == "__main__":
    uvloop.run(main(sys.argv[1], int(sys.argv[2]), int(sys.argv[3])))
