"""The pure rules of checkpoints."""

from __future__ import annotations

import random

from ringcast.runtime.checkpoints import table as rules
from ringcast.runtime.checkpoints.table import (
    NO_TERM,
    CheckpointClock,
    CheckpointEntry,
    CheckpointTable,
    CheckpointTerm,
    entry_from_wire,
)


def entry(time_us: int, value: bytes | None = b"x", term: CheckpointTerm = NO_TERM) -> CheckpointEntry:
    return CheckpointEntry(term, time_us, "node", value)


def test_tables_agree_whatever_the_order_of_merges_and_claims() -> None:
    rng = random.Random(0)
    for _ in range(30):
        writes = [
            (rng.choice("abc"), entry(time_us, rng.choice([None, bytes(time_us)]), CheckpointTerm(rng.randrange(3))))
            for time_us in range(12)
        ]
        table = CheckpointTable()
        for name, written in rng.sample(writes * 2, 24):
            table.claim(name, CheckpointTerm(rng.randrange(9)), 0)
            table.merge(name, entry_from_wire(written.to_wire()))
        assert table.entries == dict(sorted(writes))
        sizes = [len(kept.value) for kept in table.entries.values() if kept.value is not None]
        assert (table.value_count, table.value_bytes) == (len(sizes), sum(sizes))


def test_a_claim_rejects_earlier_activations_until_it_expires() -> None:
    table = CheckpointTable()
    table.claim("a", first := table.next_term("a", 1, is_exclusive=True), 0)
    table.claim("a", second := table.next_term("a", 1, is_exclusive=True), 0)
    assert table.rejects("a", entry(9, term=first))
    assert not table.rejects("a", entry(1, term=second))
    assert table.value_count == 0
    table.expire(rules.CLAIM_LIFETIME_US)
    assert table.claimed_term("a") == NO_TERM


def test_a_later_view_outranks_claims_that_were_forgotten() -> None:
    table = CheckpointTable()
    for _ in range(3):
        table.claim("a", table.next_term("a", 1, is_exclusive=True), 0)
    forgotten = table.claimed_term("a")
    table.forget_claims()
    assert table.next_term("a", 2, is_exclusive=True) > forgotten


def test_the_term_stays_if_both_sides_continue() -> None:
    table = CheckpointTable()
    table.merge("a", entry(1, term=CheckpointTerm(3)))
    assert table.next_term("a", 7, is_exclusive=False) == CheckpointTerm(3)


def test_limits_refuse_only_growth() -> None:
    for count, value in (rules.VALUES_MAX, b"x"), (256, bytes(rules.VALUE_BYTES_MAX)):
        table = CheckpointTable()
        for name in map(str, range(count)):
            assert table.has_room(name, value)
            table.merge(name, entry(1, value))
        assert not table.has_room("new", b"x")
        assert table.has_room("0", value + b"x") == (count == rules.VALUES_MAX)
        assert table.merge("new", entry(1, value))
        assert table.has_room("0", value)
        assert all(table.merge(name, entry(2, None)) for name in ("0", "1"))
        assert table.has_room("0", value)


def test_deletions_expire_by_number_and_age_and_values_never() -> None:
    table = CheckpointTable()
    table.merge("value", entry(0))
    for number in range(rules.DELETIONS_MAX + 1):
        table.merge(str(number), entry(number, None))
    assert table.expire(rules.SECOND_US) == ["0"]
    assert table.expire(rules.DELETION_LIFETIME_US + 2) == ["2", "1"]
    assert table.expire(rules.DELETION_LIFETIME_US + 3) == []  # too soon for another scan
    assert "value" in table.entries


def test_the_clock_runs_on_from_the_latest_time() -> None:
    clock = CheckpointClock()
    assert [clock.observe(*pair) for pair in [(100, 0), (900, 1), (110, 10)]] == [100, 900, 909]
