"""librdkafka's mock cluster, which speaks Kafka's protocol on the loopback interface.

It creates a topic with four partitions when a producer first names it, and retains 5 MB of each partition.
"""

import socket
import struct
from collections.abc import Iterator
from contextlib import contextmanager

from confluent_kafka import Producer

PARTITIONS = 4


@contextmanager
def mock_kafka() -> Iterator[tuple[str, Producer]]:
    """Yield the broker's address, and the producer in whose threads it runs."""
    settings = {
        "test.mock.num.brokers": 1,
        "enable.idempotence": True,
        "queue.buffering.max.messages": 1_000_000,
        "log_level": 3,
    }
    with Producer(settings) as producer:
        [broker] = producer.list_topics(timeout=60).brokers.values()
        yield f"{broker.host}:{broker.port}", producer


def write_commit_marker(address: str, topic: str) -> None:
    """Append to partition 0 what a real broker writes at the end of a transaction. The mock cluster writes none."""
    # A control record: its length, three fields of 0, the key for "commit", a value of six bytes, and no headers.
    record = bytes([32, 0, 0, 0, 8, 0, 0, 0, 1, 12, 0, 0, 0, 0, 0, 0, 0])
    transactional_control = 0x30
    # The leader's epoch, the format, an unchecked CRC, the attributes, the last offset's delta, two times, the
    # producer's id, epoch and sequence number, and the number of records.
    batch = struct.pack(">ibIhiqqqhii", 0, 2, 0, transactional_control, 0, 0, 0, -1, -1, -1, 1) + record
    records = struct.pack(">qi", 0, len(batch)) + batch

    request = struct.pack(">hhih", 0, 3, 1, -1)  # Produce in version 3, the request's number, and no client id
    request += struct.pack(">hhi", -1, 1, 60_000)  # no transactional id, one acknowledgement, and the timeout
    request += struct.pack(">ih", 1, len(topic)) + topic.encode()
    request += struct.pack(">iii", 1, 0, len(records)) + records
    host, port = address.split(":")
    with socket.create_connection((host, int(port)), 60) as connection:
        connection.sendall(struct.pack(">i", len(request)) + request)
        assert connection.recv(1024), "the broker has refused the request"
