"""Dead letters: tells that were never handled."""

import time
from collections import deque
from collections.abc import Iterator
from dataclasses import dataclass
from typing import Any

from ringcast.logger import get_logger

from ...actors.messages import Message
from ...actors.ref import display


@dataclass(frozen=True, slots=True)
class DeadLetter:
    """A message that was not handled.

    Attributes:
        actor: The actor's display name.
        method: The method's name.
        reason: Why the message was not handled.
        at: The Unix time at which it was recorded.
    """

    actor: str
    method: str
    reason: str
    at: float


class DeadLetters:
    """Counts and logs dead letters, and keeps the most recent: ``node.dead_letters``."""

    def __init__(self, keep: int, node_id: str) -> None:
        """Keep at most `keep` dead letters."""
        self.total = 0
        self._recent: deque[DeadLetter] = deque(maxlen=keep)
        self._log = get_logger("ringcast").bind(node=node_id)

    def record(self, message: Message, key: Any, why: str | BaseException) -> None:
        """Record that the actor with this key did not handle a message. All dead letters are created here."""
        self.add(display(message.class_name, key), message.name, str(why))

    def add(self, actor: str, method: str, reason: str) -> None:
        """Record a dead letter."""
        self.total += 1
        self._recent.append(DeadLetter(actor, method, reason, time.time()))
        self._log.warning("dead letter", actor=actor, method=method, reason=reason, total=self.total)

    def __iter__(self) -> Iterator[DeadLetter]:
        """Iterate over the kept dead letters, oldest first."""
        return iter(tuple(self._recent))

    def __len__(self) -> int:
        """Return the number of dead letters kept."""
        return len(self._recent)
