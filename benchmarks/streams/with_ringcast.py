"""The recipe of docs/guides/streams.md on one node with PostgreSQL. Closed windows are sent to a durable actor."""

import asyncio
import os
import sys
import time
from collections import defaultdict
from dataclasses import dataclass, field

from examples.stream_consumer.kafka_log import KafkaLog
from examples.stream_consumer.meters import Batch, Log, Reader
from ringcast import DurableActor, Node, Retry, run, tell
from tests.mock_kafka import PARTITIONS

from .workload import Totals, expected


@dataclass
class DeviceState(Totals):
    offsets: dict[str, int] = field(default_factory=dict[str, int])


class Report(DurableActor[int], name="streams.Report", shares_commit=True):
    async def add(self, key: str, window_sum: int) -> None:
        self.state += window_sum


class Device(DurableActor[DeviceState], name="streams.Device"):
    async def record(self, partition: str, events: list[tuple[int, bytes]]) -> None:
        for offset, value in events:
            if offset > self.state.offsets.get(partition, -1):
                self.state.offsets[partition] = offset
                if closed := self.state.add(value):
                    await self.context.send(self.context.ref(Report, partition).add, self.context.key, closed)


class DeviceReader(Reader, name="streams.DeviceReader"):
    async def _deliver(self, partition: str, batch: Batch) -> None:
        by_key: dict[str, list[tuple[int, bytes]]] = defaultdict(list)
        for offset, key, value in batch:
            if value is not None:
                by_key[key.decode()].append((offset, value))
        retry = Retry(idempotent=True)
        calls = [retry(self.context.ref(Device, key).record, partition, events) for key, events in by_key.items()]
        await asyncio.gather(*calls)


async def main(topic: str, keys: int, count: int) -> None:
    checksums, closed = expected(keys, count)
    partitions = [f"{topic}:{number}" for number in range(PARTITIONS)]

    async def saved_sum(actor: type[DurableActor[int]]) -> int:
        return sum([await node.read(node.ref(actor, partition)) or 0 for partition in partitions])

    async with Node(discovery=[], store=os.environ["DATABASE_URL"], provide={Log: KafkaLog}) as node:
        for partition in partitions:
            await tell(node.ref(DeviceReader, partition).start)
        # A partition's last offset is one less than its number of events.
        while await saved_sum(DeviceReader) < count - PARTITIONS or await saved_sum(Report) < closed:  # noqa: ASYNC110
            await asyncio.sleep(0.05)
        seconds = time.perf_counter() - Totals.first_event_at

        assert await saved_sum(Report) == closed
        # Reading every state would take a good part of the table's time.
        for key in list(checksums)[:: 1 + keys // 1000]:
            state = await node.read(node.ref(Device, key))
            assert state is not None
            assert state.checksum == checksums[key]
    print(seconds)


if __name__ == "__main__":
    run(main(sys.argv[1], int(sys.argv[2]), int(sys.argv[3])))
