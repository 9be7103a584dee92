"""What happens if a job's state machine gets an event that its table calls impossible in the present state."""

from __future__ import annotations

import enum


def report_impossible_event(event: enum.Enum, state: enum.Enum) -> None:
    """Do nothing on a real node, where ignoring the event is the safest reaction.

    A simulation replaces this function with one that makes it fail, so that tests find a wrong table.
    """
