"""The values that a sender's node and its target's node exchange about a batch of messages.

A batch holds the oldest messages from one sender to one target. The target's node runs them in order, and stops at the
first that does not take effect.
"""

import enum
from typing import NamedTuple

FROM_SQL = "sql:"
"""Precedes the handler's name in a message of the SQL function ``ringcast_send``, whose arguments are JSON."""

REMEMBERED_IDS_MAX = 10_000
"""The most message ids in each of the tables that a node keeps about recent messages."""

Origin = tuple[str, str]
"""Where a message is stored: the name of its sender's row, and the prefix of the outbox's keys in that row."""


class Attempt(enum.IntEnum):
    """What the target's node is to do with the first message of a batch. The values are sent between nodes."""

    NORMAL = 0
    """Run it. If its handler raises, the sender tries again."""
    LAST = 1
    """Run it, and give it up if its handler raises."""
    GIVE_UP = 2
    """Give it up without running it, because it seems to crash the process."""


class BatchOutcome(enum.Enum):
    """What has become of the first message of a batch that has not taken effect. The values are sent between nodes."""

    CONTINUE = 0
    """There is no such message, or it is still running. The sender calls again at once."""
    UNAVAILABLE = 1
    """Its target cannot run it now. This is no fault of the message, and does not count as a try."""
    FAILED = 2
    """Its handler has raised."""
    GIVEN_UP = 3
    """Its last try has failed, and it will never take effect under this number."""
    HELD = 4
    """It has not started, because its class has too much stored work."""


class BatchReport(NamedTuple):
    """The result of sending a batch.

    Attributes:
        delivered: How many messages, from the start of the batch, have taken effect.
        outcome: What has become of the next one.
        reason: Why that one has not taken effect, for operators.
        silent_node: The node that may have begun the batch, if it has not answered.
    """

    delivered: int
    outcome: BatchOutcome = BatchOutcome.CONTINUE
    reason: str = ""
    silent_node: str | None = None
