"""The Kafka reader of docs/guides/streams.md, against librdkafka's mock cluster."""

import asyncio
import os
from collections.abc import Iterator
from contextlib import aclosing
from pathlib import Path

import pytest
from confluent_kafka import KafkaException, Producer

from examples.stream_consumer.kafka_log import KafkaLog
from examples.stream_consumer.meters import Batch, Log, Reader
from ringcast import Node, tell
from tests.mock_kafka import mock_kafka, write_commit_marker

pytestmark = pytest.mark.slow

LIMIT = 90


@pytest.fixture
def producer(monkeypatch: pytest.MonkeyPatch) -> Iterator[Producer]:
    with mock_kafka() as (address, producer):
        monkeypatch.setenv("KAFKA_BROKERS", address)
        yield producer


def write(producer: Producer, key: bytes | None, *values: bytes | None, partition: int = 0) -> None:
    for value in values:
        producer.produce("readings", value, key, partition=partition)
    assert producer.flush(LIMIT) == 0


async def first_batch(partition: str, after: int) -> Batch:
    async with asyncio.timeout(LIMIT), aclosing(KafkaLog().read(partition, after)) as batches:
        return await anext(batches)


async def test_a_restart_and_a_replay_count_nothing_again(producer: Producer, tmp_path: Path) -> None:
    write(producer, b"pump", b"0")
    for start in (0, 3, 6):
        write(producer, b"pump", *(b"%d" % (start + step) for step in (1, 2, 3)))
        async with Node(discovery=[], store=f"sqlite:///{tmp_path}/meters.db", provide={Log: KafkaLog}) as node:
            reader = node.ref(Reader, "readings:0")
            if start == 6:
                await node.erase(reader)
            await tell(reader.start)
            async with asyncio.timeout(LIMIT), node.queue("reports", str).take() as report:
                assert report == f"pump: {[start, start + 1, start + 2]}"


async def test_it_reads_its_own_partition_after_the_offset(producer: Producer) -> None:
    write(producer, b"pump", b"1", b"2")
    write(producer, b"fan", b"3", b"4", partition=1)
    assert await first_batch("readings:1:v2", 0) == [(1, b"fan", b"4")]


async def test_a_tombstone_without_a_key_is_read_as_empty(producer: Producer) -> None:
    write(producer, None, None)
    assert await first_batch("readings:0", -1) == [(0, b"", b"")]


async def test_it_fails_once_retention_has_passed_it_and_can_replay_the_rest(producer: Producer) -> None:
    write(producer, b"pump", *[bytes(900_000)] * 10)
    with pytest.raises(KafkaException, match="out of range"):
        await first_batch("readings:0", 0)
    assert (await first_batch("readings:0", -1))[0][0] > 1


async def test_the_expiry_of_a_commit_marker_is_no_lost_event(producer: Producer, tmp_path: Path) -> None:
    write(producer, b"pump", b"1")
    write_commit_marker(os.environ["KAFKA_BROKERS"], "readings")
    async with Node(discovery=[], store=f"sqlite:///{tmp_path}/meters.db", provide={Log: KafkaLog}) as node:
        reader = node.ref(Reader, "readings:0")
        await reader.start()
        async with asyncio.timeout(LIMIT):
            while await node.read(reader) != 1:  # noqa: ASYNC110
                await asyncio.sleep(0.05)

    # These two fill the partition, so that retention removes exactly the first event and its marker.
    with Producer({"bootstrap.servers": os.environ["KAFKA_BROKERS"], "message.max.bytes": 8 << 20}) as of_large:
        write(of_large, b"pump", bytes((5 << 20) - 190))
    write(producer, b"pump", b"2")
    with pytest.raises(KafkaException, match="out of range"):
        await first_batch("readings:0", 0)
    assert (await first_batch("readings:0", 1))[0][0] == 2
