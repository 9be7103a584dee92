"""The rules of the cluster's row under stories of faults: ``make simulate SEEDS=1000``. Planted bugs must be found."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import replace
from typing import Any

import pytest

from ringcast.discovery.agreement import row_writer
from ringcast.discovery.agreement.arbiter import Arbiter
from ringcast.discovery.agreement.generation import GenerationState
from ringcast.discovery.agreement.joining import Founding, Joiner
from ringcast.discovery.agreement.renewals import RenewalGranter
from ringcast.discovery.agreement.row_schedule import REQUESTS
from ringcast.discovery.agreement.row_watch import RowWatch
from ringcast.discovery.agreement.row_writer import ClusterRowWriter
from ringcast.discovery.agreement.serving import ServingPermit
from ringcast.discovery.messages.agreement import Accept, Amended, Decided, Prepare
from ringcast.discovery.storage.cluster_row import MARGIN, ClusterRowContents
from tests.simulation.checkers import Violation
from tests.simulation.planted import found_a_generation
from tests.simulation.row_stories import Mode, RowWorld, T, run_row_story
from tests.simulation.schedules import recover, until

Patch = pytest.MonkeyPatch


def settled(*modes: Mode, has_disk: bool = False) -> RowWorld:
    """Return a world with one generation of the machines 0, 1, …, whose clocks run the slower the older they are."""
    world = RowWorld(1)
    for number, mode in enumerate(modes):
        add(world, str(number), mode, has_disk=has_disk, drift=0.005 if number else -0.005)
        until(world, lambda: not world.trouble())
    world.run(T)
    return world


def add(world: RowWorld, name: str, mode: Mode = Mode.STORE, *, has_disk: bool = False, drift: float = 0.0) -> None:
    world.modes[name] = mode
    world.add(name, has_disk=has_disk, drift=drift)
    world.start(name)


def isolate(world: RowWorld, *side: str) -> None:
    """Cut machines off from the store and from the others."""
    world.cut(side)
    world.without_store = set(side)


def row_of(world: RowWorld) -> ClusterRowContents:
    assert world.row is not None
    return world.row


def waits_for(world: RowWorld, name: str) -> str:
    machine = world.machines[name]
    assert machine.process is not None
    return machine.process.core.waiting_reason(world.local(machine)).waits_for


# Schedules. Each passes, and fails if its bug is planted.


def newcomer_without_a_route() -> None:
    world = settled(Mode.STORE)
    add(world, "new")
    world.cut(["new"])
    world.run(3 * T)
    assert (world.serving(), world.standing_by) == ({"0"}, ["new"])
    assert "at host-0:1: none of them answers" in waits_for(world, "new")
    recover(world)


def majority_without_the_store() -> None:
    world = settled(Mode.STORE, Mode.STORE, Mode.STORE)
    world.cut(["2"])
    world.run(T)
    isolate(world, "0", "1")
    until(world, lambda: world.serving() == {"2"})
    assert "its store, which says who may serve: no answer" in waits_for(world, "0")
    recover(world)


def paused_before_the_answer() -> None:
    """A member reads the answer to its last beat only after its generation was taken over."""
    world = settled(Mode.STORE)
    add(world, "new")
    world.cut(["new"])
    world.run(T / 2)

    def pause(name: str) -> None:
        if name == "0":
            world.pause(name, 2 * T)
            world.on_served = lambda name: None

    world.on_served = pause
    world.run(T)
    world.without_store = {"0"}
    world.run(2 * T)
    assert world.serving() == {"new"}
    recover(world)


def paused_between_two_reads() -> None:
    """A member learns late of a beat of another, which was the generation's last."""
    world = settled(Mode.STORE, Mode.STORE, Mode.STORE)
    world.without_store = {"1", "2"}
    world.run(T / 2)
    world.without_store = {"0", "2"}
    world.cut(["2"])

    def pause(name: str) -> None:
        if name == "1":
            world.pause("0", 2 * T)
            world.pause("1", 2 * T)
            world.on_served = lambda name: None

    world.on_served = pause
    world.run(T / 2)
    world.without_store = {"0", "1"}
    world.run(3 * T)
    assert world.serving() == {"2"}
    recover(world)


