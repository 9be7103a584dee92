"""The rule of `NodeConfig.job_memory`."""

from ringcast.system.memory_rule import EXCESS_BYTES, GRACE_SECONDS, INTERRUPT_SECONDS, MemoryRule, MemoryVerdict

LIMIT = 180 << 20


def test_a_job_is_interrupted_at_intervals_while_it_is_beyond_the_limit() -> None:
    rule = MemoryRule(LIMIT)
    assert rule.on_measured(LIMIT, 0) is MemoryVerdict.LEAVE
    assert not rule.is_beyond
    verdicts = [rule.on_measured(LIMIT + 1, share * INTERRUPT_SECONDS) for share in (0, 0.5, 1)]
    assert verdicts == [MemoryVerdict.INTERRUPT, MemoryVerdict.LEAVE, MemoryVerdict.INTERRUPT]
    assert rule.is_beyond


def test_a_job_that_goes_on_growing_is_killed() -> None:
    rule = MemoryRule(LIMIT)
    assert rule.on_measured(LIMIT + EXCESS_BYTES, 0) is MemoryVerdict.INTERRUPT
    assert rule.on_measured(LIMIT + EXCESS_BYTES + 1, 0) is MemoryVerdict.KILL


def test_a_job_that_stays_beyond_the_limit_is_killed() -> None:
    rule = MemoryRule(LIMIT)
    rule.on_measured(LIMIT + 1, 0)
    assert rule.on_measured(LIMIT + 1, GRACE_SECONDS - 1) is MemoryVerdict.INTERRUPT
    assert rule.on_measured(LIMIT + 1, GRACE_SECONDS) is MemoryVerdict.KILL


def test_a_job_that_has_freed_its_memory_begins_anew() -> None:
    rule = MemoryRule(LIMIT)
    rule.on_measured(LIMIT + 1, 0)
    rule.on_measured(LIMIT, 1)
    assert rule.on_measured(LIMIT + 1, GRACE_SECONDS) is MemoryVerdict.INTERRUPT
