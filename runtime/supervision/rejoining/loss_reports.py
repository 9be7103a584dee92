"""Logs the actors that a fence has ended for good, so that none disappears without a trace.

An actor that its node does not bring back may still be spawned again by its parent or by the application. So it is
logged only if it is still missing a while after the node has rejoined.
"""

import asyncio
from collections.abc import Callable
from functools import partial
from typing import TYPE_CHECKING

from ringcast.errors import CallError

from ....actors.ref import display
from ....actors.supervision import TEMPORARY
from ..notes_format import options_in
from .snapshot import for_each_row

if TYPE_CHECKING:
    from ...activation.host import Host
    from ...registry.rows import RegistryRow
    from ..supervision import Supervision

REPORT_AFTER = 10.0
"""Seconds after which an actor that is not brought back is looked up, and logged if nothing has spawned it again."""

REPORT_TRIES = 3
"""How often that is tried while the node is fenced again and again."""


class LossReports:
    """Writes one node's warnings about the actors that do not come back after a fence."""

    def __init__(self, host: Host, supervision: Supervision, request_slots: asyncio.Semaphore) -> None:
        """Create the reporter. Each of its lookups takes one of the `request_slots`."""
        self._host = host
        self._supervision = supervision
        self._request_slots = request_slots
        self.fence_count = 0
        """The number of this node's fences, which the caller keeps up to date."""

    def log_end(self, actor: str, why: str) -> None:
        """Warn that an actor which ran on this node has ended with its fence."""
        self._host.log.warning("an actor has ended for good, because its node had to rejoin", actor=actor, why=why)

    def _log_left_behind(self, actor: str, why: str) -> None:
        self._host.log.warning("an actor of a node that is out of reach does not start again", actor=actor, why=why)

    def report_own(self, rows: list[RegistryRow]) -> None:
        """In the background, log those of this node's former actors that stay missing."""
        self._host.background(self._report_missing(rows, self.log_end))

    def report_left_behind(self, rows: list[RegistryRow]) -> None:
        """In the background, log those actors of other, unreachable nodes that stay missing."""
        self._host.background(self._report_missing(rows, self._log_left_behind))

    async def _report_missing(self, rows: list[RegistryRow], log: Callable[[str, str], None]) -> None:
        await for_each_row(list(filter(_is_worth_reporting, rows)), partial(self._report_if_missing, log))

    async def _report_if_missing(self, log: Callable[[str, str], None], row: RegistryRow) -> None:
        """Wait, and then call `log` with an actor's name and a reason if it neither runs nor was stopped on purpose."""
        is_missing = False
        for _ in range(REPORT_TRIES):
            fences_before = self.fence_count
            await asyncio.sleep(REPORT_AFTER)
            is_missing = await self._is_missing(row)
            # Just after another fence, even a named actor that is about to return has no row.
            if fences_before == self.fence_count or (is_missing and not row.is_named):
                break
        if is_missing and not self._supervision.stop_exchange.is_row_stopped(row):
            log(display(*row.actor), _why_ended(row))

    async def _is_missing(self, row: RegistryRow) -> bool:
        """Return whether the registry says that it has no actor of this row's name."""
        try:
            async with self._request_slots, asyncio.timeout(REPORT_AFTER):
                host, _ = await self._supervision.registry.find(*row.actor)
        except CallError, TimeoutError:
            return False  # one that waits for a node has not ended
        return host is None


def _is_worth_reporting(row: RegistryRow) -> bool:
    """Return False for an actor whose end with a fence is no news."""
    if not row.is_named and row.parent is not None:
        return False  # an unnamed child ends with its parent's activation in any case
    # A supervisor declares its children again, except for a temporary one, which has had its run.
    return row.restart is TEMPORARY or not options_in(row.notes).is_declared


def _why_ended(row: RegistryRow) -> str:
    """Return why an actor was not brought back, for the log."""
    if row.restart is TEMPORARY:
        return "it is TEMPORARY"
    if row.is_local:
        return "it was spawned with on=Local()"
    return "nothing has spawned it again" if row.is_named else "it has no name"
