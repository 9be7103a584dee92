"""Guarded views and guests in the world of `row_stories`. A planted violation of each rule must be found."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import replace
from typing import Any

import pytest

from ringcast.discovery.agreement import arbiter, row_gate, row_writer
from ringcast.discovery.agreement.arbiter import Arbiter
from ringcast.discovery.agreement.generation import GenerationState
from ringcast.discovery.agreement.guests import GUESTS_MAX, GuestCheck
from ringcast.discovery.agreement.joining import Founding
from ringcast.discovery.agreement.row_writer import ClusterRowWriter
from ringcast.discovery.agreement.serving import ServingPermit
from ringcast.discovery.agreement.voter import Voter
from ringcast.discovery.member import Identity
from ringcast.discovery.messages.agreement import Decided
from ringcast.discovery.messages.fields import text_of
from ringcast.discovery.storage.cluster_row import ClusterRowContents, Guest
from tests.simulation.checkers import Violation
from tests.simulation.row_stories import Mode, RowWorld, T
from tests.simulation.schedules import numbers, recover, until
from tests.simulation.test_row import Patch, add, always, isolate, row_of, settled, waits_for


def runs(world: RowWorld, *names: str) -> list[Identity]:
    return [process.who for name in names if (process := world.machines[name].process) is not None]


def stores(count: int) -> RowWorld:
    return settled(*[Mode.STORE] * count)


# Schedules. Each passes, and fails if its bug is planted.


def minority_with_the_store() -> None:
    """The row spares a member that the majority is about to remove."""
    world = stores(3)
    world.cut(["2"])
    until(world, lambda: len(row_of(world).addresses) == 2)
    world.run(T)
    assert world.serving() == {"0", "1"}
    recover(world)


def majority_that_returns_to_the_store() -> None:
    """Voters that still renew each other's leases find that the row has gone on without them."""
    world = stores(3)
    isolate(world, "0", "1")
    until(world, lambda: world.takeovers == 1)
    world.without_store = set()
    world.run(2 * T)
    assert world.serving() == {"2"}
    recover(world)


def majority_that_decides_as_it_loses_the_store() -> None:
    """The row announces a view, which the others decide. A voter that has missed that must not decide another."""
    world = stores(3)
    generation = row_of(world).generation
    world.cut(["2"])
    until(world, lambda: row_of(world).is_announced)
    world.run(T / 4)
    world.without_store = {"0", "1"}
    until(world, lambda: world.takeovers == 1)
    world.run(T)
    assert (world.serving(), row_of(world).generation == generation) == ({"2"}, False)
    recover(world)


def majority_that_has_lost_the_store() -> None:
    """Voters that cannot announce a view must not decide it."""
    world = stores(3)
    isolate(world, "0", "1")
    until(world, lambda: world.takeovers == 1)
    world.run(T)
    assert numbers(world, "0", "1", "2") == [3, 3, 4]
    recover(world)


def survivor_with_a_lease_of_those_left_out() -> None:
    """A member is in the view that the row has decided, while the voters that are not go on renewing its lease."""
    world = stores(6)
    near, far = {"3", "4"}, {"0", "1", "2"}
    world.blocked |= {pair for one in near for other in far for pair in ((one, other), (other, one))}
    world.without_store = {*far, "5"}
    world.drop = lambda source, target, message: target == "5" and source in near
    until(world, lambda: world.takeovers == 1)
    world.without_store = far
    world.blocked |= {pair for one in near for pair in ((one, "5"), ("5", one))}
    until(world, lambda: row_of(world).is_announced)  # the two are about to remove it
    world.run(T / 4)
    near_by, late = world.machines["3"].process, world.machines["5"]
    assert near_by is not None
    assert near_by.view is not None
    assert late.process is not None
    world._deliver(late, late.process, Decided(near_by.view.lineage, (near_by.view,)), world._claim(near_by))
    world.run(T)
    recover(world)


def copy_of_the_store(is_subscribed: bool = False) -> None:
    world = stores(2)
    world.use_copy("staging")
    world.is_subscribed = is_subscribed
    add(world, "staging")
    until(world, lambda: "staging" in world.refused)
    assert "its store is a copy" in text_of(world.refused["staging"])
    assert world.run(2 * T, lambda: world.serving() != {"0", "1"}) == 2 * T
    assert "copy of the store" in world.warnings[0].what


