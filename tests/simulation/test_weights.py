"""A node's share of the keys is proportional to its ``weight``, and each key has one owner while weights change."""

from __future__ import annotations

import asyncio
import dataclasses
import pickle
import random
from collections import Counter
from typing import Any

import pytest

from ringcast import Actor, ConfigError, Node, NodeConfig, props
from ringcast.runtime.node.config_variable import config_from_environment
from ringcast.runtime.reports.planning import make_plan
from ringcast.testing import Cluster, cluster, run, simulated
from tests.unit.runtime.reports.office import report

active: dict[object, str] = {}
second_owners: list[object] = []


@pytest.fixture(autouse=True)
def _nothing_is_active() -> None:  # pyright: ignore[reportUnusedFunction]
    active.clear()
    second_owners.clear()


class Bench(Actor, name="weights.Bench", idle_after=None):
    async def on_start(self) -> None:
        if self.context.key in active:
            second_owners.append(self.context.key)
        active[self.context.key] = self.context.node_id

    async def where(self) -> str:
        return self.context.node_id

    async def on_stop(self, reason: str) -> None:
        await asyncio.sleep(0.2)  # A new owner that does not wait for the hand-off starts meanwhile.
        active.pop(self.context.key, None)


class Lamp(Actor, name="weights.Lamp"):
    async def where(self) -> str:
        return self.context.node_id


async def add_nodes(c: Cluster, *weights: float) -> None:
    for weight in weights:
        await c.add(config=NodeConfig(weight=weight))
    await c.settled()


def shares(c: Cluster) -> list[float]:
    counts = Counter(c.owner(c.ref(Bench, key)) for key in range(2000))
    return [counts[node] / 2000 for node in c.running]


@pytest.mark.parametrize("weight", [0, -1, 0.001, 1001, float("nan"), float("inf"), True, "2", None])
def test_an_invalid_weight_is_refused(weight: Any) -> None:
    with pytest.raises(ConfigError, match=r"NodeConfig\(weight=.*\): it takes a number from 0.01 to 1000"):
        NodeConfig(weight=weight)


@dataclasses.dataclass(frozen=True)
class ConfigWithRoom(NodeConfig):
    room: str = "cellar"


@pytest.mark.parametrize("config", [NodeConfig(ask_timeout=3), ConfigWithRoom(ask_timeout=3, room="attic")])
def test_a_pickled_config_keeps_its_weight(config: Any) -> None:
    weighted = dataclasses.replace(config, weight=4)
    assert pickle.loads(pickle.dumps(weighted)) == weighted


def test_a_pickled_config_has_the_fields_of_a_subclass_before_the_weight() -> None:
    config = ConfigWithRoom(weight=4, room="attic")
    values = [getattr(config, each.name) for each in dataclasses.fields(config) if each.name != "weight"]
    assert config.__getstate__() == [*values, 4, {"room", "weight"}]


def test_the_weight_can_be_given_as_a_setting() -> None:
    assert config_from_environment("weight=0.5").weight == 0.5


@simulated
async def test_keys_and_spawned_actors_follow_the_weights() -> None:
    async def spawn(node: Node) -> Counter[str]:
        refs = [await node.spawn(props(Lamp), name=f"lamp-{number}") for number in range(40)]
        return Counter([await ref.where() for ref in refs])

    async with cluster(0, hosts=[__name__]) as c:
        await add_nodes(c, 8, 1, 0.05)
        assert shares(c) == pytest.approx([8 / 9.05, 1 / 9.05, 0.05 / 9.05], abs=0.04)
        assert (await c.node(1).run(spawn))[c.node(0).id] >= 28


@simulated
async def test_a_plan_predicts_the_shares_by_weight() -> None:
    async with cluster(0, hosts=[__name__]) as c:
        await add_nodes(c, 4, 2, 1)
        await c.ref(Bench, 0).where()
        await asyncio.sleep(1.01)  # for a fresh report
        rows = c.node(0).node._instance.reports.member_rows()
        assert [row.get("weight") for row in rows] == [4, 2, 1]
        observed = [(row, [await report(node)] * 2) for row, node in zip(rows, c.nodes, strict=True)]

        with_new_node = make_plan(observed, 1, [], None, 0.7)
        assert with_new_node["nodes"][-1]["share_after"] == pytest.approx(1 / 8, abs=0.02)
        assert any("weight 1" in caveat for caveat in with_new_node["caveats"])

        planned = make_plan(observed, 0, [c.node(1).id], None, 0.7)["nodes"]
        assert [node["share"] for node in planned] == pytest.approx(shares(c), abs=0.03)
        await c.leave(1)
        await c.settled()
        assert [planned[0]["share_after"], planned[2]["share_after"]] == pytest.approx(shares(c), abs=0.03)


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(4))
def test_no_key_has_two_owners_while_nodes_restart_with_other_weights(seed: int) -> None:
    chance = random.Random(seed)

    async def keep_calling(node: Node) -> None:
        while True:
            await asyncio.gather(*(node.ref(Bench, key).where() for key in range(30)))
            await asyncio.sleep(0.2)

    async def story() -> None:
        async with cluster(3, hosts=[__name__]) as c:
            weights = [1.0, 1.0, 1.0]
            calling = asyncio.ensure_future(c.node(0).run(keep_calling))
            for _ in range(6):
                number = chance.choice([1, 2])
                weights[number] = chance.choice([0.1, 1, 3, 10])
                await c.leave(number)
                await c.start(number, config=NodeConfig(weight=weights[number]))
                await c.settled()
                assert shares(c) == pytest.approx([weight / sum(weights) for weight in weights], abs=0.08)
            assert not calling.done()
            calling.cancel()

    run(story, seed)
    assert second_owners == []
