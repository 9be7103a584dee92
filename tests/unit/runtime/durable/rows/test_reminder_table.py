"""A reminder is stored as the six parts that every release reads, with its later fields inside the misfire policy."""

from __future__ import annotations

import hashlib

import pytest

from ringcast.runtime.durable.rows.reminder_table import CronPattern, Reminder


@pytest.mark.parametrize(
    ("reminder", "policy"),
    [
        (Reminder("r", 5.0, None, "once", "ring", (1,)), "once"),
        (Reminder("r", 5.0, None, "once", "ring", (1,), set_at_version=17), "once@17"),
        (Reminder("r", 5.0, None, "once@of a later release", "ring", (1,)), "once@of a later release"),
        (Reminder("r", 5.0, 60.0, "skip", "ring", (1,), cron=CronPattern("* * * * *", "UTC")), "skip|* * * * *|UTC"),
    ],
)
def test_later_fields_are_stored_inside_the_policy(reminder: Reminder, policy: str) -> None:
    stored = ["r", 5.0, reminder.every, policy, "ring", [1]]
    assert reminder.parts() == stored
    assert Reminder.from_parts(stored) == reminder


def test_a_tick_has_the_id_that_earlier_releases_give_it() -> None:
    reminder = Reminder("r", 5.0, None, "once", "ring", (), set_at_version=17)
    assert reminder.tick_id("row") == hashlib.blake2b(b"('row', 'r', 5.0, 'once@17')", digest_size=16).hexdigest()
