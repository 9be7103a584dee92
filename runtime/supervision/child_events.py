"""`ChildEvent`: what a child's node reports to the child's supervisor."""

from typing import Final


class ChildEvent:
    """The events of a child. They are plain strings and no enum, because they are sent to other nodes as they are."""

    UP: Final = "up"
    """It was constructed, and its `on_start` has run."""
    FAILED: Final = "failed"
    """Its activation has ended with an error. It waits for the supervisor's decision."""
    ENDED: Final = "ended"
    """It has ended its activation by itself, without an error. It waits for the supervisor's decision."""
    HALTED: Final = "halted"
    """It has no activation because the supervisor said so, or has not started it yet. Its mailbox is kept."""
    GONE: Final = "gone"
    """It has ended permanently, and its cell is removed."""
    PROBE: Final = "known"
    """Nothing has happened. The child's node only asks whether the supervisor still exists and knows the child."""
