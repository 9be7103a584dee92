"""The pure rules of devices: what is granted, who makes way, and how needs are matched."""

from __future__ import annotations

import itertools
from fractions import Fraction
from random import Random

import pytest

from ringcast._device_needs import DEVICES_LABEL, DeviceNeed, describe_devices
from ringcast.runtime.devices.holds import EXIT_SECONDS, PAUSE_SECONDS, TURN_SECONDS, DeviceHold, DeviceWish, HoldState
from ringcast.runtime.devices.ledger import DeviceClaim, DeviceLedger


class Machine:
    """A ledger that is checked after each change."""

    def __init__(self, **sizes: int) -> None:
        self.sizes = sizes
        self.ledger = DeviceLedger(self._check)
        self._names = itertools.count()

    def _check(self, ledger: DeviceLedger) -> None:
        assert ledger.imbalance() is None

    def ask(
        self, owner: str, size: int = 0, count: int = 1, *, is_lasting: bool = False, priority: int | None = 0
    ) -> str:
        shares = tuple((name, Fraction(size or has, has)) for name, has in self.sizes.items() if has >= size)
        name = str(next(self._names))
        self.ledger.put(
            DeviceClaim(name, self.ledger.next_order, owner, owner, shares, count, is_lasting, (), priority)
        )
        self.grant()
        return name

    def end(self, name: str) -> None:
        self.ledger.remove(name)
        self.grant()

    def grant(self) -> None:
        for claim in self.ledger.due_grants():
            self.ledger.put(claim)

    def devices(self, name: str) -> tuple[str, ...]:
        return self.ledger.claims[name].devices

    def hold(self, name: str, state: HoldState = HoldState.IDLE) -> DeviceHold:
        claim = self.ledger.claims[name]
        wish = DeviceWish(claim.owner, DeviceNeed("gpu", 0, 1), is_lasting=claim.is_lasting)
        return DeviceHold(wish, claim, None, since=0.0, used_at=0.0, state=state)


def test_a_part_goes_to_the_fullest_device_that_has_room() -> None:
    machine = Machine(small=8, large=24)
    names = [machine.ask(owner, 3) for owner in "abc"]
    assert [machine.devices(name) for name in names] == [("small",), ("small",), ("large",)]
    assert machine.ledger.free("large") == Fraction(21, 24)


def test_small_claims_do_not_starve_a_large_one() -> None:
    machine = Machine(gpu=10)
    first = machine.ask("a", 4)
    large = machine.ask("b", 8)
    later = machine.ask("c", 4)
    assert (machine.devices(large), machine.devices(later)) == ((), ())
    machine.end(first)
    assert (machine.devices(large), machine.devices(later)) == (("gpu",), ())


def test_a_claim_that_actors_block_holds_nobody_up() -> None:
    machine = Machine(gpu=10)
    machine.ask("actor", 6, is_lasting=True)
    machine.ask("large", 8)
    assert machine.devices(machine.ask("small", 4)) == ("gpu",)


def test_actors_come_first_and_then_those_without_a_device() -> None:
    machine = Machine(a=1, b=1)
    machine.ask("greedy")
    busy = machine.ask("busy")
    waiting = [machine.ask("greedy"), machine.ask("modest"), machine.ask("actor", is_lasting=True)]
    assert [claim.name for claim in machine.ledger.waiting()] == waiting[::-1]
    machine.end(busy)
    assert [bool(machine.devices(name)) for name in waiting] == [False, False, True]


@pytest.mark.parametrize("seed", range(5))
def test_any_order_of_claims_adds_up_and_is_served(seed: int) -> None:
    rng = Random(seed)
    machine = Machine(a=24, b=8, c=8)
    for _ in range(60):
        if machine.ledger.claims and rng.random() < 0.4:
            machine.end(rng.choice(list(machine.ledger.claims)))
        else:
            size = rng.choice([0, 3, 8])
            machine.ask(rng.choice("uvwxyz"), size, rng.choice([1, 1, 2]), is_lasting=rng.random() < 0.2)
    while machine.ledger.claims:
        machine.end(next(name for name in machine.ledger.claims if machine.devices(name)))


def test_a_copy_follows_the_machine_without_ever_being_overfull() -> None:
    machine = Machine(gpu=1)
    copy = Machine(gpu=1)
    first = machine.ask("a")
    machine.ask("b")
    for _ in range(2):
        copy.ledger.follow(machine.ledger.claims)
    machine.end(first)
    copy.ledger.follow({name: DeviceClaim.decode(claim.encode()) for name, claim in machine.ledger.claims.items()})
    assert copy.ledger.claims == machine.ledger.claims


def test_a_damaged_claim_and_an_overfull_device_are_named() -> None:
    with pytest.raises(ValueError, match="damaged"):
        DeviceClaim.decode(b'{"name": "a"}')
    ledger = DeviceLedger(lambda _: None)
    for name in "ab":
        ledger.put(DeviceClaim(name, 1, name, name, (("gpu", Fraction(2, 3)),), 1, False, ("gpu",)))
    assert ledger.imbalance() == "of the device gpu, -1/3 is free and 4/3 is held"


