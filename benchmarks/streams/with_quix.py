"""Quix Streams in its exactly-once mode, with RocksDB, a changelog topic and a checkpoint each second.

It runs in its own environment. Closed windows go to another topic.
"""

import os
import sys
import time
from tempfile import TemporaryDirectory

from quixstreams import Application
from quixstreams.checkpointing import Checkpoint
from quixstreams.models import TopicAdmin, TopicConfig

from tests.mock_kafka import PARTITIONS

from .workload import Totals, expected


def inspect_topics(self, topic_names, timeout=30):
    """The mock cluster cannot describe a topic or create one on request, but creates one that is listed."""
    for name in topic_names:
        self.admin_client.list_topics(name, timeout=timeout)
    return {name: TopicConfig(PARTITIONS, 1, {"retention.ms": "-1", "retention.bytes": "-1"}) for name in topic_names}


def main(topic, keys, count):
    wanted = expected(keys, count)
    checksums = {}
    windows = []
    commit_times = []
    handled = 0
    commit = Checkpoint.commit

    def timed_commit(self, **options):
        """The last commit ends the measurement, which thus leaves out the shutdown."""
        commit(self, **options)
        commit_times.append(time.perf_counter())

    def record(value, key, timestamp, headers, state):
        nonlocal handled
        totals = Totals(*state.get("totals", ()))
        if closed := totals.add(value):
            windows.append(closed)
        state.set("totals", [totals.checksum, totals.window_sum])
        checksums[key.decode()] = totals.checksum
        handled += 1
        if handled == count:
            app.stop()
        return closed

    TopicAdmin.inspect_topics = inspect_topics
    Checkpoint.commit = timed_commit
    with TemporaryDirectory() as folder:
        app = Application(
            broker_address=os.environ["KAFKA_BROKERS"],
            consumer_group=f"quix-{os.getpid()}",
            auto_offset_reset="earliest",
            state_dir=folder,
            processing_guarantee="exactly-once",
            commit_interval=1,
            auto_create_topics=False,
            loglevel="ERROR",
        )
        readings = app.dataframe(app.topic(topic, value_deserializer="bytes"))
        readings.apply(record, stateful=True, metadata=True).filter(bool).to_topic(app.topic("windows"))
        app.run()
    assert (checksums, sum(windows)) == wanted
    print(commit_times[-1] - Totals.first_event_at)


if __name__ == "__main__":
    main(sys.argv[1], int(sys.argv[2]), int(sys.argv[3]))
