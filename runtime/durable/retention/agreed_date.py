"""The wall-clock time by which states expire, for which one machine's word is not enough; see `rules.agreed`.

The witnesses are a few other members, and the store's server if it has a clock. Their times are kept as offsets from a
clock that is never set, so a jump of this machine's clock does not move them. They are asked only when that matters.
"""

from __future__ import annotations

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

PEERS = 4
"""The most members that are asked."""

TIMEOUT = 1.0
"""Seconds for a witness to answer. This bounds the error of its wall clock, which must stay below `JUMP_MIN`."""

FRESH, STALE = 5.0, 60.0
"""Seconds for which the answers serve for a deletion, and for a save."""

_STORE = ""


class AgreedDate:
    """One node's knowledge of the wall clocks of others."""

    def __init__(self, host: Host, store: NodeStore) -> None:
        self._host = host
        self._store = store
        self._offsets: dict[str, float | None] = {}
        """Each witness's wall-clock time minus the boot time; None for a member that has not answered yet."""
        self._asked_at = -math.inf
        self._asking: asyncio.Task[None] | None = None
        self._has_asked = self._is_disputed = False

    def view_changed(self) -> None:
        """Have the new members asked."""
        self._asked_at = -math.inf

    def earliest(self) -> float:
        """Return the Unix time that has surely come, as far as the witnesses were asked."""
        return min(self._host.wall_clock.earliest(), time.time() + self._leads()[0])

    def latest(self) -> float:
        """Return the Unix time from which a span is to count."""
        if monotonic() > self._asked_at + STALE:
            self._ask()
        return max(self._host.wall_clock.latest(), time.time() + self._leads()[1])

    async def known(self) -> None:
        """Wait until the witnesses were asked once."""
        if not self._has_asked:
            await asyncio.wait([self._ask()])

    async def has_passed(self, due: float) -> bool:
        """Return whether a Unix time has surely come. If this node thinks so, it asks the witnesses."""
        if due <= self._host.wall_clock.earliest() and monotonic() > self._asked_at + FRESH:
            await asyncio.wait([self._ask()])
        return due <= self.earliest()

    def _leads(self) -> tuple[float, float]:
        own = unix_time() - boot_time()
        return agreed([None if one is None else one - own for one in self._offsets.values()], JUMP_MIN)

    def _ask(self) -> asyncio.Task[None]:
        if self._asking is None or self._asking.done():
            self._asking = self._host.background(self._ask_all())
        return self._asking

    async def _ask_all(self) -> None:
        host = self._host
        peers = [id for id in host.members if id != host.node_id][:PEERS]
        witnesses: dict[str, Callable[[], Awaitable[float]]] = {
            id: partial(self._store.call, id, rpc.WALL_TIME()) for id in peers
        }
        if (read_clock := getattr(self._store.index_store(), "date", None)) is not None:
            witnesses[_STORE] = read_clock
        answers = await asyncio.gather(*(self._offset_of(name, ask) for name, ask in witnesses.items()))
        self._offsets = {name: offset for answer in answers for name, offset in answer.items()}
        self._asked_at = monotonic()
        self._has_asked = True
        was_disputed = self._is_disputed
        lead = max((one for one in self._leads() if one > -math.inf), key=abs)
        self._is_disputed = bool(lead)
        if lead and not was_disputed:
            what = "the date of this machine differs from that of other members or of the store"
            host.log.warning(what, ahead_by_seconds=round(-lead), effect="states expire by the more cautious date")

    async def _offset_of(self, name: str, ask: Callable[[], Awaitable[float]]) -> dict[str, float | None]:
        try:
            async with asyncio.timeout(TIMEOUT):
                return {name: await ask() - boot_time()}
        except (TimeoutError, Unreachable, NodeStopped, StoreError):
            is_witness = name != _STORE or name in self._offsets  # a server may refuse to tell its time
            return {name: self._offsets.get(name)} if is_witness else {}
        except RingcastError:  # it runs an earlier release, or this node is limited
            return {}
