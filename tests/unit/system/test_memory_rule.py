"""When a process with a memory limit is refused an allocation, interrupted and killed."""

from __future__ import annotations

import random

import pytest

from ringcast.system.memory_rule import GRACE_SECONDS, MemoryRule, MemorySample, MemoryVerdict

MIB = 1 << 20
LEAVE, INTERRUPT, KILL = MemoryVerdict


def measure(rule: MemoryRule, resident_mib: int, now: float, reserved_mib: int = 1000) -> MemoryVerdict:
    return rule.on_measured(MemorySample(reserved_mib * MIB, resident_mib * MIB), now)


@pytest.mark.parametrize(("resident", "headroom"), [(20, 180), (100, 114), (180, 34), (190, 24), (213, 8)])
def test_the_headroom_is_the_room_plus_a_margin_and_never_exceeds_the_limit(resident: int, headroom: int) -> None:
    rule = MemoryRule(180 * MIB)
    measure(rule, resident, now=0)
    assert rule.data_limit == (1000 + headroom) * MIB


@pytest.mark.parametrize(("resident", "announced", "headroom"), [(20, 150, 330), (20, 181, 180), (190, 10, 24)])
def test_an_announced_reservation_that_fits_takes_no_headroom(resident: int, announced: int, headroom: int) -> None:
    rule = MemoryRule(180 * MIB)
    measure(rule, resident, now=0)
    rule.on_announced(announced * MIB)
    assert rule.data_limit == (1000 + headroom) * MIB


def test_a_process_is_interrupted_until_it_notices_and_again_when_it_passes_the_limit_again() -> None:
    rule = MemoryRule(180 * MIB)
    assert [measure(rule, 181, now) for now in (0, 0.05, 0.1)] == [INTERRUPT, LEAVE, INTERRUPT]
    rule.on_noticed()
    assert measure(rule, 181, now=9) is LEAVE
    assert measure(rule, 100, now=9.5) is LEAVE
    assert measure(rule, 181, now=11) is INTERRUPT
    assert measure(rule, 181, now=11 + GRACE_SECONDS) is KILL


@pytest.mark.parametrize(("resident", "verdict"), [(185, LEAVE), (189, LEAVE), (190, KILL)])
def test_a_process_that_has_noticed_may_keep_its_memory_unless_it_grows(resident: int, verdict: MemoryVerdict) -> None:
    rule = MemoryRule(180 * MIB)
    measure(rule, 185, now=0)
    rule.on_noticed()
    assert measure(rule, resident, now=GRACE_SECONDS - 1) is LEAVE
    assert measure(rule, resident, now=100 * GRACE_SECONDS) is verdict


def test_a_subprocess_is_killed_only_for_its_size_and_never_left_to_spin() -> None:
    rule = MemoryRule(180 * MIB, can_take_notice=False)
    assert [measure(rule, mib, now) for mib, now in [(181, 0), (210, 100)]] == [LEAVE, LEAVE]
    rule.on_cpu_times(0, 0, now=100)
    rule.on_cpu_times(20, 30, now=101)
    assert rule.data_limit == 1130 * MIB
    assert measure(rule, 233, now=102) is KILL
    assert rule.data_limit == 1033 * MIB


def test_a_process_that_is_first_seen_far_beyond_the_limit_may_clean_up_unless_it_grows_on() -> None:
    rule = MemoryRule(180 * MIB)
    assert [measure(rule, mib, now=0) for mib in (240, 248, 249)] == [INTERRUPT, LEAVE, KILL]


@pytest.mark.parametrize(
    ("resident", "reserved", "user", "system", "headroom"),
    [
        (30, 1000, 20, 30, 130),
        (30, 1000, 50, 0, 60),
        (30, 1000, 0, 0, 60),
        (30, 1001, 20, 30, 60),
        (61, 1000, 20, 30, 33),
    ],
)
def test_only_a_process_that_spins_within_its_limit_gets_more_headroom_for_a_moment(
    resident: int, reserved: int, user: int, system: int, headroom: int
) -> None:
    rule = MemoryRule(60 * MIB)
    measure(rule, resident, now=0)
    rule.on_cpu_times(0, 0, now=0)
    measure(rule, resident, rule.spin_check_at, reserved)
    rule.on_cpu_times(user, system, rule.spin_check_at)
    assert rule.data_limit == (reserved + headroom) * MIB
    measure(rule, resident, 1, reserved)
    assert rule.data_limit <= (reserved + 60) * MIB


@pytest.mark.parametrize("seed", range(20))
def test_a_generated_program_is_stopped_only_beyond_its_limit_and_within_the_excess(seed: int) -> None:
    """The program reserves blocks, touches them in any order, and ignores errors. Each step is measured."""
    rng = random.Random(seed)
    limit = rng.randint(60, 2000)
    rule = MemoryRule(limit * MIB)
    reserved = resident = 20
    for step in range(100_000):
        verdict = measure(rule, resident, step / 100, reserved)
        assert resident <= limit + max(64, limit / 4)
        if verdict is KILL:
            assert resident > limit
            return
        block = rng.choice([1, 8, 32, rng.randint(1, 2 * limit)])
        is_granted = (reserved + block) * MIB <= rule.data_limit
        if resident <= limit:
            assert verdict is LEAVE
            assert is_granted or block > max(limit - resident, 32)
        assert block <= limit or not is_granted
        reserved += block if is_granted else 0
        resident = min(resident + rng.randint(0, 10), reserved)
    pytest.fail("the program was never stopped")
