"""`Backlogs`: tells operators how much stored work of each class waits on a node, for how long, and why."""

from collections import Counter
from collections.abc import Iterator
from typing import TYPE_CHECKING, NamedTuple

from ringcast._timing.clock import monotonic

if TYPE_CHECKING:
    from ...activation.host import Host
    from ..backpressure.intake import Intakes
    from ..enqueue.feature import Enqueuing
    from ..outbox.relay import OutboxRelay
    from ..reminders.alarms import Alarms

REPORTED_AFTER = 5.0
"""Seconds for which some work must have waited to count as a backlog."""

LOG_INTERVAL = 60.0
"""The minimum number of seconds between two warnings about one class."""


class ClassBacklog(NamedTuple):
    """The stored work of one class that backpressure delays.

    Attributes:
        actor_class: The name under which the class is stored.
        size: The waiting turns, due actors and messages. Those from one sender to one target may count as one.
        seconds: For how long the oldest has waited.
        waits_for: The bottleneck, as words that follow "it waits for".
    """

    actor_class: str
    size: int
    seconds: float
    waits_for: str


class Backlogs:
    """The backlogs of one node."""

    def __init__(self, host: Host, intakes: Intakes, alarms: Alarms, relay: OutboxRelay, enqueuing: Enqueuing) -> None:
        self._host = host
        self._intakes = intakes
        self._alarms = alarms
        self._relay = relay
        self._enqueuing = enqueuing
        self._warned_at: dict[str, float] = {}
        """For each class with a backlog, the monotonic time of the last warning."""

    def current(self) -> list[ClassBacklog]:
        """Return the backlogs, largest first."""
        now = monotonic()
        sizes: Counter[str] = Counter()
        ages: dict[str, float] = {}
        for name, size, since in self._waiting_in_memory():
            sizes[name] += size
            ages[name] = max(ages.get(name, 0.0), now - since)
        for name, (size, since) in self._enqueuing.survey.by_class.items():
            if name in sizes:  # Otherwise they wait behind a stuck or busy target, which other findings report.
                sizes[name] += size
                ages[name] = max(ages[name], now - since)
        return [
            ClassBacklog(name, size, ages[name], self._bottleneck(name))
            for name, size in sizes.most_common()
            if ages[name] >= REPORTED_AFTER
        ]

    def log_changes(self) -> None:
        """Warn of each backlog once in `LOG_INTERVAL`, and log when it is gone."""
        now = monotonic()
        backlogs = {backlog.actor_class: backlog for backlog in self.current()}
        for name, backlog in backlogs.items():
            if name not in self._warned_at or now - self._warned_at[name] >= LOG_INTERVAL:
                self._warned_at[name] = now
                self._host.log.warning(
                    "stored work has a backlog, and is started only as fast as it finishes",
                    actor_class=name,
                    size=backlog.size,
                    oldest_seconds=round(backlog.seconds),
                    waits_for=backlog.waits_for,
                )
        cleared = [name for name in self._warned_at if name not in backlogs]
        for name in cleared:
            del self._warned_at[name]
            self._host.log.info("a backlog of stored work has cleared", actor_class=name)

    def _waiting_in_memory(self) -> Iterator[tuple[str, int, float]]:
        """Yield the class and the size of each queue, and the monotonic time at which its oldest entry came."""
        yield from self._alarms.describe_held()
        yield from self._relay.paused.describe()
        for name, intake in self._intakes.by_name.items():
            for queue in (intake.at_pool, intake.held_messages):
                if queue:
                    oldest_since = next(iter(queue.values()))
                    yield name, len(queue), oldest_since

    def _bottleneck(self, name: str) -> str:
        """Return `ClassBacklog.waits_for` for a class."""
        intake = self._intakes.by_name.get(name)
        if intake is None or not intake.load:  # None of the work is being started on this node.
            return "the nodes that host the class"
        if 2 * len(intake.at_pool) >= intake.load:  # At least half of it waits for a connection.
            return "the connection pool of context.transaction()"
        if self._host.turn_queue.is_busy:
            return "the event loop"
        return "the store to load its actors"
