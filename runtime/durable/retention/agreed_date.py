"""`AgreedDate`: the wall-clock time by which states expire. One wrong clock must not delete anything.

A node compares its clock with those of its *witnesses*: a few other members, and the store's server if that has a
clock. `rules.agreed` then follows the majority. The witnesses' times are kept as offsets from the boot time, so they
stay valid if this machine's wall clock jumps. They are requested only when a save or a deletion needs them.
"""

import asyncio
import math
import time
from collections.abc import Awaitable, Callable
from functools import partial
from typing import TYPE_CHECKING

from ringcast._timing.clock import boot_time, monotonic, unix_time
from ringcast.errors import NodeStopped, RingcastError, StoreError, Unreachable

from ...activation.wall_clock import JUMP_MIN
from ...transport import rpc
from .rules import agreed

if TYPE_CHECKING:
    from ...activation.host import Host
    from ..access.node_store import NodeStore

PEERS_MAX = 4
"""The most members that serve as witnesses."""

TIMEOUT = 1.0
"""Seconds for a witness to answer. This bounds the error of its offset, which must stay below `JUMP_MIN`."""

MAX_AGE_FOR_DELETION = 5.0
"""The age in seconds from which the offsets are requested again before a state is deleted."""

MAX_AGE_FOR_SAVE = 60.0
"""The age in seconds from which a save has them requested again. The save does not wait for that."""

_STORE = ""
"""The store's name among the witnesses. The others are named by their node ids."""

_ReadClock = Callable[[], Awaitable[float]]


class AgreedDate:
    """One node's readings of the wall clocks of its witnesses."""

    def __init__(self, host: Host, store: NodeStore) -> None:
        self._host = host
        self._store = store
        self._offsets: dict[str, float | None] = {}
        """Each witness's wall-clock time minus the boot time; None for a member that has not answered yet."""
        self._refreshed_at = -math.inf
        self._refresh_task: asyncio.Task[None] | None = None
        self._has_refreshed = False
        self._is_disputed = False

    def view_changed(self) -> None:
        """Treat the offsets as outdated, because the witnesses may have changed."""
        self._refreshed_at = -math.inf

    def earliest(self) -> float:
        """Return a lower bound of the current Unix time. A state may be deleted if it has expired by then."""
        least_lead, _ = self._leads()
        return min(self._host.wall_clock.earliest(), time.time() + least_lead)

    def latest(self) -> float:
        """Return an upper bound of the current Unix time. A span is counted from it, so that it never ends early."""
        if monotonic() > self._refreshed_at + MAX_AGE_FOR_SAVE:
            self._start_refresh()
        _, greatest_lead = self._leads()
        return max(self._host.wall_clock.latest(), time.time() + greatest_lead)

    async def wait_until_known(self) -> None:
        """Wait until the witnesses have been asked at least once."""
        if not self._has_refreshed:
            await self._wait_for_refresh()

    async def has_passed(self, due: float) -> bool:
        """Return whether a Unix time has certainly passed. If this node's clock says so, the witnesses must agree."""
        if due <= self._host.wall_clock.earliest() and monotonic() > self._refreshed_at + MAX_AGE_FOR_DELETION:
            await self._wait_for_refresh()
        return due <= self.earliest()

    def _leads(self) -> tuple[float, float]:
        """Return by how many seconds the true time is at least and at most ahead of this node's."""
        own_offset = unix_time() - boot_time()
        leads = [None if offset is None else offset - own_offset for offset in self._offsets.values()]
        return agreed(leads, JUMP_MIN)

    async def _wait_for_refresh(self) -> None:
        await asyncio.wait([self._start_refresh()])  # The task is shared, so a cancelled caller must not cancel it.

    def _start_refresh(self) -> asyncio.Task[None]:
        if self._refresh_task is None or self._refresh_task.done():
            self._refresh_task = self._host.background(self._refresh())
        return self._refresh_task

    async def _refresh(self) -> None:
        """Ask all witnesses concurrently, and then replace the offsets."""
        offsets: dict[str, float | None] = {}

        async def ask(name: str, read_clock: _ReadClock) -> None:
            try:
                async with asyncio.timeout(TIMEOUT):
                    offsets[name] = await read_clock() - boot_time()
            except TimeoutError, Unreachable, NodeStopped, StoreError:
                # Its last answer still counts. A server that never answered may forbid the request, and has no vote.
                if name != _STORE or name in self._offsets:
                    offsets[name] = self._offsets.get(name)
            except RingcastError:
                pass  # The member or this node is limited, and so it cannot be asked. It has no vote.

        await asyncio.gather(*(ask(name, read_clock) for name, read_clock in self._witnesses().items()))
        self._offsets = offsets
        self._refreshed_at = monotonic()
        self._has_refreshed = True
        self._warn_if_disputed()

    def _witnesses(self) -> dict[str, _ReadClock]:
        peers = [id for id in self._host.members if id != self._host.node_id][:PEERS_MAX]
        witnesses: dict[str, _ReadClock] = {id: partial(self._store.call, id, rpc.WALL_TIME()) for id in peers}
        read_server_clock = getattr(self._store.index_store(), "date", None)
        if read_server_clock is not None:
            witnesses[_STORE] = read_server_clock
        return witnesses

    def _warn_if_disputed(self) -> None:
        """Log a warning when the witnesses begin to disagree with this node's clock."""
        known_leads = [lead for lead in self._leads() if lead > -math.inf]
        lead = max(known_leads, key=abs)
        was_disputed = self._is_disputed
        self._is_disputed = lead != 0
        if self._is_disputed and not was_disputed:
            self._host.log.warning(
                "the date of this machine differs from that of other members or of the store",
                ahead_by_seconds=round(-lead),
                effect="states expire by the more cautious date",
            )