def node_without_the_row_joins() -> None:
    """A member that has no anchor would join while the row still allows a takeover."""
    world = settled(Mode.STORE, Mode.STORE, Mode.STORE)
    add(world, "rowless", Mode.WITHOUT_ROW)
    isolate(world, "0", "1", "rowless")
    world.run(3 * T)
    assert world.serving() == {"2"}
    recover(world)


def caller_beside_a_host_without_the_store() -> None:
    world = settled(Mode.STORE, Mode.STORE, Mode.WITHOUT_STORE)
    isolate(world, "0", "2")
    # A voter that has accepted a view renews no lease, which would hide a renewal that must not be granted.
    world.drop = lambda source, target, message: isinstance(message, Prepare)
    until(world, lambda: world.takeovers > 0 and world.serving() == {"1"})
    assert "a member that reaches the store" in waits_for(world, "2")
    recover(world)


def all_are_replaced() -> None:
    world = settled(Mode.STORE, Mode.STORE)
    world.silence("0")
    world.silence("1")
    add(world, "new")
    world.run(T / 2)
    assert "to stay unchanged for 2.5 s, in case its members live" in waits_for(world, "new")
    until(world, lambda: world.serving() == {"new"})


def always(value: object) -> Callable[..., object]:
    def function(*_: object) -> object:
        return value

    return function


def found_without_the_row(patch: Patch) -> None:
    patch.setattr(Arbiter, "needs_row_to_found", always(False))
    found: Any = GenerationState.begin_view

    def begin_view(self: GenerationState, now: float) -> object:
        self.permit.takeover_deadline = now + T
        return found(self, now)

    patch.setattr(GenerationState, "begin_view", begin_view)


def found_on_a_live_row(patch: Patch) -> None:
    is_free: Any = ClusterRowWriter.is_free

    def is_free_for_joiners(self: ClusterRowWriter, state: GenerationState | Joiner, now: float) -> bool:
        return (isinstance(state, Joiner) and self._watch.is_current(now)) or is_free(self, state, now)

    patch.setattr(ClusterRowWriter, "is_free", is_free_for_joiners)


def anchor_at_the_answer_to_a_beat(patch: Patch) -> None:
    wrote: Any = RowWatch.wrote

    def wrote_late(self: RowWatch, row: ClusterRowContents, sent: float, now: float) -> None:
        wrote(self, row, now, now)

    patch.setattr(RowWatch, "wrote", wrote_late)


def anchor_at_the_answer_to_a_read(patch: Patch) -> None:
    saw: Any = RowWatch.saw

    def saw_late(self: RowWatch, row: ClusterRowContents | None, sent: float, now: float) -> None:
        if saw(self, row, sent, now):
            self.written_after = now

    patch.setattr(RowWatch, "saw", saw_late)


def no_gate(patch: Patch) -> None:
    patch.setattr(ServingPermit, "until", property(lambda self: self.lease.until))


def take_over_early(patch: Patch) -> None:
    def is_stale(self: RowWatch, now: float) -> bool:
        return self.is_current(now) and now >= self._same_since + T / 2

    patch.setattr(RowWatch, "is_stale", is_stale)


def admit_without_opening(patch: Patch) -> None:
    patch.setattr(ClusterRowWriter, "is_ready_for", always(True))


def vouch_without_an_anchor(patch: Patch) -> None:
    patch.setattr(RenewalGranter, "_can_vouch_for", always(True))


def count_from_one(patch: Patch) -> None:
    patch.setattr(row_writer, "first_number", always(1))


