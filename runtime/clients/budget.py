"""The resources that all connections of one client name use on a node.

The totals are updated incrementally: summing a thousand connections for each call would cost more than the call.
"""

import asyncio
from collections import Counter
from collections.abc import AsyncGenerator, Callable, Hashable
from contextlib import asynccontextmanager

from ..config import NodeConfig
from ..flow.in_flight import InFlight, PeerAccount
from ..flow.time_quota import TimeQuota


class Budget:
    """Usage shared by all connections whose credentials have the same name."""

    def __init__(self, quota: TimeQuota) -> None:
        """Create an unused budget, with the credential's `quota` of the event loop's time."""
        self.links: set[object] = set()
        self.calls = 0
        self.tells = 0
        """The calls that end without any further frame from their client."""
        self._stalled: list[Callable[[], None]] = []
        """For each connection that waits for room, the function that continues it."""
        self._give_up_timer: asyncio.TimerHandle | None = None
        self._are_tells_stuck = False
        """Whether connections have waited for a whole ask timeout, and no tell has ended since they began to."""
        self.bytes = 0
        """The sum of the connections' accounts: arguments of pending calls, and announced large messages."""
        self.quota = quota
        self._lines: dict[Hashable, asyncio.Semaphore] = {}
        self._in_line = Counter[Hashable]()

    @asynccontextmanager
    async def turn(self, line: Hashable, places: int) -> AsyncGenerator[None]:
        """Hold one of the `places` of a line, which exists while somebody is in it."""
        if line not in self._lines:
            self._lines[line] = asyncio.Semaphore(places)
        self._in_line[line] += 1
        try:
            async with self._lines[line]:
                yield
        finally:
            self._in_line[line] -= 1
            if not self._in_line[line]:
                del self._lines[line], self._in_line[line]

    def must_wait(self, config: NodeConfig) -> bool:
        """Return whether there is no room for another call now, but tells are under way that will make room."""
        is_full = self.calls >= config.client_calls or 2 * self.bytes > 3 * config.client_in_flight_bytes
        return is_full and self.tells > 0 and not self._are_tells_stuck

    def stall(self, resume: Callable[[], None], config: NodeConfig) -> None:
        """Call `resume` once there is room, or no tell has ended for an ask timeout.

        A connection that waits is not read, so without that limit even its end would never be noticed.
        """
        self._stalled.append(resume)
        self._continue(config)

    def call_ended(self, config: NodeConfig, *, is_tell: bool) -> None:
        """Stop counting a call, and continue the connections that waited for that."""
        self.calls -= 1
        if is_tell:
            self.tells -= 1
            self._are_tells_stuck = False
            self._stop_timer()
        if self._stalled:
            self._continue(config)

    def _continue(self, config: NodeConfig) -> None:
        def give_up() -> None:
            self._are_tells_stuck = True
            self._continue(config)

        loop = asyncio.get_running_loop()
        if self.must_wait(config):
            self._give_up_timer = self._give_up_timer or loop.call_later(config.ask_timeout, give_up)
            return
        self._stop_timer()
        stalled = self._stalled
        self._stalled = []
        for resume in stalled:
            loop.call_soon(resume)

    def _stop_timer(self) -> None:
        if self._give_up_timer is not None:
            self._give_up_timer.cancel()
            self._give_up_timer = None

    @property
    def is_unused(self) -> bool:
        """Whether the budget equals a new one and can be discarded."""
        return not self.links and not self.calls and not self._lines


class ClientAccount(PeerAccount):
    """The account of one client connection. Every change also applies to the shared `Budget`."""

    is_of_client = True

    def __init__(self, budget: Budget, total: InFlight, limit: int, hold: Callable[[bool], None]) -> None:
        """Create an empty account within `budget`; see `PeerAccount`."""
        self._budget = budget
        super().__init__(total, limit, hold)

    def add(self, weight: int) -> None:
        """Count a call that has started."""
        self._budget.bytes += weight
        super().add(weight)

    def remove(self, weight: int) -> None:
        """Stop counting a call that has ended."""
        self._budget.bytes -= weight
        super().remove(weight)

    def announce(self, size: int) -> None:
        """Count a large message that has been announced."""
        self._budget.bytes += min(size, self.most)
        super().announce(size)

    def arrived(self, size: int) -> None:
        """Stop counting a large message that has fully arrived."""
        self._budget.bytes -= min(size, self.most)
        super().arrived(size)

    def reset(self) -> None:
        """Forget announced messages when the connection opens or closes. Pending calls still count."""
        self._budget.bytes -= self.coming
        super().reset()
