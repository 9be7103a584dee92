"""`TracedMessage`: marks one delivery of a message as part of a trace."""

from __future__ import annotations

from typing import Any, cast

from opentelemetry.context import Context

from ringcast.clock import monotonic

from ...actors.messages import Message


class TracedMessage:
    """Stands in for the `Message` in an envelope, so that its turn does not start inline and reaches `TracedCell`.

    Attributes:
        origin: The context of the sender, or of the code that set the timer or reminder.
        queued_at: The monotonic time of arrival on this node; None for the ticks of a timer or reminder.
    """

    __slots__ = ("message", "origin", "queued_at")

    may_begin = False

    def __init__(self, message: Message, origin: Context, queued_at: float | None) -> None:
        """Wrap `message`."""
        self.message, self.origin, self.queued_at = message, origin, queued_at

    def __getattr__(self, name: str) -> Any:
        """Read all other attributes from the message."""
        return getattr(self.message, name)

    def __eq__(self, other: object) -> bool:
        """Compare as the message."""
        return other == self.message

    def __hash__(self) -> int:
        """Hash as the message."""
        return hash(self.message)


def mark(message: Message, origin: Context, *, is_tick: bool = False) -> Message:
    """Return a stand-in for `message` whose turn gets a span."""
    return cast(Message, TracedMessage(message, origin, None if is_tick else monotonic()))


def mark_of(message: object) -> TracedMessage | None:
    """Return an envelope's message if `mark` made it, otherwise None."""
    return message if type(message) is TracedMessage else None
