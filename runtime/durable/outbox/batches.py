"""The values that a sender's outbox and its target's node exchange about a batch of messages."""

from __future__ import annotations

import enum
from collections.abc import Mapping
from typing import Any, NamedTuple

Target = tuple[str, Any, "str | None"]
"""The parts of a ref: the class's name, the plain key, and for a spawned actor the node where it started."""

FROM_SQL = "sql:"
"""Precedes the handler's name in a message of ``ringcast_send``, whose arguments are JSON.

Releases up to 0.4 would not check such a message. They know no handler of that name, so it waits.
"""

RECENT = 10_000
"""The ids of delivered messages that a node remembers, which spares actors without receipts most repetitions."""


class Outcome(enum.Enum):
    """The fate of the first message of a batch that has not taken effect. The values are on the wire."""

    GOES_ON = 0
    """There is none, or it is still running: call again at once."""
    WAITS = 1
    """Its target cannot run it now. This is no fault of the message."""
    FAILED = 2
    """Its handler has raised."""
    GIVEN_UP = 3
    """Its handler has raised on the last try, and it will not take effect under this number."""


class Try(enum.IntEnum):
    """The order for the first message of a batch. On the wire; the first release with `send` takes it for a bool."""

    AGAIN = 0
    LAST = 1
    """Give it up if its handler raises."""
    NO_MORE = 2
    """Give it up without running it."""


class Report(NamedTuple):
    """The answer to a batch: how many messages have taken effect, and what stopped the next.

    `silent` is the node that may have begun the batch, if it has not answered.
    """

    done: int
    outcome: Outcome = Outcome.GOES_ON
    why: str = ""
    silent: str | None = None


Origin = tuple[str, str]
"""The row of a sender, and the prefix of its messages' items."""


def is_waiting(line: str, number: int, first_waiting: Mapping[str, int]) -> bool:
    """Return whether a message, or an earlier one of its line, may still be delivered in earnest.

    Args:
        line: Names the sender and the target.
        number: The message's number.
        first_waiting: The lowest number of each line that is stored and not put aside, read after the message was sent.
    """
    return line in first_waiting and first_waiting[line] <= number
