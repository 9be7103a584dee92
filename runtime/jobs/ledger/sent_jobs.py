"""`SentJobs`: reads the jobs that applications have sent in their own transactions.

They are messages among all others; see `stores.enqueued_items`. The poller only tells the ledger that some are there.
One write deletes a page of them and adds their jobs.
"""

from typing import TYPE_CHECKING

from ...durable.enqueue.feature import enqueued_in
from ...durable.enqueue.messages import decode, is_job_message
from ...stores.enqueued_items import AFTER_ALL, HASH_DIGITS, WAITING, key_prefix
from ...stores.memory_enqueued import MemoryEnqueued
from .items import PAGE
from .records import NewJob

if TYPE_CHECKING:
    from ...durable.access.node_store import NodeStore
    from ..function import HostedFunction

PAGE_BYTES = 1 << 20
"""The bytes after which a page ends, so that large arguments delay no write for long."""

_TIME_AT = len(WAITING) + 2 * HASH_DIGITS
"""Where the time of sending begins in a message's key."""


class SentJobs:
    """One ledger's sweeps through its function's messages."""

    def __init__(self, store: NodeStore, function: str) -> None:
        """`function` is the stored name."""
        self._store = store
        self._messages = enqueued_in(store.unopened())
        self._prefix = key_prefix(function, "")[:-HASH_DIGITS]
        self._after: str | None = None
        """Where the present sweep goes on."""
        self._is_expected = False

    @property
    def is_due(self) -> bool:
        """Whether messages may be waiting."""
        return self._is_expected or self._after is not None

    @property
    def has_backlog(self) -> bool:
        """Whether more messages were waiting than the last write could take."""
        return self._after is not None

    def expect(self) -> None:
        """Have a sweep begin after the present one. Transactions commit out of order, so no position is final."""
        is_unused = isinstance(self._messages, MemoryEnqueued) and not self._messages.was_used
        self._is_expected = self._messages is not None and not is_unused

    def postpone(self) -> None:
        """Begin no further sweep before the poller's next hint, because a message must stay for now."""
        self._is_expected = False

    async def next_page(self, function: HostedFunction) -> dict[str, NewJob]:
        """Return the next jobs by the keys of their messages, the oldest first."""
        if self._messages is None or not self.is_due:
            return {}
        if self._after is None:
            self._is_expected = False
        page = await self._messages.page(self._after or self._prefix, self._prefix + AFTER_ALL, PAGE, PAGE_BYTES)
        is_last = len(page.values) == len(page.keys) < PAGE
        self._after = None if is_last else page.keys[len(page.values) - 1]

        jobs: dict[str, NewJob] = {}
        for key, value in sorted(zip(page.keys, page.values, strict=False), key=lambda item: item[0][_TIME_AT:]):
            message = decode(key, value, self._store.codec)
            if is_job_message(message) and message.target[0] == function.stored_name:  # The poller takes any other.
                jobs[key] = function.sent_job(message)
        self._is_expected |= bool(jobs)  # A burst may still be arriving.
        return jobs