PLANTED: dict[Callable[[Patch], None], Callable[[], None]] = {
    found_without_the_row: newcomer_without_a_route,
    found_on_a_live_row: newcomer_without_a_route,
    anchor_at_the_answer_to_a_beat: paused_before_the_answer,
    anchor_at_the_answer_to_a_read: paused_between_two_reads,
    no_gate: majority_without_the_store,
    take_over_early: majority_without_the_store,
    admit_without_opening: node_without_the_row_joins,
    vouch_without_an_anchor: caller_beside_a_host_without_the_store,
    count_from_one: all_are_replaced,
}


@pytest.mark.parametrize("schedule", dict.fromkeys(PLANTED.values()))
def test_a_schedule_passes(schedule: Callable[[], None]) -> None:
    schedule()


@pytest.mark.parametrize("plant", PLANTED)
def test_a_planted_bug_is_found_by_its_schedule(plant: Callable[[Patch], None], monkeypatch: Patch) -> None:
    plant(monkeypatch)
    with pytest.raises(Violation, match=r"two lineages|epochs fall|holds a lease under view"):
        PLANTED[plant]()


@pytest.mark.parametrize("seed", [*range(6), 267, 2471, 2678, 4522])
def test_every_story_ends_in_one_generation_that_serves(seed: int) -> None:
    run_row_story(seed)


def test_each_node_makes_one_request_in_a_fifth_of_t() -> None:
    world = settled(Mode.STORE, Mode.STORE, Mode.STORE)
    before = world.requests
    world.run(4 * T)
    assert 3 * 4 * REQUESTS <= world.requests - before <= 3 * 4 * REQUESTS * 1.15


def test_a_failover_that_loses_only_beats_is_harmless() -> None:
    world = settled(Mode.STORE, Mode.STORE)
    old = row_of(world)
    world.run(2 * T)
    world.row = old
    assert world.run(3 * T, lambda: len(world.serving()) < 2) == 3 * T
    assert row_of(world).generation == old.generation


def test_a_row_that_vanishes_is_not_free_at_once() -> None:
    world = settled(Mode.STORE)
    add(world, "new")
    world.cut(["new"])
    world.run(T)
    world.row = None
    isolate(world, "0")
    assert T < world.run(2 * T, lambda: "new" in world.serving()) < 2 * T


def test_the_last_member_empties_the_row_although_a_beat_is_under_way() -> None:
    world = settled(Mode.STORE)
    machine, number = world.machines["0"], row_of(world).number
    process = machine.process
    assert process is not None
    world.store_delay, before = 0.2, world.requests
    until(world, lambda: world.requests > before)
    world.perform(machine, process, process.core.release(world.local(machine)))
    until(world, lambda: machine.process is None)
    assert row_of(world).addresses == ()
    world.heal()
    add(world, "new")
    assert world.run(T, lambda: world.serving() == {"new"}) < T / 2
    assert row_of(world).number == number + MARGIN


def test_the_last_member_leaves_although_the_store_is_away() -> None:
    world = settled(Mode.STORE)
    world.without_store = {"0"}
    world.leave("0")
    until(world, lambda: world.machines["0"].process is None)
    assert row_of(world).addresses


def test_a_lone_node_with_its_votes_goes_on_in_its_generation() -> None:
    world = settled(Mode.STORE, has_disk=True)
    generation = row_of(world).generation
    world.kill("0")
    world.start("0")
    until(world, lambda: world.serving() == {"0"})
    assert row_of(world).generation == generation


@pytest.mark.parametrize(("mode", "waits"), [(Mode.MAJORITY, False), (Mode.STORE, True)])
def test_the_end_of_a_lone_process_frees_the_row_unless_the_store_decides(mode: Mode, waits: bool) -> None:
    world = settled(mode)
    world.kill("0")
    world.row = replace(row_of(world), is_orphan=True)
    world.start("0")
    assert (world.run(2 * T, lambda: world.serving() == {"0"}) > T) == waits


def test_a_node_that_leaves_while_it_takes_the_row_founds_nothing(monkeypatch: Patch) -> None:
    found_a_generation(monkeypatch)
    world = settled(Mode.STORE, Mode.STORE)
    generation = row_of(world).generation
    world.silence("0")
    world.store_delay = 0.2
    until(world, lambda: row_of(world).generation != generation, 3 * T)
    world.leave("1")
    world.run(T / 2, lambda: bool(world.serving()))
    assert not world.serving()


