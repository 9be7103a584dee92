"""A row's payload says what work it holds, and what cannot be read may hold any."""

from __future__ import annotations

import itertools

import pytest

from ringcast.runtime.durable.rows.row_format import with_head, with_pages
from ringcast.runtime.durable.rows.row_items import OUTBOX, RUNS, Extent, decode, encode
from ringcast.runtime.durable.rows.work import Work, work_in

STATE = encode([1, "state", []])
KINDS = Work.MESSAGES, Work.RUNS, Work.GARBAGE, Work.REMINDERS


@pytest.mark.parametrize("has", list(itertools.product([False, True], repeat=len(KINDS))))
def test_each_kind_of_work_is_found_beside_any_other(has: tuple[bool, ...]) -> None:
    work = Work(sum(kind.value for kind in itertools.compress(KINDS, has)))
    extents = {name: Extent("x:", 0, 1) for name in ["a list", *itertools.compress((OUTBOX, RUNS), has)]}
    state = encode([1, "state", [["a reminder"]]]) if Work.REMINDERS in work else STATE
    payload = with_head(state, encode([extents, [["a", "b", 1]] * (Work.GARBAGE in work)]))
    assert work_in(payload, decode) == work
    assert work_in(payload) == work | Work.REMINDERS


def test_rows_without_a_head() -> None:
    assert work_in(None) == work_in(STATE, decode) == Work.NONE
    assert work_in(with_pages(STATE, "reminders:0:", 500), decode) == Work.REMINDERS


@pytest.mark.parametrize("payload", [encode([9, "of a later release"]), STATE[:-1], with_head(STATE, b"\x01")])
def test_what_cannot_be_read_may_hold_any_work(payload: bytes) -> None:
    assert work_in(payload, decode) == Work.ANY
