"""Measure how soon the permanent actors of a killed node restart: ``python -m tests.faults.chaos.tree``.

One node starts all the actors, three more nodes join, and the first is killed. The time runs from an observer's first
view without that node until the last actor has run `on_start` on a survivor. All processes share one machine.
"""

from __future__ import annotations

import argparse
import asyncio
import os
import signal
import sys
import time
from pathlib import Path
from typing import Any

from ringcast import TEMPORARY, Actor, Labels, Node, ViewChanged, props, run

__all__ = ["Gauge", "Many", "main"]

ROOT = Path(__file__).parents[3]
SURVIVORS = 3
AT_ONCE = 256
"""Spawns under way at a time."""
COUNTS = (2000, 10_000)
"""The numbers of actors."""

_started = [0, 0.0]


class Many(Actor, name="chaos.Many"):
    """One of many permanent actors."""

    def __init__(self, number: int) -> None:
        self._number = number

    async def on_start(self) -> None:
        """Count this start."""
        _started[0] += 1
        _started[1] = time.monotonic()

    async def number(self) -> int:
        """Return its constructor's argument."""
        return self._number


class Gauge(Actor, name="chaos.Gauge"):
    """Reports how many actors have started in its process."""

    async def started(self) -> tuple[int, float]:
        """Return the number of starts, and the monotonic time of the last."""
        return int(_started[0]), _started[1]


async def serve(cluster: str, label: str) -> None:
    stop = asyncio.Event()
    asyncio.get_running_loop().add_signal_handler(signal.SIGTERM, stop.set)
    async with Node(cluster=cluster, labels={"at": label}):
        print("READY", flush=True)
        await stop.wait()


async def _process(cluster: str, label: str) -> asyncio.subprocess.Process:
    process = await asyncio.create_subprocess_exec(
        *(sys.executable, "-m", "tests.faults.chaos.tree", "--node", cluster, label),
        stdout=asyncio.subprocess.PIPE,
        cwd=ROOT,
        env={**os.environ, "RINGCAST_LOG": "error", "PYTHONPATH": str(ROOT)},
    )
    assert process.stdout is not None
    assert await process.stdout.readline() == b"READY\n"
    return process


async def restarts(count: int) -> dict[str, float]:
    """Kill the node of `count` actors; return what was measured, in seconds."""
    cluster = f"tree-{os.getpid()}-{count}"
    processes: list[asyncio.subprocess.Process] = []
    try:
        async with Node(cluster=cluster, hosts=[]) as node:
            processes.append(await _process(cluster, "victim"))
            await node.wait_for_members(2, timeout=30)
            begun, refs, room = time.monotonic(), list[Any](), asyncio.Semaphore(AT_ONCE)

            async def spawn(number: int) -> None:
                async with room:
                    refs.append(await node.spawn(props(Many, number), name=f"many-{number}"))

            await asyncio.gather(*map(spawn, range(count)))
            spawned = time.monotonic() - begun
            for n in range(SURVIVORS):
                processes.append(await _process(cluster, f"s{n}"))
            await node.wait_for_members(2 + SURVIVORS, timeout=30)
            gauges = [
                await node.spawn(props(Gauge), restart=TEMPORARY, on=Labels(at=f"s{n}")) for n in range(SURVIVORS)
            ]
            await asyncio.sleep(2.0)  # lets the new nodes replicate the registry
            events = node.events()
            killed = time.monotonic()
            processes[0].kill()
            async for event in events:
                if isinstance(event, ViewChanged) and len(event.view.members) == 1 + SURVIVORS:
                    break
            seen = time.monotonic()
            while True:
                known = [await gauge.started() for gauge in gauges]
                if sum(started for started, _ in known) >= count:
                    break
                assert time.monotonic() - seen < 120, f"{known} of {count} are live again after two minutes"
                await asyncio.sleep(0.05)
            live = max(at for _, at in known) - seen
            asked = time.monotonic()
            answers = await asyncio.gather(*(ref.number() for ref in refs[:: max(count // 200, 1)]))
            assert len(set(answers)) == len(answers)
            return {
                "spawned": spawned,
                "kill to view": seen - killed,
                "view to all live": live,
                "200 asked": time.monotonic() - asked,
                "evenness": max(started for started, _ in known) * SURVIVORS / count,
            }
    finally:
        for process in processes:
            if process.returncode is None:
                process.kill()
            await process.wait()


async def measured(counts: list[int]) -> int:
    for count in counts:
        found = await restarts(count)
        shown = ", ".join(f"{name} {value:.2f}" for name, value in found.items())
        print(f"{count} actors: {shown}", flush=True)
    return 0


def main() -> int:
    """Measure what the command line asks for."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("counts", nargs="*", type=int, default=COUNTS)
    parser.add_argument("--node", nargs=2, metavar=("CLUSTER", "LABEL"))
    given = parser.parse_args()
    if given.node:
        from tests.faults.chaos.tree import serve  # by its own name, not as __main__: its classes are hosted

        run(serve(*given.node))
        return 0
    from tests.faults.chaos.tree import measured

    return run(measured(given.counts))  # type: ignore[no-any-return]


if __name__ == "__main__":
    sys.exit(main())
