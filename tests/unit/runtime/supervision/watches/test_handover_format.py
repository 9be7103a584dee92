"""Watches and always-on requests are sent and backed up in the form that the release before reads."""

from __future__ import annotations

from typing import Any

import pytest

from ringcast.runtime.supervision.rejoining.stop_log import StartOrigin
from ringcast.runtime.supervision.watches.handover_format import (
    AlwaysOnHandover,
    BackupRecord,
    Handover,
    WatchHandover,
    handover_request,
    record_from_wire,
)

ACTOR = "app:Feed", "one"
TARGET = "app:Source", 7
WATCH = WatchHandover(ACTOR, TARGET, None, ("b", 2), 5)
ORIGIN = StartOrigin("a 1 0", "abcd", 255)


@pytest.mark.parametrize(
    ("handover", "fields"),
    [
        (WATCH, [ACTOR, TARGET, None, ["b", 2], 5]),
        (WATCH.with_undelivered_notice(), [ACTOR, TARGET, None, ["b", 2], 4.5]),
        (AlwaysOnHandover(ACTOR, 5, ORIGIN), [ACTOR, ("ringcast:keep-running", 0), "a 1 0 @abcd:ff", None, -6]),
        (AlwaysOnHandover(ACTOR, 0, None), [ACTOR, ("ringcast:keep-running", 0), None, None, -1]),
        (
            AlwaysOnHandover(ACTOR, 5, ORIGIN, ("x @a:1", "keep")),
            [ACTOR, ("ringcast:keep-running", 0), r'a 1 0 @abcd:ff by ["x \u0040a:1", "keep"]', None, -6],
        ),
    ],
)
def test_a_handover_has_the_released_fields(handover: Handover, fields: list[Any]) -> None:
    assert handover_request(handover, "lost").args == (*fields, "lost")
    record = BackupRecord(handover, ("a", 1), (("c", 3),))
    assert record.to_wire() == [*fields, ["a", 1], [["c", 3]]]
    assert record_from_wire(record.to_wire()) == record