def test_a_function_makes_way_after_a_pause_or_its_turn_and_at_once_for_an_actor() -> None:
    machine = Machine(gpu=1)
    hold = machine.hold(machine.ask("first"))
    assert not hold.must_make_way(machine.ledger, [hold], 1e6)

    machine.ask("second")
    assert not hold.must_make_way(machine.ledger, [hold], PAUSE_SECONDS / 2)
    assert hold.must_make_way(machine.ledger, [hold], 2 * PAUSE_SECONDS)
    hold.used_at = TURN_SECONDS + 1
    assert hold.must_make_way(machine.ledger, [hold], TURN_SECONDS + 1)

    machine.ask("actor", is_lasting=True)
    assert hold.must_make_way(machine.ledger, [hold], 0.0)
    hold.state = HoldState.IN_USE
    assert not hold.must_make_way(machine.ledger, [hold], 1e6)


def test_a_function_with_two_devices_gives_up_one() -> None:
    machine = Machine(a=1, b=1)
    holds = [machine.hold(machine.ask("greedy")) for _ in range(2)]
    machine.ask("modest")
    assert holds[0].must_make_way(machine.ledger, holds, 0.0)
    holds[0].state = HoldState.ENDING
    assert not holds[1].must_make_way(machine.ledger, holds, 0.0)


def test_a_process_that_cannot_exit_does_not_stop_the_turns_at_other_devices() -> None:
    machine = Machine(broken=1, sound=1)
    holds = [machine.hold(machine.ask("hung"), HoldState.ENDING), machine.hold(machine.ask("idle"))]
    machine.ask("waiting")
    assert not holds[1].must_make_way(machine.ledger, holds, EXIT_SECONDS / 2)
    assert holds[1].must_make_way(machine.ledger, holds, EXIT_SECONDS)


@pytest.mark.parametrize(("kind", "names"), [("gpu", ["CUDA_VISIBLE_DEVICES"]), ("camera", [])])
def test_a_process_gets_the_ids_in_order(kind: str, names: list[str]) -> None:
    claim = DeviceClaim("a", 1, "a", "a", (), 2, False, (f"{kind}:10", f"{kind}:9"))
    hold = DeviceHold(DeviceWish("a", DeviceNeed(kind, 0, 2)), claim, None, 0.0, 0.0)
    assert hold.process is None
    assert {name for name, ids in hold.environment({}).items() if ids == "9,10"} == {"RINGCAST_DEVICE", *names}


@pytest.mark.parametrize(("given", "order"), [("", "PCI_BUS_ID"), ("FASTEST_FIRST", "FASTEST_FIRST")])
def test_no_inherited_variable_selects_another_gpu(given: str, order: str) -> None:
    claim = DeviceClaim("a", 1, "a", "a", (), 1, False, ("gpu:3",))
    hold = DeviceHold(DeviceWish("a", DeviceNeed("gpu", 0, 1)), claim, None, 0.0, 0.0)
    inherited = dict.fromkeys(["CUDA_VISIBLE_DEVICES", "HIP_VISIBLE_DEVICES", "ROCR_VISIBLE_DEVICES", "OTHER"], "2,3")
    assert hold.environment(inherited | {"CUDA_DEVICE_ORDER": given}) == {
        **dict.fromkeys(["RINGCAST_DEVICE", "CUDA_VISIBLE_DEVICES", "HIP_VISIBLE_DEVICES"], "3"),
        "CUDA_DEVICE_ORDER": order,
        "OTHER": "2,3",
    }


@pytest.mark.parametrize("text", ["", "gpu", "gpu 0 0", "gpu -1 1", "gpu 0 1x"])
def test_no_member_meets_a_malformed_need(text: str) -> None:
    assert DeviceNeed.parse(text).holders_in({DEVICES_LABEL: describe_devices({"gpu:0": 1})}) == 0


@pytest.mark.parametrize(
    ("size", "number", "holders"), [(0, 1, 2), (0, 2, 1), (0, 3, 0), (4, 1, 8), (4, 2, 2), (10, 1, 2), (10, 2, 0)]
)
def test_an_idle_member_has_room_for_so_many(size: int, number: int, holders: int) -> None:
    labels = {DEVICES_LABEL: describe_devices({"gpu:0": 24, "gpu:1": 8, "camera:0": 100})}
    assert DeviceNeed("gpu", size, number).holders_in(labels) == holders


def test_room_is_set_aside_for_a_further_device_of_a_higher_priority() -> None:
    machine = Machine(a=24, b=24)
    machine.ask("urgent", priority=1)
    first, second = machine.ask("backlog", 12), machine.ask("backlog", 12)
    further = machine.ask("urgent", priority=1)
    machine.ask("backlog", 12)
    assert machine.hold(first).must_make_way(machine.ledger, [], 0.0)
    machine.end(first)
    machine.end(second)
    assert machine.devices(further) == ("b",)


def test_nobody_makes_way_for_a_higher_priority_that_would_gain_nothing() -> None:
    machine = Machine(a=24)
    machine.ask("urgent", 16, priority=1)
    small = machine.ask("backlog", 6)
    machine.ask("urgent", 16, priority=1)
    assert not machine.hold(small).must_make_way(machine.ledger, [], 0.0)


def test_a_low_priority_waits_behind_a_later_claim() -> None:
    machine = Machine(a=24)
    machine.ask("holder")
    machine.ask("low", priority=-1)
    machine.ask("later")
    assert machine.ledger.waiting()[0].owner == "later"
