"""`Notices`: keeps a node's reports of a client's failed tells until the client has confirmed that it read them.

A report that a broken connection may have lost becomes a dead letter on the node. So a failed tell can be counted at
both ends, but never at neither.
"""

from collections import deque
from collections.abc import Callable
from typing import Any

from ...actors.messages import Message
from ..flow.dead_letters import DeadLetters
from ..links.sealed_calls import CLIENT_CALL

KEPT_MAX, REASON_MAX = 4096, 500
"""The most unconfirmed reports of one connection, and the characters kept of a reason. Older ones are recorded."""


class Notices:
    """The unconfirmed reports of one connection. One request for a receipt is under way at a time."""

    def __init__(self, dead: DeadLetters, ask: Callable[[], None]) -> None:
        """Start with none. `ask` sends a request for a receipt, behind all that was sent."""
        self._dead = dead
        self._ask = ask
        self._kept: deque[tuple[str, str, Any, str]] = deque()
        self._covered: int | None = None
        """How many of the oldest reports the awaited receipt confirms; None if none is awaited."""

    def __len__(self) -> int:
        """Return the number of unconfirmed reports."""
        return len(self._kept)

    def sent(self, class_name: str, method: str, key: Any, reason: str) -> None:
        """Keep a report that was just sent."""
        self._kept.append((class_name, method, key, reason[:REASON_MAX]))
        if self._covered is None:
            self._request()
        elif len(self._kept) > KEPT_MAX:
            self._covered = max(self._covered - 1, 0)
            self._record_oldest()

    def confirmed(self) -> None:
        """Forget the reports that the receipt covers, and ask for the next."""
        for _ in range(self._covered or 0):
            self._kept.popleft()
        self._covered = None
        if self._kept:
            self._request()

    def close(self) -> None:
        """Record the unconfirmed reports, because the connection has ended."""
        self._covered = None
        while self._kept:
            self._record_oldest()

    def _request(self) -> None:
        self._covered = len(self._kept)
        self._ask()

    def _record_oldest(self) -> None:
        class_name, method, key, reason = self._kept.popleft()
        message = Message(
            class_name, method, None, False, CLIENT_CALL.options, number=CLIENT_CALL.number
        )  # caches no name
        self._dead.record(message, key, f"{reason} (its client may not know)")
