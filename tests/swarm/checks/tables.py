"""Checks of the turns that write a table of the application."""

from __future__ import annotations

from collections.abc import Iterator

from ..record import Booking, record
from .promises import Violation


def agreement() -> Iterator[Violation]:
    for key, (booked, noted) in record.survey.booked.items():
        rows = [id for id in record.booked_rows.rows if record.bookings[id].key == key]
        if not rows == booked == noted:
            yield Violation("tables-disagree", f"{key} has the rows {rows}, the state {booked}, the messages {noted}")


def exactly_once() -> Iterator[Violation]:
    for booking in record.bookings.values():
        count = record.booked_rows.rows.count(booking.id)
        if count > 1 or (count and booking.is_refused):
            yield Violation("row-count:too-many", booking)
        if booking.is_ok and not count and not _is_misdated(booking):
            yield Violation("row-count:lost", booking)


def _is_misdated(booking: Booking) -> bool:
    """Return whether a step's next try may have been planned while the date was ahead, and so is not due yet."""
    return booking.way == "step" and max(record.date_steps(booking.sent, record.now), default=0) > 0


CHECKS = (agreement, exactly_once)
