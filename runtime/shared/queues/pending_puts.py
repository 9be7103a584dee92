"""The puts that one node has yet to get stored by one owner, and the choice of those that go into the next request.

The owner adds puts in the order of their numbers, and stops at the first that finds the queue full. So a put gets its
number when it is sent, keeps it until an answer has come, and loses it if that answer is a refusal.

Each producer has its own ``max_waiting``, so a queue can be full for one put and have room for another. Puts are
therefore kept apart by that *limit*, and those that may have room overtake the others.
"""

import asyncio
import heapq
import itertools
from collections.abc import Iterator
from dataclasses import dataclass
from typing import Any

from ringcast._timing.cancellation import complete_future

from .ledger import BATCH_BYTES, BATCH_SIZE


@dataclass(slots=True, eq=False)
class PendingPut:
    """A put whose caller waits for it to be stored.

    Attributes:
        entry: The encoded value, followed by its options.
        limit: The number of waiting items at which the queue is full for this put. It may be infinite.
        arrival_order: Increases with each put on this node.
        stored: The future on which the caller waits.
        started_at: The monotonic time at which the caller began to wait.
        is_patient: Whether the caller waits for as long as the member that lends the store is away.
        unanswered_sends: The number of unanswered requests that may have stored it. At 0, it is certainly not stored.
    """

    entry: list[Any]
    limit: float
    arrival_order: int
    stored: asyncio.Future[None]
    started_at: float
    is_patient: bool = False
    unanswered_sends: int = 0

    @property
    def value_bytes(self) -> int:
        """The size of the encoded value, which counts towards the size of a request."""
        return len(self.entry[0])


class PendingPuts:
    """The puts of one session that are not known to be stored, whether or not they have been sent."""

    def __init__(self) -> None:
        self._by_limit: dict[float, dict[PendingPut, None]] = {}
        """For each limit, an ordered set of its puts. No set is empty."""
        self._in_flight: dict[int, PendingPut] = {}
        """The puts that were sent and have no answer yet, by their numbers."""
        self._refused_limit = 0.0
        """The limit of the put that was last refused, or 0. The queue is probably full for all limits up to it."""
        self._batch_size_when_full = BATCH_SIZE
        """The number of puts at which a request takes no more of those that will probably be refused."""

    def __bool__(self) -> bool:
        """Return whether any put is pending."""
        return bool(self._by_limit)

    def __contains__(self, put: PendingPut) -> bool:
        """Return whether a put is still pending: it has not been stored, failed or been cancelled."""
        return put in self._by_limit.get(put.limit, ())

    def __iter__(self) -> Iterator[PendingPut]:
        """Iterate in the order of sending, in which a put that finds the queue full blocks none that has room.

        Puts with a higher ``max_waiting`` than the last refused one come first, in the order of arrival. The others
        follow, beginning with the highest limit, which will be the first to have room.
        """
        limits = sorted(self._by_limit, reverse=True)
        may_have_room = [self._by_limit[limit] for limit in limits if limit > self._refused_limit]
        yield from heapq.merge(*may_have_room, key=lambda put: put.arrival_order)
        for limit in limits:
            if limit <= self._refused_limit:
                yield from self._by_limit[limit]

    def add(self, put: PendingPut) -> None:
        """Queue a put for sending, behind those with the same ``max_waiting``."""
        self._by_limit.setdefault(put.limit, {})[put] = None

    def remove(self, put: PendingPut) -> None:
        """Forget a put that was stored, has failed or was cancelled, so that it is not sent again."""
        same_limit = self._by_limit[put.limit]
        del same_limit[put]
        if not same_limit:
            del self._by_limit[put.limit]

    def next_batch(self, numbers: Iterator[int], *, may_send_new: bool) -> dict[int, PendingPut]:
        """Return the puts for the next request, by their numbers.

        Unanswered puts are repeated under the same numbers, by which the owner recognizes duplicates. New ones are sent
        only if none is unanswered and `may_send_new` is true, and are numbered from `numbers`.
        """
        self._in_flight = {number: put for number, put in self._in_flight.items() if put in self}
        if self._in_flight or not may_send_new:
            return self._in_flight
        batch_bytes = 0
        for put in itertools.islice(self, BATCH_SIZE):
            if batch_bytes >= BATCH_BYTES:
                break
            is_probably_full = put.limit <= self._refused_limit
            if is_probably_full and len(self._in_flight) >= self._batch_size_when_full:
                break  # Otherwise a full queue would be sent the whole backlog for each place that becomes free.
            self._in_flight[next(numbers)] = put
            batch_bytes += put.value_bytes
        return self._in_flight

    def record_answer(self, last_stored: int) -> bool:
        """Complete the sent puts up to the number `last_stored`. The others found the queue full, and stay pending.

        Returns:
            Whether a pending put may have room, so that another request should follow at once.
        """
        sent = self._in_flight
        self._in_flight = {}
        refused: list[PendingPut] = []
        for number, put in sent.items():
            put.unanswered_sends = 0
            if number > last_stored:
                refused.append(put)
            elif put in self:  # Otherwise its caller has stopped waiting.
                self.remove(put)
                complete_future(put.stored, None, None)

        if refused:
            # Send only one more next time than there was room for this time.
            accepted = len(sent) - len(refused)
            self._batch_size_when_full = accepted + 1
            self._refused_limit = refused[0].limit
            return any(limit > self._refused_limit for limit in self._by_limit)

        # The batches grow again. Once they have their usual size, the queue no longer counts as full.
        self._batch_size_when_full = min(self._batch_size_when_full * 2, BATCH_SIZE)
        if self._batch_size_when_full == BATCH_SIZE:
            self._refused_limit = 0.0
        return bool(self)
