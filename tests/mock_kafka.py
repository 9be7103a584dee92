"""librdkafka's mock cluster, which speaks Kafka's protocol on the loopback interface.

It creates a topic with four partitions when a producer first names it, and retains 5 MB of each partition.
"""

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
