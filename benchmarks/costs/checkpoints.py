"""Times a checkpoint of 100 bytes on three processes, compared with a remote call and in a full table.

Two clusters run at once, one with 100 entries and one with 10,000. An actor in each times a series of checkpoints, and
one of calls with the same value to an actor in another process. Short series alternate, so that a change in the
machine's load affects all alike. Each figure is the median time of one operation.
"""

import argparse
import asyncio
import contextlib
import os
import statistics
import sys
import time
from collections.abc import AsyncIterator
from tempfile import TemporaryDirectory

from benchmarks.harness.child import Child, ready
from ringcast import Actor, Labels, Local, Node, Seeds, props, run

VALUE = bytes(100)
FEW, MANY = 100, 10_000


class CheckpointWriter(Actor, name="benchmarks.CheckpointWriter"):
    async def take(self, value: bytes) -> None: ...

    async def save(self) -> None:
        await self.context.checkpoint(VALUE)

    async def measure(self, other: CheckpointWriter | None) -> list[float]:
        """Return the seconds of each call to `other`, or else of each checkpoint, for a twentieth of a second."""
        times: list[float] = []
        end = time.perf_counter() + 0.05
        while (began := time.perf_counter()) < end:
            await (self.context.checkpoint(VALUE) if other is None else other.take(VALUE))
            times.append(time.perf_counter() - began)
        return times


async def serve(name: str, seed: str, folder: str) -> None:
    labels = {"place": "remote"}
    async with Node(cluster=name, discovery=[Seeds([seed])], labels=labels, data_dir=folder) as node:
        ready(node.address)
        await node.serve_forever()


@contextlib.asynccontextmanager
async def filled_cluster(entries: int) -> AsyncIterator[tuple[CheckpointWriter, CheckpointWriter]]:
    """Run three nodes whose table has so many entries. Yield an actor of this process, and one of another."""
    name = f"bench-{os.getpid()}-{entries}"
    with TemporaryDirectory() as root, contextlib.ExitStack() as children:
        own, *folders = [f"{root}/{number}" for number in range(3)]
        async with Node(cluster=name, discovery=[], data_dir=own) as node:
            for folder in folders:
                children.enter_context(await asyncio.to_thread(Child, __name__, name, node.address, folder))
            await node.wait_for_members(3, 60)
            for first in range(1, entries, 99):
                await asyncio.gather(*(node.ref(CheckpointWriter, key).save() for key in range(first, first + 99)))
            local = await node.spawn(props(CheckpointWriter), name="local", on=Local())
            await local.save()
            assert node.stats()["checkpoints"] == entries
            yield local, await node.spawn(props(CheckpointWriter), on=Labels(place="remote"))


async def median_times(series: list[tuple[CheckpointWriter, CheckpointWriter | None]], rounds: int) -> list[float]:
    """Return the microseconds of an operation in each series: a writer, and the argument of its `measure`."""
    samples: list[list[float]] = [[] for _ in series]
    for _ in range(rounds):
        for (writer, other), times in zip(series, samples, strict=True):
            times.append(statistics.median(await writer.measure(other)))
    return [statistics.median(times) * 1e6 for times in samples]


async def compare(rounds: int) -> None:
    async with (
        filled_cluster(FEW) as (among_few, remote),
        filled_cluster(MANY) as (among_many, _),
    ):
        call, few, many = await median_times([(among_few, remote), (among_few, None), (among_many, None)], rounds)
    print(f"a remote call takes {call:,.0f} µs")
    print(f"  among {FEW:,} entries: {few:,.0f} µs, {few / call:.2f} x the call")
    print(f"  among {MANY:,} entries: {many:,.0f} µs, {many / few:.2f} x that (goal: 1.2)", flush=True)


def main(arguments: list[str]) -> int:
    parser = argparse.ArgumentParser(prog="python -m benchmarks checkpoints", description=__doc__)
    parser.add_argument("--rounds", type=int, default=60, help="series of each kind (default %(default)s)")
    rounds = parser.parse_args(arguments).rounds
    os.environ.setdefault("RINGCAST_LOG", "error")
    run(compare(rounds))
    return 0


if __name__ == "__main__":
    run(serve(*sys.argv[2:]))
