"""Views that travel as differences, under stories of faults, among members of which some run release 0.7."""

from __future__ import annotations

import os
from collections import Counter

import pytest

from ringcast.discovery.agreement.agreement import Agreement
from ringcast.discovery.features import AMENDS, PATHS, Paths
from ringcast.discovery.messages.agreement import Amended, Decided
from ringcast.discovery.messages.claims import MemberClaim
from tests.simulation.core_stories import run_story
from tests.simulation.released_rules import RELEASE_0_7, released_agreement
from tests.simulation.schedules import numbers, recover, until
from tests.simulation.world import Machine, Process, World

FIRST = int(os.environ.get("SEED", "0"))
COUNT = int(os.environ.get("SEEDS", "6"))


class MixedWorld(World):
    """A world in which each process runs today's agreement or that of release 0.7.

    Attributes:
        is_old: By machine, whether its next process runs 0.7. Other machines choose at each start.
        received: The number of messages that have arrived, by machine and type.
    """

    def __init__(self, seed: int, *, trusts_refusal: bool = True) -> None:
        super().__init__(seed, trusts_refusal=trusts_refusal)
        self.is_old: dict[str, bool] = {}
        self.received: Counter[tuple[str, type]] = Counter()
        self._old_share = self.rng.choice((0.0, 0.3, 0.6))
        self._starts_old = False

    def features_of(self, name: str) -> dict[str, str]:
        self._starts_old = self.is_old.get(name, self.rng.random() < self._old_share)
        features = {PATHS: Paths.CHECKED.value}
        return features if self._starts_old else {**features, AMENDS: ""}

    def rules_of(self, name: str) -> type[Agreement]:
        return (self._starts_old and released_agreement(RELEASE_0_7)) or Agreement

    def _deliver(self, machine: Machine, process: Process, message: object, sender: MemberClaim) -> None:
        self.received[machine.name, type(message)] += 1
        # Release 0.7 cannot decode an amendment. It gets one only if that was meant for its machine's last process.
        if not isinstance(message, Amended) or AMENDS in process.core.me.features:
            super()._deliver(machine, process, message, sender)


def mixed(*, old: str, new: str, has_disk: bool = False) -> MixedWorld:
    """Return a settled world of machines with one-letter names, the most senior first in the alphabet."""
    world = MixedWorld(1)
    for name in sorted(old + new):
        world.is_old[name] = name in old
        world.add(name, has_disk=has_disk)
        world.start(name)
        until(world, lambda: not world.trouble())
    world.run(1.0)
    return world


@pytest.mark.parametrize("seed", range(FIRST, FIRST + COUNT))
def test_every_story_of_mixed_releases_ends_in_one_generation_that_serves(seed: int) -> None:
    run_story(seed, kind=MixedWorld)


@pytest.mark.parametrize(("old", "new"), [("c", "abd"), ("a", "bcd")], ids=["new decider", "old decider"])
def test_each_member_gets_a_view_in_a_form_that_it_can_read(old: str, new: str) -> None:
    world = mixed(old=old, new=new)
    world.received.clear()
    world.is_old["j"] = False
    world.add("j")
    world.start("j")
    until(world, lambda: not world.trouble())
    assert world.received[old, Amended] == 0
    assert world.received["j", Decided] > 0
    if "a" in new:
        assert world.received["d", Amended] > 0
        assert world.received["d", Decided] == 0


@pytest.mark.parametrize("has_disk", [False, True])
def test_a_node_that_is_rolled_back_at_its_address_gets_whole_views(has_disk: bool) -> None:
    world = mixed(old="", new="abc", has_disk=has_disk)
    world.received.clear()
    world.kill("c")
    world.is_old["c"] = True
    world.start("c")
    until(world, lambda: not world.trouble())
    assert world.received["c", Amended] == 0


def test_a_member_that_has_missed_views_catches_up_by_amendments() -> None:
    world = mixed(old="", new="abc")
    behind = world.machines["c"].process
    assert behind is not None
    identity = behind.who
    world.drop = lambda source, target, message: target == "c" and isinstance(message, Amended | Decided)
    for name in "jk":
        world.is_old[name] = False
        world.add(name)
        world.start(name)
        until(world, lambda name=name: numbers(world, name) != [0])  # type: ignore[misc]
    assert numbers(world, "c")[0] <= numbers(world, "k")[0] - 2
    world.drop = lambda source, target, message: target == "c" and isinstance(message, Decided)
    until(world, lambda: numbers(world, "c") == numbers(world, "a"))
    recover(world)
    assert behind.who == identity