def subscriber_of_the_store() -> None:
    copy_of_the_store(is_subscribed=True)


def larger_cluster_on_a_copy() -> None:
    world = stores(1)
    before = runs(world, "0")
    for name in "ab":
        world.use_copy(name)
        add(world, name)
    world.cut("ab")
    until(world, lambda: world.serving() == {"0", "a", "b"})
    world.heal()
    world.run(3 * T)
    if runs(world, "0") != before:
        raise Violation("two stores: a member has left its lineage for one on a copy")
    assert world.serving() == {"0", "a", "b"}
    assert "copy of the store" in world.warnings[0].what


def accept_without_an_announcement(patch: Patch) -> None:
    patch.setattr(ClusterRowWriter, "is_ready_for", always(True))


def announce_without_a_promise(patch: Patch) -> None:
    patch.setattr(Voter, "announced", always(None))


def spare_after_the_announcement(patch: Patch) -> None:
    act_on_own_row: Any = Arbiter._act_on_own_row

    def act_and_extend(self: Arbiter, state: GenerationState, row: ClusterRowContents, now: float) -> object:
        return act_on_own_row(self, state, row, now) + state.permit.extend_without_voters(self._schedule.sent_at)

    patch.setattr(Arbiter, "_act_on_own_row", act_and_extend)


def keep_a_lease_without_an_anchor(patch: Patch) -> None:
    patch.setattr(ServingPermit, "drop_lease_if_takeover_possible", always(None))


def carry_on_after_the_announcement(patch: Patch) -> None:
    patch.setattr(ClusterRowWriter, "_may_decide_view", always(True))


def follow_a_later_row(patch: Patch) -> None:
    patch.setattr(arbiter, "is_ahead", always(False))
    patch.setattr(row_writer, "is_ahead", always(False))


def admit_without_proof(patch: Patch) -> None:
    patch.setattr(row_gate, "needs_proof", always(False))


def take_beats_for_proof(patch: Patch) -> None:
    def has_proof(self: GuestCheck, applicant: object, view: object, now: float) -> bool:
        return self._watch.is_live(now)

    patch.setattr(GuestCheck, "has_proof", has_proof)


def merge_with_a_copy(patch: Patch) -> None:
    patch.setattr(Arbiter, "has_row", always(False))


PLANTED: dict[Callable[[Patch], None], Callable[[], None]] = {
    accept_without_an_announcement: majority_that_has_lost_the_store,
    announce_without_a_promise: minority_with_the_store,
    spare_after_the_announcement: minority_with_the_store,
    carry_on_after_the_announcement: majority_that_decides_as_it_loses_the_store,
    follow_a_later_row: majority_that_returns_to_the_store,
    keep_a_lease_without_an_anchor: survivor_with_a_lease_of_those_left_out,
    admit_without_proof: copy_of_the_store,
    take_beats_for_proof: subscriber_of_the_store,
    merge_with_a_copy: larger_cluster_on_a_copy,
}


@pytest.mark.parametrize("schedule", dict.fromkeys(PLANTED.values()))
def test_a_schedule_passes(schedule: Callable[[], None]) -> None:
    schedule()


@pytest.mark.parametrize("plant", PLANTED)
def test_a_planted_bug_is_found_by_its_schedule(plant: Callable[[Patch], None], monkeypatch: Patch) -> None:
    plant(monkeypatch)
    with pytest.raises(Violation, match=r"I1|I3|two stores"):
        PLANTED[plant]()


@pytest.mark.parametrize(("size", "lost"), [(2, "0"), (2, "1"), (3, "01"), (8, "0123"), (8, "4567")])
def test_the_survivors_keep_their_runs_and_pause_for_less_than_half_of_t(size: int, lost: str) -> None:
    world = stores(size)
    survivors = [name for name in world.machines if name not in lost]
    before, paused = runs(world, *survivors), 0.0
    for name in lost:
        world.silence(name)
    for _ in range(150):
        paused += world.run(T / 50) * (world.serving() != set(survivors))
    assert (world.trouble(), runs(world, *survivors)) == ([], before)
    assert paused < T / 2


