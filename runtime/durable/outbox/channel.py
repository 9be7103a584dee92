"""`OutboxChannel`: the saved messages that wait for one target, and how the delivery of the oldest is going."""

import asyncio
from collections import OrderedDict
from itertools import islice

from ringcast._timing.clock import monotonic

from .batches import Attempt
from .message import OutboxMessage

TRIES = 8
"""How often a handler may raise before its message is dead-lettered: kept undelivered, for an operator."""

CRASHES_MAX = 5
"""How often a node may die during a try of a message before the message is dead-lettered."""

UNAVAILABLE_CALLS_MAX = 8
"""The calls that may find a target unavailable before crash counts are no longer saved. Each crash allows as many."""

BATCH_MAX = 64
"""The most messages in one call to the target's node."""

BATCH_BYTES = 1 << 20
"""The most bytes of arguments in one call, unless its only message is larger."""


class OutboxChannel(OrderedDict[int, OutboxMessage]):
    """The saved messages from one sender to one target, by number, oldest first.

    Messages take effect in order, so only one can be in trouble at a time. That one is the *head*. The defaults are
    attributes of the class, because a channel is often made for a single message that gets through at once.
    """

    head = 0
    """The number of the message that the next five attributes describe. It may have left the channel since."""
    tries = 0
    """How often its handler has raised."""
    crashes = 0
    """How often a node has died during a try of it."""
    silent_node: str | None = None
    """The node that did not answer a try. If it leaves the cluster, that try counts as a crash."""
    running_since: float | None = None
    """If its handler has outlasted a call to the target's node, the monotonic time of the first such call."""
    error: str | None = None
    """Why its last attempt failed."""

    last_loaded = 0
    """The number of the last message that was loaded from the store, and so may have crashed an earlier activation."""
    unbatched = 0
    """How many more messages are sent one at a time, so that the one which crashes a node is found."""
    paused_since: float | None = None
    """When backpressure first paused it, in monotonic time. Set when it resumes, until a message takes effect."""
    wakeup: asyncio.Future[None] | None = None
    """Ends the pause between two tries early."""

    def set_head(self, number: int, crashes: int) -> None:
        """Begin to track another message, which has been through so many crashes."""
        self.head = number
        self.tries = 0
        self.crashes = crashes
        self.error = None
        self.silent_node = None
        self.running_since = None
        if crashes:
            self.unbatched = BATCH_MAX

    def count_crash(self) -> None:
        """Record that the node which did not answer a try has died. Any message of that batch may be to blame."""
        self.silent_node = None
        self.crashes += 1
        self.unbatched = BATCH_MAX

    def next_attempt(self) -> Attempt:
        """Return what the target's node is to do with the head, given how often that has failed.

        The target gives a message up, and not the sender, because an earlier try may still be on its way or may have
        succeeded unseen. Only the target can tell. A durable one then stores that the message will never run, and the
        sender dead-letters it after that answer.
        """
        if self.crashes >= CRASHES_MAX:
            return Attempt.GIVE_UP  # Give it up without running it, because it seems to crash the process.
        if self.tries >= TRIES - 1:
            return Attempt.LAST  # Run it, and give it up if its handler raises.
        return Attempt.NORMAL  # Run it. If its handler raises, the sender tries again.

    def may_crash_node(self, unavailable_calls: int) -> bool:
        """Return whether the next try of the head is so suspect that it is worth a write to count it as a crash first.

        Args:
            unavailable_calls: The calls that have found the target unavailable since a message last took effect. After
                many, the next is unlikely to run any handler.
        """
        is_suspect = self.crashes > 0 or self.head <= self.last_loaded
        return is_suspect and unavailable_calls < UNAVAILABLE_CALLS_MAX * (1 + self.crashes)

    def next_batch(self) -> list[OutboxMessage]:
        """Return the oldest messages, as many as fit one call to the target's node, and at least one."""
        batch: list[OutboxMessage] = []
        size = 0
        for message in self.values():
            size += len(message.packed)
            if batch and (self.unbatched or len(batch) == BATCH_MAX or size > BATCH_BYTES):
                break
            batch.append(message)
        return batch

    def next_handlers(self) -> list[str]:
        """Return the names of the handlers that the next batch may be for, each once."""
        return list(dict.fromkeys(message.method for message in islice(self.values(), BATCH_MAX)))

    def why_stuck(self) -> str | None:
        """Return what holds up the channel, for operators, or None if nothing does."""
        if self.head not in self:
            return None
        # A slow handler is worth reporting only if other messages wait behind it.
        if self.running_since is not None and len(self) > 1:
            return f"its handler has been waiting or running for {monotonic() - self.running_since:.0f} s"
        return self.error
