"""A pool's tells are shared with an actor that loads slowly, and do not wait for ever for one that hangs."""

from __future__ import annotations

import asyncio
from collections import Counter
from random import Random

import pytest

from ringcast import Actor, LeastBusy, Node, RoundRobin, broadcast, props, tell
from ringcast.testing import cluster, run, simulated

NEVER = 1e6
printed: list[tuple[str, int]] = []
printers: dict[str, LabelPrinter] = {}


class LabelPrinter(Actor, mailbox=64):
    def __init__(self, load_seconds: list[float]) -> None:
        self._name = str(self.context.key)
        self._load_seconds = load_seconds[int(self._name)]

    async def on_start(self) -> None:
        printers[self._name] = self.context.me
        await asyncio.sleep(self._load_seconds)

    async def ping(self) -> None:
        """Show the caller which actors are loading."""

    async def print(self, label: int, seconds: float) -> None:
        printed.append((self._name, label))
        await asyncio.sleep(seconds)

    async def labels(self) -> list[int]:
        return [label for name, label in printed if name == self._name]


async def send(node: Node, route: LeastBusy | RoundRobin, loads: list[float], count: int, seconds: float) -> None:
    printed.clear()
    pool = await node.pool(props(LabelPrinter, loads), size=len(loads), route=route)
    for _ in range(2):
        await asyncio.gather(*(pool.ping() for _ in loads))
    for label in range(count):
        await tell(pool.print, label, seconds)


def shares() -> dict[str, int]:
    return Counter(name for name, _ in printed)


@pytest.mark.parametrize("nodes", [1, 3])
@simulated
async def test_by_default_an_actor_that_has_loaded_takes_its_share_from_each_other(nodes: int) -> None:
    async with cluster(nodes) as c:
        await c.node(0).run(lambda node: send(node, LeastBusy(), [0, 2, 0, 2], 16, 3))
        await asyncio.sleep(13)
        assert shares() == dict.fromkeys("0123", 4)


@pytest.mark.parametrize("order", ["together", "started first", "loading first"])
@simulated
async def test_asking_each_actor_collects_the_results_of_all_earlier_tells(order: str) -> None:
    async def collect(node: Node) -> list[list[int]]:
        await send(node, LeastBusy(), [0, 2], 16, 0.5)
        started, loading = printers["0"], printers["1"]
        if order == "together":
            return await broadcast([started, loading], LabelPrinter.labels)
        in_turn = [started, loading] if order == "started first" else [loading, started]
        return [await printer.labels() for printer in in_turn]

    async with cluster(1) as c:
        first, second = await c.node(0).run(collect)
        assert sorted(first + second) == list(range(16))


@pytest.mark.parametrize("nodes", [1, pytest.param(2, marks=pytest.mark.slow)])
@simulated
async def test_a_rotations_overdue_tells_go_to_their_fallback_one_at_a_time(nodes: int) -> None:
    async with cluster(nodes) as c:
        await c.node(0).run(lambda node: send(node, RoundRobin(), [0, 36], 20, 2))
        await asyncio.sleep(29)
        assert shares() == {"0": 10}
        await asyncio.sleep(22)
        assert shares() == {"0": 13, "1": 7}


@simulated
async def test_a_busy_fallback_gets_no_overdue_tell() -> None:
    async with cluster(1) as c:
        await c.node(0).run(lambda node: send(node, RoundRobin(), [0, 35], 4, 20))
        await asyncio.sleep(80)
        assert shares() == {"0": 2, "1": 2}


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(12))
def test_each_tell_is_handled_once_whenever_the_other_actors_start(seed: int) -> None:
    rng = Random(seed)
    route = RoundRobin() if seed % 2 else LeastBusy()
    loads = [0.0, *rng.choices([0, 2, 10, 33, NEVER], k=rng.randint(1, 3))]
    count = rng.choice([3, 40, 300])
    seconds = rng.choice([0, 0.05, 0.4])

    async def story() -> None:
        async with cluster(rng.randint(1, 3)) as c:
            await c.node(0).run(lambda node: send(node, route, loads, count, seconds))
            await c.until(lambda: len(printed) >= count, 40 + 2 * count * seconds, "all labels")
            await asyncio.sleep(5)
            assert sorted(label for _, label in printed) == list(range(count))

    run(story, seed)
