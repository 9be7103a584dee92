"""The table of stream consumers, whose programs are in benchmarks/streams."""

import os
import subprocess
import sys
from statistics import median

from benchmarks.calls.peers import QUIX
from benchmarks.harness.comparison import markdown, rate, relative_speed
from benchmarks.servers import postgresql_server
from benchmarks.streams.workload import events
from tests.mock_kafka import PARTITIONS, mock_kafka

WORKLOADS = ((100, 60_000), (10_000, 30_000))
"""Keys and events. Both are multiples of the number of partitions, so that these are equally long."""
PYTHONS = {"ringcast": sys.executable, "quix": str(QUIX.python), "sql": sys.executable}


def _microseconds_per_event(system: str, keys: int, count: int) -> float:
    with mock_kafka() as (broker, producer), postgresql_server() as server:
        for key, value in events(keys, count):
            producer.produce("readings", value, str(key), partition=key % PARTITIONS)
        assert producer.flush(60) == 0
        command = [PYTHONS[system], "-m", f"benchmarks.streams.with_{system}", "readings", str(keys), str(count)]
        environment = os.environ | {"KAFKA_BROKERS": broker, "DATABASE_URL": server.address}
        seconds = float(subprocess.check_output(command, env=environment))
    print(f"  {system}, {keys:,} keys: {seconds:.2f} s", flush=True)
    return seconds / count * 1e6


def table(is_quick: bool) -> str:
    lines: list[list[str]] = []
    for keys, count in ((100, 2_000),) if is_quick else WORKLOADS:
        rounds = [[_microseconds_per_event(one, keys, count) for one in PYTHONS] for _ in range(1 if is_quick else 3)]
        ours, *others = map(median, zip(*rounds, strict=True))
        cells = [f"{rate(theirs)} ({relative_speed(ours, theirs)})" for theirs in others]
        lines.append([f"{count:,} events, {keys:,} keys", rate(ours), *cells])
    return markdown(["Workload", "ringcast", "Quix Streams", "Hand-written SQL"], lines)