def test_a_node_that_may_not_found_takes_nothing_over() -> None:
    world = settled(Mode.STORE)
    world.add("guest")
    world.start("guest", Founding(is_allowed=False))
    until(world, lambda: not world.trouble())
    world.silence("0")
    assert world.run(3 * T, lambda: world.takeovers > 0) == 3 * T


def test_a_node_that_waits_to_be_let_in_advises_no_dissolve_if_the_store_decides() -> None:
    world = settled(Mode.STORE, Mode.STORE)
    world.drop = lambda source, target, message: isinstance(message, Accept)
    add(world, "new")
    world.run(T)
    assert "to let it in, or for the store" in waits_for(world, "new")


def test_a_row_that_was_opened_in_vain_is_closed_again() -> None:
    world = settled(Mode.STORE, Mode.STORE, Mode.STORE)
    # The proposal with the new node reaches one voter, and then its proposer and that node are gone.
    world.drop = lambda source, target, message: isinstance(message, Accept | Amended | Decided) and target != "2"
    add(world, "rowless", Mode.WITHOUT_ROW)
    until(world, lambda: not row_of(world).decides)
    world.silence("rowless")
    recover(world)
    until(world, lambda: row_of(world).decides)


@pytest.mark.parametrize("mode", [Mode.STORE, Mode.MAJORITY])
def test_nodes_that_have_taken_the_row_merge_into_a_larger_cluster_without_one(mode: Mode) -> None:
    world = settled(Mode.WITHOUT_ROW, Mode.WITHOUT_ROW, Mode.WITHOUT_ROW)
    [generation] = {machine.process.core.generation for machine in world.up() if machine.process is not None}
    add(world, "new", mode)
    world.cut(["new"])
    until(world, lambda: "new" in world.serving())
    recover(world)
    assert world.run(2 * T, lambda: bool(world.trouble())) == 2 * T
    assert row_of(world).generation == generation


def test_a_host_does_not_join_callers_that_have_no_store() -> None:
    world = RowWorld(1)
    add(world, "caller", Mode.WITHOUT_STORE)
    world.run(T)
    assert world.serving() == set()
    add(world, "host")
    until(world, lambda: "host" in world.serving())
    assert (row_of(world).number, row_of(world).addresses) == (1, ("host-host:1",))
    recover(world)


def test_a_cluster_without_a_store_gets_the_row_with_its_first_store_and_can_go_back() -> None:
    world = settled(Mode.WITHOUT_ROW, Mode.WITHOUT_ROW, Mode.WITHOUT_ROW)
    generations: set[str] = set()
    for mode in (Mode.STORE, Mode.WITHOUT_ROW):
        for name in sorted(world.machines):
            world.leave(name)
            until(world, lambda name=name: world.machines[name].process is None)  # type: ignore[misc]
            world.modes[name] = mode
            world.start(name)
            until(world, lambda: not world.trouble())
            world.run(0.1)
            assert row_of(world).decides == (set(world.modes.values()) == {Mode.STORE})
            generations.add(row_of(world).generation)
    assert len(generations) == 1


def test_a_member_that_alone_lacks_the_store_steps_aside() -> None:
    world = settled(Mode.STORE, Mode.STORE)
    world.without_store = {"0"}
    until(world, lambda: row_of(world).addresses == ("host-1:1",))
    assert "its store" in waits_for(world, "0")
    recover(world)
    assert world.takeovers == 0


def test_a_member_that_is_first_to_lose_the_store_and_last_to_regain_it_stays() -> None:
    world = settled(Mode.STORE, Mode.STORE)
    number = row_of(world).number
    for without, seconds in (({"0"}, 0.5 * T), ({"0", "1"}, 2.1 * T), ({"0"}, 0.6 * T)):
        world.without_store = without
        world.run(seconds)
    recover(world)
    assert row_of(world).number == number


