"""The registry under any order of spawns, stops, joins, leaves, double node losses and network faults."""

from __future__ import annotations

import random

from hypothesis import HealthCheck, given, settings
from hypothesis import strategies as st

from ringcast.runtime.registry.decisions import Gone, SpawnReply
from ringcast.runtime.registry.replication.holders import REPLICAS
from ringcast.runtime.registry.rows import RowId
from tests.unit.runtime.registry_model import World, a_row, view

FIVE = ("a", "b", "c", "d", "e")


@settings(max_examples=60, suppress_health_check=[HealthCheck.too_slow])
@given(st.integers(0, 2**32))
def test_no_actor_is_lost_duplicated_or_revived(seed: int) -> None:
    tell_a_story(seed)


def tell_a_story(seed: int) -> None:
    """Run and check one seed's scenario. Any message may be lost, but at most two members at a time."""
    rng = random.Random(seed)
    loss = rng.choice([0.0, 0.15, 0.3])
    world = World(FIVE, rng, loss)
    alive: set[RowId] = set()
    ended: set[RowId] = set()
    fresh = 0
    spare = iter("fghijklmnopq")
    for _ in range(rng.randint(2, 8)):
        step = rng.choice(["claim", "claim", "end", "lose", "join", "leave"])
        members = [member.id for member in world.view.members]
        if step == "claim":
            fresh += 1
            row = a_row(f"/{fresh}")
            if isinstance(world.claim(row), SpawnReply):
                alive.add(row.id)
        elif step == "end" and alive:
            row_id = min(alive)
            if world.host_of(row_id) is not None and isinstance(world.end(row_id), Gone):
                ended.add(row_id)
            alive.discard(row_id)
        elif step == "lose" and len(members) >= 4:
            world.calm()  # replication must finish between two losses
            for _ in range(rng.randint(0, 3)):  # but new operations may be interrupted at any point
                fresh += 1
                world.ask(("t:A", f"/{fresh}"), "claim", a_row(f"/{fresh}"))
            world.run_until_quiet(rng.randint(0, 3))
            world.lose(*rng.sample(members, 2))
        elif step == "join" and len(members) < 7:
            world.install(view(world.view.number + 1, *members, next(spare)))
            asked = [world.ask(row_id, "where", row_id) for row_id in sorted(alive)]
            world.run_until_quiet(rng.randint(0, 10))
            assert not any(isinstance(world.answers.get(token), Gone) for token in asked), "it lives, and always has"
        elif step == "leave" and len(members) >= 4:
            world.install(view(world.view.number + 1, *members, leaving=rng.choice(members)))
            world.run_until_quiet(rng.randint(0, 5))
            world.install(view(world.view.number + 1, *members))
        world.run_until_quiet(rng.randint(0, 10))
    world.loss = 0.0
    world.calm()
    for row_id in sorted(alive):
        assert world.host_of(row_id) is not None, f"{row_id} is lost"
        assert len(world.holders_of(row_id)) == min(REPLICAS, len(world.members))
    for row_id in sorted(ended):
        assert world.host_of(row_id) is None, f"{row_id} is back"
        replicas = [core.replicas.row(row_id) for core in world.members.values()]
        assert all(replica is None or replica.ended is not None for replica in replicas), "Forget may be lost"
