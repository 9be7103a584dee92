"""Trains a small neural network with a parameter server and four learners, while a node is killed.

    pip install numpy
    python examples/training.py

Expect a line for every 25 steps, with a loss that falls. At step 100 the node of the parameter server is killed. The
last line begins with ``trained for 300 steps``, and has an accuracy of over 95 %. Takes under a minute.

The network learns to tell two spirals apart. Each learner has its own part of the data, and its own process, so all
four compute at once. The server saves its weights as a checkpoint, and continues from there on another node. A
checkpoint takes 64 KiB: for a larger model, write the weights to a shared disk, and save only the file's name.
"""

import asyncio
import os
import sys

import numpy as np
from numpy.typing import NDArray

from ringcast import Actor, CallError, LeastLoaded, Node, Ref, props, run, using

NODES = 3
LEARNERS = 4
STEPS = 300
KILL_AT = 100
REPORT_EVERY = 25

HIDDEN = 32
LEARNING_RATE = 0.01
MOMENTUM = 0.9

Array = NDArray[np.float64]


def spirals(seed: int, count: int = 500) -> tuple[Array, Array]:
    """Return points with a third coordinate of 1, for the bias, and the number of the spiral that each lies on."""
    rng = np.random.default_rng(seed)
    labels = rng.integers(2, size=count).astype(np.float64)
    radius = rng.uniform(0.3, 3, count)
    angle = 1.5 * radius + np.pi * labels + rng.normal(0, 0.15, count)
    return np.stack([radius * np.cos(angle), radius * np.sin(angle), np.ones(count)], axis=1), labels


def predict(weights: Array, points: Array) -> tuple[Array, Array]:
    """Return the hidden layer, and the probability of spiral 1. The last row of `weights` is the output layer."""
    hidden = np.tanh(points @ weights[:-1])
    return hidden, 1 / (1 + np.exp(-hidden @ weights[-1]))


class ParameterServer(Actor):
    """Only adds small arrays, so it needs no process of its own."""

    async def on_start(self) -> None:
        first = np.random.default_rng(0).normal(0, 1, (4, HIDDEN))
        first[-1] = 0
        self._step, self._weights = await self.context.last_checkpoint((0, first))
        self._velocity = np.zeros_like(first)

    async def pull(self) -> tuple[int, Array]:
        return self._step, self._weights

    async def push(self, step: int, gradients: list[Array]) -> None:
        if step != self._step:  # they are for weights that a restart has replaced
            return
        self._velocity = MOMENTUM * self._velocity - LEARNING_RATE * np.mean(gradients, axis=0)
        self._weights = self._weights + self._velocity
        self._step += 1
        if self._step % 10 == 0:
            await self.context.checkpoint((self._step, self._weights))


class Learner(Actor, isolated=True):
    def __init__(self, server: Ref[ParameterServer], seed: int) -> None:
        self._server = server
        self._points, self._labels = spirals(seed)

    async def learn(self) -> tuple[float, Array]:
        """Return the loss of the server's weights on this learner's data, and its gradient. This blocks."""
        _, weights = await self._server.pull()
        hidden, probability = predict(weights, self._points)
        error = (probability - self._labels) / len(self._labels)
        first_layer = self._points.T @ (np.outer(error, weights[-1]) * (1 - hidden**2))
        loss = -np.log(np.where(self._labels, probability, 1 - probability)).mean()
        return float(loss), np.vstack([first_layer, error @ hidden])


async def train(server: ParameterServer, learners: list[Learner], until: int) -> None:
    """Take steps until the server has so many. One that fails is repeated, while the lost actors start elsewhere."""
    while True:
        try:
            step, _ = await server.pull()
            if step >= until:
                return
            results = await asyncio.gather(*(learner.learn() for learner in learners))
            await server.push(step, [gradient for _, gradient in results])
        except CallError as error:
            print(f"a step has failed with {type(error).__name__}, and is repeated", flush=True)
            await asyncio.sleep(0.5)
            continue
        if step % REPORT_EVERY == 0:
            print(f"step {step:3}: loss {np.mean([loss for loss, _ in results]):.3f}", flush=True)


async def serve(cluster: str) -> None:
    """Be a node. With the classes in a module, ``ringcast up MODULE`` would do this on each machine."""
    async with Node(cluster=cluster) as node:
        print(node.id, flush=True)
        await asyncio.to_thread(sys.stdin.read)  # ends when the driver closes it, or dies


async def start_node(cluster: str) -> tuple[str, asyncio.subprocess.Process]:
    pipe = asyncio.subprocess.PIPE
    process = await asyncio.create_subprocess_exec(sys.executable, __file__, cluster, stdin=pipe, stdout=pipe)
    assert process.stdout is not None
    return (await process.stdout.readline()).decode().strip(), process


async def main() -> None:
    cluster = f"training-{os.getpid()}"
    processes = dict([await start_node(cluster) for _ in range(NODES)])
    try:
        async with asyncio.timeout(120), Node(cluster=cluster, hosts=[]) as node:
            await node.wait_for_members(NODES + 1)
            server = using(await node.spawn(props(ParameterServer), name="server"), timeout=10)
            learners = [await node.spawn(props(Learner, server, seed), on=LeastLoaded()) for seed in range(LEARNERS)]

            await train(server, learners, KILL_AT)
            processes[(await node.locate(server)).id].kill()
            print("killed the node of the parameter server", flush=True)
            await train(server, learners, STEPS)

            steps, weights = await server.pull()
    finally:
        for process in processes.values():
            if process.returncode is None:
                process.kill()
            await process.wait()

    points, labels = spirals(seed=LEARNERS)  # no learner has seen these
    accuracy = np.mean((predict(weights, points)[1] > 0.5) == labels)
    print(f"trained for {steps} steps, to an accuracy of {accuracy:.1%}")


if __name__ == "__main__":
    os.environ.setdefault("RINGCAST_LOG", "critical")
    os.environ.setdefault("OMP_NUM_THREADS", "1")  # or each learner would use all cores
    run(serve(sys.argv[1]) if sys.argv[1:] else main())
