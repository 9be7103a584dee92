"""`SilenceWatch`: cuts a turn's connection if the network has gone silent during the application's own statements.

A time limit cannot do that, because a statement may be slow. But the server ends a transaction that hears nothing from
its client. So once a turn has lasted that long, the watch asks on the store's connection whether the transaction still
exists. If it does not, and no word of that has come, then none will.

The transaction's id is not known: reading it would cost every turn a round trip, and poolers hide the process id.
The watch therefore keeps all transactions that could be this one, and waits until none of them is left.
"""

import asyncio
from contextvars import Context
from typing import TYPE_CHECKING

from ringcast._timing.clock import monotonic
from ringcast.errors import StoreError

if TYPE_CHECKING:
    from ...stores.transactions import TransactionStore
    from .drivers import TransactionDriver

_CLOCK_TOLERANCE = 1.0
"""Seconds by which the server may overstate the age of a transaction."""


class SilenceWatch:
    """Watches one turn's connection, from `start` until `stop`. Create it before the connection is taken.

    Attributes:
        has_cut: Whether it has cut the connection.
    """

    def __init__(self, store: TransactionStore, driver: TransactionDriver, idle_seconds: float) -> None:
        """Prepare a watch for a transaction that the server lets be idle for `idle_seconds`."""
        self._idle_seconds = idle_seconds
        self._store = store
        self._driver = driver
        self._created_at = monotonic()
        self._pending: asyncio.TimerHandle | asyncio.Task[None] | None = None
        self.has_cut = False

    def start(self, loop: asyncio.AbstractEventLoop, interval: float) -> None:
        """Look for the first time when the server may have ended the transaction, and from then on at an `interval`."""

        def begin_to_look() -> None:
            self._pending = loop.create_task(self._watch(interval))

        # In an empty context, the task does not count as one that the handler has started.
        self._pending = loop.call_later(self._idle_seconds, begin_to_look, context=Context())

    def stop(self) -> None:
        """End the watch. It cuts nothing afterwards."""
        if self._pending is not None:
            self._pending.cancel()
            self._pending = None

    async def _watch(self, interval: float) -> None:
        driver = self._driver
        candidates: set[str] | None = None
        while not driver.is_disconnected:
            begun = driver.transactions_begun
            found = await self._read_candidates()
            if self._pending is None:  # the store's driver has lost the cancellation
                return
            # If none was left at the last look, the server's farewell has had an interval to arrive.
            has_ended = candidates is not None and not candidates
            if begun != driver.transactions_begun or not driver.may_be_waiting:
                candidates = None
            elif has_ended:
                self.has_cut = True
                driver.disconnect()
                return
            elif found is not None:
                candidates = found if candidates is None else candidates & found
            await asyncio.sleep(interval)
            if begun != driver.transactions_begun:  # the handler has rolled back, and goes on in a new transaction
                candidates = None

    async def _read_candidates(self) -> set[str] | None:
        """Return the open transactions that are no older than the watch, or None if the store cannot tell."""
        try:
            ages = await self._store.open_transactions(self._idle_seconds)
        except StoreError:
            return None
        oldest = monotonic() - self._created_at + _CLOCK_TOLERANCE
        return {id for id, age in ages.items() if age is None or age <= oldest}
