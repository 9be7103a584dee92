"""Reads a Kafka partition that is named like ``readings:0``. It needs ``pip install confluent-kafka``.

Polls do not wait, and so need no thread. A thread would go on polling after a cancellation, while the consumer closes.
"""

import asyncio
import os
from collections.abc import AsyncGenerator

from confluent_kafka import OFFSET_BEGINNING, Consumer, KafkaException, TopicPartition

from .meters import Batch


class KafkaLog:
    async def read(self, partition: str, after: int) -> AsyncGenerator[Batch]:
        topic, number = partition.split(":")[:2]
        settings = {
            "bootstrap.servers": os.environ["KAFKA_BROKERS"],
            "group.id": "meters",  # required, but never joined
            "enable.auto.commit": False,
            "auto.offset.reset": "error",
        }
        consumer = Consumer(settings)
        try:
            consumer.assign([TopicPartition(topic, int(number), after + 1 if after >= 0 else OFFSET_BEGINNING)])
            while True:
                batch: Batch = []
                for message in consumer.consume(500, timeout=0):
                    if message.error():
                        raise KafkaException(message.error())
                    batch.append((message.offset() or 0, message.key() or b"", message.value() or b""))
                if not batch:
                    # Move past a transaction's commit marker, or its expiry would look like a lost event.
                    [position] = consumer.position([TopicPartition(topic, int(number))])
                    if position.offset - 1 > after:
                        batch.append((position.offset - 1, b"", None))
                if batch:
                    after = batch[-1][0]
                    yield batch
                else:
                    await asyncio.sleep(0.02)
        finally:
            await asyncio.to_thread(consumer.close)