def test_of_two_halves_with_the_store_one_goes_on_and_the_other_stands_by() -> None:
    world = stores(2)
    before = runs(world, "0", "1")
    world.cut(["0"])
    world.run(3 * T)
    assert len(world.serving()) == len(set(before) & set(runs(world, "0", "1"))) == 1
    recover(world)


def test_survivors_without_a_voter_found_a_generation() -> None:
    world = stores(8)
    generation = row_of(world).generation
    for name in "0123456":
        world.silence(name)
    until(world, lambda: not world.trouble())
    assert row_of(world).generation != generation


def test_a_survivor_goes_before_a_newcomer() -> None:
    world = stores(2)
    before = runs(world, "1")
    world.silence("0")
    add(world, "new")
    until(world, lambda: not world.trouble())
    assert runs(world, "1") == before


def test_a_run_that_ends_during_its_swap_installs_nothing() -> None:
    world = stores(2)
    world.silence("0")
    world.store_delay = 0.2
    until(world, lambda: world.takeovers == 1)
    world.dissolve(world.machines["1"])
    recover(world)
    assert row_of(world).number > 1000


def test_voters_that_were_left_out_start_over_once_the_survivor_has_gone_too() -> None:
    world = stores(3)
    isolate(world, "0", "1")
    until(world, lambda: world.takeovers == 1)
    world.silence("2")
    world.row = replace(row_of(world), addresses=("host-0:1", "host-1:1"))  # as behind one forwarded address
    world.without_store = set()
    until(world, lambda: world.serving() == {"0", "1"})


def test_beside_another_cluster_s_row_no_proof_is_asked_and_a_node_that_needs_the_row_says_so() -> None:
    world = settled(Mode.MAJORITY)
    mine = row_of(world)
    add(world, "new", Mode.MAJORITY)
    add(world, "apart")
    world.cut(["apart"])
    for _ in range(20):
        world.row = replace(mine, generation="other", nonce=str(world.now), is_foreign=True)
        world.run(T / 10)
    assert world.serving() == {"0", "new"}
    assert "another secret" in waits_for(world, "apart")


def test_a_member_that_was_fenced_needs_no_new_proof() -> None:
    world = settled(Mode.MAJORITY, Mode.MAJORITY, Mode.MAJORITY)
    world.without_store = {"0", "1", "2"}
    world.pause("2", 2 * T)
    until(world, lambda: numbers(world, "0") == [4])
    until(world, lambda: not world.trouble())


def test_members_without_the_store_neither_admit_nor_refuse() -> None:
    world = settled(Mode.MAJORITY)
    world.without_store = {"0"}
    add(world, "new", Mode.MAJORITY)
    world.run(3 * T)
    assert (world.serving(), world.refused) == ({"0"}, {})
    recover(world)


def test_a_crowd_of_guests_joins_and_costs_the_members_no_anchor() -> None:
    world = stores(1)
    for number in range(GUESTS_MAX + 2):
        add(world, f"new{number}")
    world.run(4 * T, lambda: "0" not in world.serving() or not world.trouble())
    assert (world.trouble(), world.refused) == ([], {})


@pytest.mark.parametrize("mode", [Mode.STORE, Mode.MAJORITY])
@pytest.mark.parametrize("is_foreign", [False, True])
def test_nodes_that_expect_others_leave_their_addresses(mode: Mode, is_foreign: bool) -> None:
    world = RowWorld(1)
    dead = tuple(Guest(str(number), "gone:1") for number in range(GUESTS_MAX))
    world.row = ClusterRowContents("earlier", 7, ("gone:1",), False, T, "nonce", 7, is_foreign=is_foreign, guests=dead)
    world.founding = Founding(expect=5)
    for name in "ab":
        add(world, name, mode)
    world.run(2 * T)
    assert {"host-a:1", "host-b:1"} <= {guest.address for guest in row_of(world).guests}
    assert not world.serving()
    add(world, "c", mode)
    recover(world)