def test_a_survivor_says_what_it_waits_for(monkeypatch: Patch) -> None:
    monkeypatch.setattr(ServingPermit, "extend_without_voters", always([]))  # as once the next view is announced
    for mode, said in ((Mode.STORE, "to stay unchanged for 2.5 s"), (Mode.MAJORITY, "ringcast dissolve")):
        world = settled(mode, mode)
        world.silence("0")
        world.run(T)
        assert said in waits_for(world, "1")


def test_an_applicant_to_a_majority_that_is_lost_is_told_how_to_start_over() -> None:
    world = settled(Mode.MAJORITY, Mode.MAJORITY)
    world.silence("0")
    add(world, "new", Mode.MAJORITY)
    world.run(2 * T)
    assert "ringcast dissolve" in waits_for(world, "new")
    world.dissolve(world.machines["1"])
    recover(world)


def test_a_majority_yields_only_to_a_live_row_of_its_own_cluster() -> None:
    world = settled(Mode.MAJORITY)
    mine = row_of(world)

    def beat(is_foreign: bool) -> None:
        for _ in range(3):
            world.row = replace(mine, generation="other", nonce=str(world.now), is_foreign=is_foreign)
            world.run(T / REQUESTS)

    beat(is_foreign=True)
    assert world.serving() == {"0"}
    assert ["another secret" in warning.what for warning in world.warnings] == [True]
    add(world, "new", Mode.MAJORITY)
    world.cut(["new"])
    beat(is_foreign=True)
    assert world.serving() == {"0", "new"}
    beat(is_foreign=False)
    assert world.serving() == set()


@pytest.mark.parametrize("is_foreign", [False, True])
def test_only_a_signed_row_is_believed_about_its_timeout(is_foreign: bool) -> None:
    watch = RowWatch(T, 0.0)
    row = ClusterRowContents("other", 1, ("host:1",), True, 1200.0, "nonce", 1, is_foreign=is_foreign)
    stale = list[bool]()
    for step in range(4 * REQUESTS):
        watch.saw(row, now := step * T / REQUESTS, now)
        stale.append(watch.is_stale(now))
    assert stale == [is_foreign and step >= 3 * REQUESTS for step in range(4 * REQUESTS)]


def test_a_damaged_row_is_not_blamed_on_another_secret() -> None:
    world = settled(Mode.MAJORITY)
    world.row = replace(row_of(world), generation="", nonce="damaged", is_foreign=True, is_damaged=True)
    world.run(3 * T)
    assert ["row is damaged" in warning.what for warning in world.warnings] == [True]
    assert not row_of(world).is_foreign


def test_an_applicant_turns_to_the_generation_that_has_taken_over(monkeypatch: Patch) -> None:
    found_a_generation(monkeypatch)
    world = settled(Mode.STORE, Mode.STORE, Mode.STORE)
    isolate(world, "0")
    world.silence("1")
    world.add("new")
    world.start("new", Founding(is_allowed=False))
    world.blocked |= {("new", "2"), ("2", "new")}
    until(world, lambda: (process := world.machines["new"].process) is not None and process.core.generation is not None)
    assert "the cluster that it has found" in waits_for(world, "new")
    until(world, lambda: "at host-2:1: none of them answers" in waits_for(world, "new"))
    recover(world)


@pytest.mark.parametrize(
    ("address", "setting"), [("127.0.0.1:7400", "RINGCAST_LISTEN"), ("host-new:1", "has that address too")]
)
def test_a_node_that_stands_by_names_the_setting_that_is_likely_wrong(address: str, setting: str) -> None:
    world = RowWorld(1)
    add(world, "new")
    world.run(0.1)
    assert "replies from other nodes" in waits_for(world, "new")
    for _ in range(4):
        world.row = ClusterRowContents("other", 1, (address,), True, T, str(world.now), 1)
        world.run(T / REQUESTS)
    assert setting in waits_for(world, "new")
