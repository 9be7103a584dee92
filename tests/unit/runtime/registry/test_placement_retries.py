"""A leader keeps looking for a host for an actor that has none. In the model cluster."""

from __future__ import annotations

from ringcast.runtime.registry.leading.lifecycle import PLACE_AGAIN
from tests.unit.runtime.registry_model import World, a_row


def test_a_retry_that_is_due_while_the_row_is_being_replicated_is_not_lost() -> None:
    world = World(("a", "b", "c"))
    world.claim(a_row("/top"))  # so that the partition is ready, and the next spawn is handled at once
    row = a_row("/top/worker")
    world.homeless.add(row.id)
    world.ask(row.id, "claim", row)

    # No message is delivered before the retry is due.
    leader = world.leader(row.id)
    world.now += PLACE_AGAIN
    world.do(leader, world.members[leader].tick(world.now))

    world.homeless.clear()
    world.run_until_quiet()
    assert world.host_of(row.id) is not None
