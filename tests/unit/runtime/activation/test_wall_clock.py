"""After a jump of the wall clock both times count as possible for a while, and then only the new one."""

from __future__ import annotations

from types import SimpleNamespace

import pytest

from ringcast.logger import get_logger
from ringcast.runtime.activation import wall_clock
from ringcast.runtime.activation.wall_clock import JUMP_DOUBT, JUMP_MIN, WallClock

START = 1_000_000.0


class Machine:
    """A machine whose clocks move only when the test says so."""

    def __init__(self, patch: pytest.MonkeyPatch) -> None:
        self.uptime = 0.0
        self.offset = START
        patch.setattr(wall_clock, "boot_time", lambda: self.uptime)
        patch.setattr(wall_clock, "unix_time", self.time)
        patch.setattr(wall_clock, "time", SimpleNamespace(time=self.time))
        self.clock = WallClock(get_logger("ringcast"))
        self.falls: list[float] = []
        self.clock.listen(self.falls.append)
        self.clock.check()

    def time(self) -> float:
        return self.uptime + self.offset

    def jump(self, seconds: float) -> None:
        self.offset += seconds
        self.clock.check()


@pytest.fixture
def machine(monkeypatch: pytest.MonkeyPatch) -> Machine:
    return Machine(monkeypatch)


@pytest.mark.parametrize("jump", [3600.0, -3600.0])
def test_both_times_are_possible_until_the_doubt_ends(machine: Machine, jump: float) -> None:
    clock = machine.clock
    machine.jump(jump)
    assert [clock.earliest(), clock.latest()] == sorted([START, START + jump])
    assert (clock.now(), clock.steady(), clock.lead) == (START + jump, START, max(jump, 0))
    assert (clock.has_jumped, clock.peak) == (True, max(START, START + jump))

    machine.uptime += JUMP_DOUBT
    clock.check()
    assert clock.earliest() == clock.latest() == clock.steady() == machine.time()
    assert machine.falls == [0.0, max(-jump, 0.0)], "the latest time falls only once a jump back counts as right"


def test_a_jump_forwards_that_is_taken_back_leaves_no_doubt(machine: Machine) -> None:
    machine.jump(3600.0)
    machine.jump(-3600.0)
    assert machine.clock.earliest() == machine.clock.latest() == START
    assert machine.falls == [0.0, 3600.0]


def test_a_small_change_is_no_jump(machine: Machine) -> None:
    machine.jump(JUMP_MIN / 2)
    assert (machine.clock.has_jumped, machine.falls) == (False, [])


@pytest.mark.parametrize("jump", [3600.0, -3600.0])
def test_the_age_of_a_time_is_right_across_a_jump(machine: Machine, jump: float) -> None:
    before = machine.clock.now()
    machine.uptime += 5
    machine.jump(jump)
    after = machine.clock.now()
    machine.uptime += 2
    assert (machine.clock.since(before), machine.clock.since(after)) == (7, 2)
