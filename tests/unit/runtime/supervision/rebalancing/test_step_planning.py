"""The choice of rebalancing's next step."""

from __future__ import annotations

from dataclasses import replace
from random import Random

import pytest

from ringcast.runtime.supervision.rebalancing.planning import (
    ActorGroup,
    GroupCount,
    NodeInventory,
    RebalanceStep,
    next_step,
)

CAMERAS = ActorGroup("Camera", ("a", "b", "c"))


def having(actors: int, down: int = 0) -> NodeInventory:
    return NodeInventory({CAMERAS: GroupCount(actors, actors - down, down)}, ["Camera"])


@pytest.mark.parametrize("seed", range(20))
def test_the_steps_end_with_each_group_even(seed: int) -> None:
    rng = Random(seed)
    nodes = "abcde"
    groups = [ActorGroup(name, tuple(sorted(rng.sample(nodes, rng.randint(2, 5))))) for name in "XYZ"]
    counts = {group: {node: rng.choice([0, 0, 1, 2, 9, 200]) for node in group.nodes} for group in groups}

    def inventory(node: str) -> NodeInventory:
        here = {group: GroupCount(count[node], count[node]) for group, count in counts.items() if count.get(node)}
        return NodeInventory.from_wire(NodeInventory(here, ["X", "Y", "Z"]).to_wire())

    for _ in range(1000):
        step = next_step({node: inventory(node) for node in nodes})
        assert step == next_step({node: inventory(node) for node in reversed(nodes)})
        if step is None:
            break
        counts[step.group][step.giver] -= step.size
        counts[step.group][step.taker] += step.size
    else:
        pytest.fail("the steps do not end")
    for count in counts.values():
        assert max(count.values()) - min(count.values()) <= max(1, max(count.values()) // 20)


def test_an_empty_node_gets_one_actor_and_then_a_twentieth() -> None:
    assert next_step({"a": having(1000), "b": having(0)}) == RebalanceStep(1, CAMERAS, "a", "b")
    assert next_step({"a": having(1000), "b": having(1)}) == RebalanceStep(50, CAMERAS, "a", "b")


def test_while_one_node_starts_an_actor_the_others_get_only_their_share() -> None:
    starting = having(1, down=1)
    assert next_step({"a": having(8), "b": starting, "c": having(3)}) == RebalanceStep(1, CAMERAS, "a", "c")
    assert next_step({"a": having(7), "b": starting, "c": having(4)}) == RebalanceStep(0, CAMERAS, "a", "b")


def test_a_step_waits_for_the_previous_one() -> None:
    assert next_step({"a": replace(having(8), is_moving=True), "b": having(0)}) == RebalanceStep(0, CAMERAS, "a", "b")


def test_nothing_moves_without_a_giver_and_a_taker() -> None:
    assert next_step({"a": having(8, down=8), "b": having(0)}) is None
    assert next_step({"a": having(8), "b": NodeInventory({}, enabled=[])}) is None
    assert next_step({"a": having(8), "b": NodeInventory({}, ["Camera"], refused=["Camera"])}) is None


def test_single_actors_of_different_classes_spread() -> None:
    both = {CAMERAS: GroupCount(1, 1), ActorGroup("Lamp", CAMERAS.nodes): GroupCount(1, 1)}
    assert next_step({"a": NodeInventory(both, []), "b": having(0)}) == RebalanceStep(1, CAMERAS, "a", "b")
    assert next_step({"a": having(1), "b": having(0)}) is None
