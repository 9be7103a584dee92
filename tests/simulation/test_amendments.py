"""Views that travel as differences."""

from __future__ import annotations

from collections import Counter

import pytest

from ringcast.discovery.messages.agreement import Amended, Decided
from ringcast.discovery.messages.claims import MemberClaim
from tests.simulation.schedules import numbers, recover, until
from tests.simulation.world import Machine, Process, World


class CountingWorld(World):
    """A world that counts the messages that have arrived unasked, by machine and type."""

    def __init__(self) -> None:
        super().__init__(1)
        self.received: Counter[tuple[str, type]] = Counter()

    def _deliver(self, machine: Machine, process: Process, message: object, sender: MemberClaim) -> None:
        is_fetched = isinstance(message, Decided) and message.is_all
        self.received[machine.name, type(message)] += not is_fetched
        super()._deliver(machine, process, message, sender)


def settled(names: str, *, has_disk: bool = False) -> CountingWorld:
    """Return a settled world of machines with one-letter names, the most senior first."""
    world = CountingWorld()
    for name in names:
        world.add(name, has_disk=has_disk)
        world.start(name)
        until(world, lambda: not world.trouble())
    world.run(1.0)
    world.received.clear()
    return world


def test_members_get_a_difference_and_a_newcomer_gets_the_whole_view() -> None:
    world = settled("abcd")
    world.add("j")
    world.start("j")
    until(world, lambda: not world.trouble())
    assert world.received["j", Decided] > 0
    assert world.received["d", Amended] > 0
    assert world.received["d", Decided] == 0


@pytest.mark.parametrize("has_disk", [False, True])
def test_a_node_that_restarts_at_its_address_gets_whole_views(has_disk: bool) -> None:
    world = settled("abc", has_disk=has_disk)
    world.kill("c")
    world.start("c")
    until(world, lambda: not world.trouble())
    assert world.received["c", Amended] == 0


def test_a_member_that_has_missed_views_catches_up_by_amendments() -> None:
    world = settled("abc")
    behind = world.machines["c"].process
    assert behind is not None
    identity = behind.who
    world.drop = lambda source, target, message: target == "c" and isinstance(message, Amended | Decided)
    for name in "jk":
        world.add(name)
        world.start(name)
        until(world, lambda name=name: numbers(world, name) != [0])  # type: ignore[misc]
    assert numbers(world, "c")[0] <= numbers(world, "k")[0] - 2
    world.drop = lambda source, target, message: target == "c" and isinstance(message, Decided)
    until(world, lambda: numbers(world, "c") == numbers(world, "a"))
    recover(world)
    assert behind.who == identity
