"""Compares the prediction of ``ringcast plan --add 1`` for two loaded nodes with a real third node."""

from __future__ import annotations

import asyncio
import itertools
import json
import os
import sys
import time
from collections.abc import Iterator

import ringcast
from ringcast import Node, tell
from ringcast.runtime.reports.planning import Plan

from ._comparison import Comparison
from ._members import Members, Probe, cluster

KEYS, RATE, TURN_SECONDS = 1000, 500, 0.002
"""The load fills a little more than one loop, so that predicting no change misses the goal."""


async def _load(probes: list[Probe]) -> None:
    began = time.monotonic()
    for sent, probe in enumerate(itertools.cycle(probes)):
        await tell(probe.block, TURN_SECONDS)
        if not sent % 10:
            await asyncio.sleep(began + sent / RATE - time.monotonic())


async def _plan(node: Node, seconds: float) -> Plan:
    await asyncio.sleep(KEYS / RATE)  # every actor is active again
    command = "plan", "--json", "--add=1", f"--seconds={seconds}", f"--cluster={node.cluster}", f"--node={node.address}"
    process = await asyncio.create_subprocess_exec(
        sys.executable, "-m", "ringcast", *command, stdout=asyncio.subprocess.PIPE
    )
    output, _ = await process.communicate()
    if not output:
        raise RuntimeError(f"ringcast plan ended with code {process.returncode}")
    plan: Plan = json.loads(output)
    return plan


async def _compare(members: Members, seconds: float) -> list[Comparison]:
    node = members.node
    probes = [node.ref(Probe, key) for key in range(KEYS)]
    async with asyncio.TaskGroup() as group:
        load = group.create_task(_load(probes))
        before = await _plan(node, seconds)
        await members.add()
        after = await _plan(node, seconds)
        load.cancel()
    predicted, found = ({one["id"]: one for one in plan["nodes"]} for plan in (before, after))
    *_, added = members.processes
    predicted[added] = predicted["new"]
    loads = [(100 * (found[id]["busy"] or 0), 100 * (predicted[id]["busy_after"] or 0)) for id in members.processes]
    moved = sum([(await node.locate(probe)).id == added for probe in probes]) / KEYS
    assert before["moves"] is not None
    return [
        Comparison("keys that moved", "%", 100 * moved, "predicted", 100 * before["moves"]["keys"]),
        Comparison("load of the new node", "% of a loop", loads[-1][0], "predicted", loads[-1][1]),
        Comparison("largest error of a load", "% of a loop", max(abs(real - said) for real, said in loads), at_most=15),
    ]


async def _in_a_cluster(seconds: float) -> list[Comparison]:
    async with cluster(2, hosts=[]) as members:
        return await _compare(members, seconds)


def measure(rounds: int, scale: float) -> Iterator[Comparison]:
    os.environ.setdefault("RINGCAST_LOG", "error")
    yield from ringcast.run(_in_a_cluster(max(rounds * scale, 2)))
