"""Sends an overdue lease renewal over a new connection as soon as the network is back.

TCP doubles its pause after each retransmission. After a dropout of 2 s, an open connection therefore stays silent for
more than another second, which is enough to lose the lease. A new connection has no such pause.

While renewals are overdue, this node *probes* each voter: it opens bare TCP connections in quick succession, until one
is accepted. If that is the very first, the path works and the voter is merely slow. Its link is then kept, because a
TLS handshake would only add to its load. Accepting probes does too, so it gets no more of them until this node's
renewals have been on time for a whole lease.

Rejected: ``TCP_RTO_MAX_MS``, which needs Linux 6.15. A longer grace period, because programs switch devices off at
`LeaseLost`.
"""

import asyncio
from collections.abc import Callable, Coroutine
from dataclasses import dataclass, field
from typing import Any

from ..profile import Profile
from .sockets import connected

_PROBES_PER_RENEWAL = 5
"""Probes in one renewal interval.

After a dropout as long as a lease, this node may have only `Profile.settle` left before the voters remove it.
"""


@dataclass(eq=False)
class DropoutRecovery:
    """The probes of one node."""

    _profile: Profile
    _spawn: Callable[[Coroutine[Any, Any, None]], asyncio.Task[None]]
    """Starts tasks and owns them."""
    _is_overdue: Callable[[], bool]
    """Returns whether this node's renewals are overdue."""
    _resend: Callable[[str, bytes], None]
    """Sends a frame to an address over a new connection."""
    _renewals: dict[str, bytes] = field(default_factory=dict[str, bytes])
    """The latest renewal for each address that is being probed."""
    _slow_voters: set[str] = field(default_factory=set[str])
    """The addresses whose path has worked although the renewals were overdue."""
    _last_overdue_at: float = float("-inf")

    def on_renewal_sent(self, address: str, frame: bytes) -> None:
        """Begin to probe a voter if the renewals before this one are overdue, unless it is known to be slow."""
        if not self._is_overdue():
            return
        now = asyncio.get_running_loop().time()
        if now > self._last_overdue_at + self._profile.lease:
            self._slow_voters.clear()
        self._last_overdue_at = now
        if address in self._slow_voters:
            return
        if address not in self._renewals:
            self._spawn(self._recover(address))
        self._renewals[address] = frame

    async def _recover(self, address: str) -> None:
        """Send a voter the latest renewal again, if the path to it was down and comes back."""
        try:
            if await self._wait_for_path(address):
                self._resend(address, self._renewals[address])
        finally:
            del self._renewals[address]

    async def _wait_for_path(self, address: str) -> bool:
        """Probe while the renewals are overdue. Return whether the path was down, and has come back."""
        has_returned: asyncio.Future[bool] = asyncio.get_running_loop().create_future()

        async def probe(*, is_first: bool) -> None:
            try:
                async with asyncio.timeout(self._profile.renewal):
                    (await connected(address)).close()
            except ConnectionRefusedError:
                was_down = False  # the path works, and the voter's process has ended
            except OSError:
                return
            else:
                was_down = not is_first
                if is_first:
                    self._slow_voters.add(address)
            if not has_returned.done():
                has_returned.set_result(was_down)

        # The probes overlap, because a round trip may take longer than the pause between two of them.
        pause = self._profile.renewal / _PROBES_PER_RENEWAL
        probes: list[asyncio.Task[None]] = []
        try:
            while not has_returned.done():
                # Another voter may just have renewed the lease. This one gets one more probe, since it would
                # otherwise not hear from this node, and might propose to remove it.
                is_last = not self._is_overdue()
                probes.append(self._spawn(probe(is_first=not probes)))
                await asyncio.wait([has_returned], timeout=pause)
                if is_last:
                    break
        finally:
            for task in probes:
                task.cancel()
        return has_returned.done() and has_returned.result()
