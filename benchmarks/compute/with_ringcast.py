"""The workloads on a driver that hosts nothing, and two `ringcast up` nodes with one task slot each."""

import os
import secrets
import subprocess
import sys
from asyncio import gather
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from tempfile import TemporaryDirectory
from typing import Any

import numpy as np

from ringcast import Actor, Labels, Node, NodeConfig, props, run

from . import actors, workloads
from .actors import Peer, WithKeyword, WithObject
from .workloads import BATCH, FRAME, FRAMES, PARTS, POLICY, SHUFFLED, TABLE, TEXT, WEIGHTS, ones, rounds

OWN_PROCESS = {"isolate": WithObject, "keyword": WithKeyword}


async def spawn(node: Node, cls: type[Actor], host: int) -> Any:
    """Return a new actor on one of the two hosts, once it has answered."""
    ref: Any = await node.spawn(props(cls), on=Labels(host=str(host % 2)))
    await ref.ping()
    return ref


async def calls(ref: Any, prefix: str = "") -> None:
    for _ in rounds(f"{prefix}call"):
        await ref.ping()
    for _ in rounds(f"{prefix}calls", BATCH):
        await gather(*(ref.ping() for _ in range(BATCH)))


async def tasks(node: Node) -> None:
    for _ in rounds("tasks", BATCH):
        await gather(*(node.submit(workloads.nothing) for _ in range(BATCH)))
    for _ in rounds("task"):
        await node.submit(workloads.nothing)


async def values(node: Node, peer: Peer) -> None:
    for _ in rounds("text"):
        assert len(await peer.echo(TEXT)) == len(TEXT)
    weights = ones(WEIGHTS)
    for _ in rounds("array"):
        await peer.take(weights)
    layers = dict(enumerate(np.split(weights, 10)))
    for _ in rounds("arrays"):
        await peer.take(layers)
    table = ones(TABLE)
    expected = [workloads.sample(table)] * 4
    for _ in rounds("put"):
        kept = await node.put(table)
        assert await gather(*(node.submit(workloads.sample, kept) for _ in range(4))) == expected
        del kept


async def programs(node: Node) -> None:
    server, last = [await spawn(node, Peer, 0) for _ in range(2)]
    learners = [await spawn(node, Peer, 1) for _ in range(3)]
    worlds = [await spawn(node, WithObject, host) for host in range(4)]
    await server.hold(WEIGHTS)
    for _ in rounds("parameter server", 3):
        await gather(*(learner.step(server) for learner in learners))
    policy = ones(POLICY)
    for _ in rounds("rollouts"):
        kept = await node.put(policy)
        await gather(*(world.rollout(kept) for world in worlds))
        del kept
    frame = np.zeros(FRAME, np.uint8)
    for _ in rounds("frames", FRAMES):
        await gather(*(server.mark(frame, [learners[0], last]) for _ in range(FRAMES)))
    for _ in rounds("shuffle"):
        blocks = await gather(*(node.tasks(keep=True).submit(workloads.split, seed) for seed in range(PARTS)))
        sums = await gather(*(node.submit(workloads.merge_part, part, *blocks) for part in range(PARTS)))
        assert sum(sums) == SHUFFLED
        del blocks
    table = ones(TABLE)
    for _ in rounds("table"):
        kept = await node.put(table)
        assert await gather(*(world.keep(kept) for world in worlds)) == [TABLE] * 4
        del kept


async def measure(node: Node) -> None:
    peer = await spawn(node, Peer, 0)
    await calls(peer)
    for way, cls in OWN_PROCESS.items():
        await calls(await spawn(node, cls, 0), f"{way} ")
    await tasks(node)
    await values(node, peer)
    await programs(node)
    for way, cls in OWN_PROCESS.items():
        for _ in rounds(f"{way} start", warm_ups=2, most=3):
            await spawn(node, cls, 0)


@contextmanager
def hosting_node(environment: dict[str, str], seed: str, number: int) -> Iterator[None]:
    settings = {
        "RINGCAST_DISCOVERY": f"seeds:{seed}",
        "RINGCAST_LISTEN": "127.0.0.1:0",
        "RINGCAST_LABELS": f"host={number}",
        "RINGCAST_CONFIG": "task_slots=1",
    }
    command = [sys.executable, "-m", "ringcast", "up", actors.__name__]
    with subprocess.Popen(command, env=environment | settings, stdout=subprocess.DEVNULL) as process:
        try:
            yield
        finally:
            process.kill()


async def main() -> None:
    config = NodeConfig(task_slots=0, drain_timeout=1)
    with ExitStack() as stack:
        home = stack.enter_context(TemporaryDirectory(ignore_cleanup_errors=True))
        os.environ.update(HOME=home, RINGCAST_CLUSTER=secrets.token_hex(6), RINGCAST_SECRET=secrets.token_hex(32))
        environment = dict(os.environ)  # A node removes the secret from its own.
        async with Node(listen="127.0.0.1:0", discovery=[], hosts=[], config=config) as node:
            for number in range(2):
                stack.enter_context(hosting_node(environment, node.address, number))
            await node.wait_for_members(3, 60)
            await measure(node)


if __name__ == "__main__":
    run(main())
