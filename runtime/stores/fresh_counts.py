"""Where the counters behind `context.epoch` begin in a store that has lost them. No I/O.

A durable actor's epoch is its row's version, which a restore takes back. A plain actor's rests on the view number,
whose count is in a register, and so in neither a backup nor a copy. Other systems may remember higher epochs, and
nothing says how high. So both counters leap to the time, which has outrun them. They are the counters that every node
uses anyway, so nothing else needs to know of the leap.

A second restore leaps further only by the time that has passed since the first. That covers 1,000 saves of a row in
each second, and one restart in each `MARGIN` seconds.
"""

_ORIGIN = 1_704_067_200
"""The Unix time of 2024. It is later than that of the locks' fences, so view numbers do not overtake those."""

_SECONDS_MAX = 63 << 25
"""The greatest time that leaves room in the 31 bits of a view number."""


def least_view_number(now: float) -> int:
    """Return the view number from which to count on at a Unix time, or 0 if the clock must be wrong."""
    seconds = int(now - _ORIGIN)
    return seconds if 0 < seconds < _SECONDS_MAX else 0


def least_version(now: float) -> int:
    """Return the version from which the rows count on that are restored at a Unix time."""
    return 1000 * least_view_number(now)
