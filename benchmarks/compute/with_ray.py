"""The workloads on one Ray node with two CPUs. It runs in its own environment, and each actor has a process."""

from tempfile import TemporaryDirectory
from typing import Any

import numpy as np

from . import quiet_ray, workloads
from .workloads import BATCH, FRAME, FRAMES, PARTS, POLICY, SHUFFLED, TABLE, TEXT, WEIGHTS, ones, rounds


class Peer(workloads.World):
    def echo(self, value: object) -> object:
        return value

    def take(self, value: object) -> None: ...

    def hold(self, size: int) -> None:
        self.weights = np.zeros(size, np.float32)

    def pull(self) -> np.ndarray:
        return self.weights

    def push(self, gradient: np.ndarray) -> None:
        self.weights -= gradient

    def step(self, server: Any) -> None:
        import ray

        ray.get(server.push.remote(ray.get(server.pull.remote()) * 0.5))

    def mark(self, frame: np.ndarray) -> np.ndarray:
        return workloads.mark(frame)


def calls_and_tasks(ray: Any, peer: Any) -> None:
    for _ in rounds("call"):
        ray.get(peer.ping.remote())
    for _ in rounds("calls", BATCH):
        ray.get([peer.ping.remote() for _ in range(BATCH)])
    nothing = ray.remote(workloads.nothing)
    for _ in rounds("tasks", BATCH):
        ray.get([nothing.remote() for _ in range(BATCH)])
    for _ in rounds("task"):
        ray.get(nothing.remote())


def values(ray: Any, peer: Any) -> None:
    table = ones(TABLE)
    held = [ray.put(table) for _ in range(8)]  # A store that has run for a while has touched all its pages.
    del held
    for _ in rounds("text"):
        assert len(ray.get(peer.echo.remote(TEXT))) == len(TEXT)
    weights = ones(WEIGHTS)
    for _ in rounds("array"):
        ray.get(peer.take.remote(weights))
    layers = dict(enumerate(np.split(weights, 10)))
    for _ in rounds("arrays"):
        ray.get(peer.take.remote(layers))
    sample = ray.remote(workloads.sample)
    expected = [workloads.sample(table)] * 4
    for _ in rounds("put"):
        kept = ray.put(table)
        assert ray.get([sample.remote(kept) for _ in range(4)]) == expected
        del kept


def programs(ray: Any, peers: list[Any]) -> None:
    first, second, third, _ = peers
    ray.get(first.hold.remote(WEIGHTS))
    for _ in rounds("parameter server", 3):
        ray.get([learner.step.remote(first) for learner in peers[1:]])
    policy = ones(POLICY)
    for _ in rounds("rollouts"):
        kept = ray.put(policy)
        ray.get([world.rollout.remote(kept) for world in peers])
        del kept
    frame = np.zeros(FRAME, np.uint8)
    for _ in rounds("frames", FRAMES):
        ray.get([third.take.remote(second.mark.remote(first.mark.remote(frame))) for _ in range(FRAMES)])
    split = ray.remote(num_returns=PARTS)(workloads.split)
    merge = ray.remote(workloads.merge)
    for _ in rounds("shuffle"):
        blocks = [split.remote(seed) for seed in range(PARTS)]
        assert sum(ray.get([merge.remote(*parts) for parts in zip(*blocks, strict=True)])) == SHUFFLED
        del blocks
    table = ones(TABLE)
    for _ in rounds("table"):
        kept = ray.put(table)
        assert ray.get([world.keep.remote(kept) for world in peers]) == [TABLE] * 4
        del kept


def measure(ray: Any) -> None:
    peer_class = ray.remote(num_cpus=0)(Peer)
    peers = [peer_class.remote() for _ in range(4)]
    ray.get([peer.ping.remote() for peer in peers])
    calls_and_tasks(ray, peers[0])
    values(ray, peers[0])
    programs(ray, peers)
    for _ in rounds("start", warm_ups=2, most=3):
        peers.append(peer_class.remote())
        ray.get(peers[-1].ping.remote())


def main() -> None:
    with TemporaryDirectory(prefix="r", ignore_cleanup_errors=True) as home:
        options = quiet_ray.prepare(home)
        import ray  # only now, because it reads its settings when it is imported

        quiet = {"logging_level": "ERROR", "log_to_driver": False}
        ray.init(num_cpus=2, num_gpus=0, object_store_memory=1 << 30, **quiet, **options)
        try:
            assert ray.util.get_node_ip_address() == "127.0.0.1"
            measure(ray)
        finally:
            ray.shutdown()


if __name__ == "__main__":
    main()
