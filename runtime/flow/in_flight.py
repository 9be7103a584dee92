"""Backpressure by bytes: counts each peer's queued messages, and asks the peer to hold back above a limit.

A mailbox limits the number of messages for one actor, but not their size or the total for all actors. So each link has
an `PeerAccount` of its bytes in mailboxes and in announced large messages, and `InFlight` sums them for the node.
Replies, and messages whose turn starts immediately, are not counted.

Above a limit the peer is sent HOLD, and at three quarters of the limit it is released. Meanwhile its messages wait in
its routes, as if the mailboxes were full. Reading never pauses, because that would block replies too: two nodes whose
handlers await each other would deadlock until the calls time out. For the same reason, messages sent by a running turn
are not held back. A hold thus adds no deadlock to those that full mailboxes can already cause. A few messages per actor
also pass, up to a quarter of the limit in total, so that idle actors stay reachable (see `trickle`).

Clients' calls count towards the node's limit too, even while they only wait to be sent to another node. Two nodes that
are full of such calls for each other must not hold each other for ever. So while only clients keep a node above its
limit, a peer is released whenever its account is empty.

One message counts as at most three quarters of the limit, so a single large message never blocks others. A peer that
ignores HOLD is refused after a further twice the limit plus `EN_ROUTE`. One peer's messages therefore occupy less than
four times the limit plus `EN_ROUTE`, or five messages if each exceeds the limit.
"""

import asyncio
import math
import weakref
from collections.abc import Callable
from dataclasses import dataclass
from typing import Final

from ringcast._timing.clock import monotonic

from .wakeup import Signal

LIGHT: Final = 1024
"""Bytes charged for each message of a small batch: the overhead of its objects, whatever its content."""

SMALL_BATCH: Final = 4096
"""Maximum bytes in a small batch. None of its messages exceeds four times `LIGHT`."""

EN_ROUTE: Final = 16 << 20
"""Allowance for bytes already in the peer's and the kernel's buffers when HOLD is sent."""

_STEP: Final = 1 << 20
"""Bytes by which an account may grow before all accounts are added up again."""

_RECHECK_EVERY: Final = 0.05
"""Seconds between checks of the limits while any peer is held."""

GRANT_EVERY: Final = 128
"""Messages per credit grant: a quarter of the window, so that the sender never stalls."""


@dataclass(slots=True, eq=False)
class Weight:
    """The charge for a peer's message while it waits. All small messages of a peer share `PeerAccount.light`.

    Attributes:
        account: The peer's account.
        bytes: The amount.
        is_light: Whether the message stops counting when its turn starts (the usual case) rather than when it ends.
        repay: Returns the message's credit, if that is due when the message leaves the mailbox.
    """

    account: PeerAccount
    bytes: int
    is_light: bool
    repay: Callable[[], None] | None = None

    def leave(self) -> None:
        """Return any credit that is due now that the message has left the mailbox."""
        if self.repay is not None:
            repay = self.repay
            self.repay = None
            repay()


class PeerAccount:
    """The bytes that one peer's messages occupy on this node."""

    is_of_client = False
    """Whether the peer is a client, whose messages may wait here for room on another node."""

    def __init__(self, total: InFlight, limit: int, hold: Callable[[bool], None]) -> None:
        """Create an empty account.

        Args:
            total: The node's total, which this account joins.
            limit: Bytes above which the peer is held.
            hold: Called with True to hold the peer back, and with False to release it.
        """
        self.waiting = 0
        """Bytes of messages in mailboxes."""
        self.coming = 0
        """Bytes of announced large messages."""
        self.limit = limit
        self.is_held = False
        self.released_at = -math.inf
        """The monotonic time at which the peer's latest hold has ended."""
        self.is_refusing = False
        """Whether the peer's new messages are refused."""
        self.is_behind = False
        """Whether so many replies wait for the peer that its asks must not start; see `transport.unread_replies`."""
        self._caught_up: Signal | None = None
        self.next_look = 0
        """The value of `waiting` above which the limits are checked again."""
        self._at_hold = 0
        self._total = total
        self._hold = hold
        self.light = self.weigh(LIGHT)
        total.accounts[self] = None
        self.reset()

    def weigh(self, size: int) -> Weight:
        """Return the weight of a message of `size` bytes."""
        counted = min(size, self.most)
        return Weight(self, counted, counted == LIGHT)

    @property
    def most(self) -> int:
        """The maximum weight of one message."""
        return self.limit * 3 // 4

    @property
    def bytes(self) -> int:
        """The sum of queued and announced bytes."""
        return self.waiting + self.coming

    def add(self, weight: int) -> None:
        """Count a message that has been queued."""
        self.waiting += weight
        if self.waiting > self.next_look:
            self.look()

    def remove(self, weight: int) -> None:
        """Stop counting a message, and release the peer if possible."""
        self.waiting -= weight
        if self.is_held and self.bytes * 4 <= self.limit * 3:
            self._total.look()

    def announce(self, size: int) -> None:
        """Count a large message that has been announced."""
        self.coming += min(size, self.most)
        self.look()

    def arrived(self, size: int) -> None:
        """Stop counting a large message that has fully arrived."""
        self.coming -= min(size, self.most)

    def look(self) -> None:
        """Check the account's and the node's limits, and hold the peer if necessary."""
        room = self.limit - self.coming
        step = self._step_from(self.waiting)
        self.next_look = min(step, room) if self.waiting < room else step
        self._total.look()
        if not self.is_held and self.bytes > self.limit:
            self.hold()
        self.update_refusing()

    def update_refusing(self) -> None:
        """Decide whether to refuse the peer's new messages."""
        too_much = self.bytes > self._at_hold + 2 * self.limit + EN_ROUTE
        self.is_refusing = self.is_held and (too_much or self._total.is_flooded)

    def hold(self) -> None:
        """Ask the peer to hold back."""
        self.is_held = True
        self._at_hold = self.bytes
        self._total.watch()
        self._hold(True)

    def release(self) -> None:
        """Let the peer resume sending."""
        self.is_held = self.is_refusing = False
        self.next_look = self.waiting
        self.released_at = monotonic()
        self._hold(False)

    def set_behind(self, is_behind: bool) -> None:
        """Have the peer's asks wait, or let them start again."""
        self.is_behind = is_behind
        if not is_behind and self._caught_up is not None:
            self._caught_up()

    async def wait_while_behind(self, until: float) -> None:
        """Return when the peer has caught up, or at the monotonic time `until`. Waiters wake in their order."""
        if self._caught_up is None:
            self._caught_up = Signal()
        await self._caught_up.wait(until)

    def reset(self) -> None:
        """Clear the hold and announcements when a connection opens or closes. Queued messages still count."""
        self.set_behind(False)
        self.coming = 0
        self.is_held = self.is_refusing = False
        # Avoid summing all accounts for an idle peer's first message: there may be a thousand such peers.
        self.next_look = self.waiting or self._step_from(0)

    def _step_from(self, waiting: int) -> int:
        return waiting + min(_STEP, max(self.limit // 4, 1))


class InFlight:
    """The bytes that all peers' messages occupy on this node."""

    def __init__(self, limit: int) -> None:
        """Create a total without accounts.

        Args:
            limit: Bytes above which every peer with a non-empty account is held.
        """
        self.limit = limit
        self.accounts = weakref.WeakKeyDictionary[PeerAccount, None]()  # ordered, so that simulations replay
        self.held = 0
        """How many times a peer was asked to hold back."""
        self.is_flooded = False
        """Whether messages from all held peers are refused."""
        self._is_over = False
        self._timer: asyncio.TimerHandle | None = None

    @property
    def bytes(self) -> int:
        """The sum of all accounts."""
        return sum(account.bytes for account in self.accounts)

    def look(self) -> None:
        """Check the node's limit, and hold or release peers accordingly."""
        total = self.bytes
        if total > self.limit or (self._is_over and total * 4 > self.limit * 3):
            self._is_over = True
            self.is_flooded = total > 2 * self.limit + EN_ROUTE
            for account in list(self.accounts):
                if account.bytes and not account.is_held:
                    account.hold()
                account.update_refusing()
            self._release_drained_nodes()
            return
        self._is_over = self.is_flooded = False
        for account in list(self.accounts):
            if account.is_held and account.bytes * 4 <= account.limit * 3:
                account.release()

    def _release_drained_nodes(self) -> None:
        """Release the nodes whose accounts are empty, if only clients keep the total high."""
        of_nodes = [account for account in self.accounts if not account.is_of_client]
        if sum(account.bytes for account in of_nodes) * 4 > self.limit * 3:
            return
        for account in of_nodes:
            if account.is_held and not account.bytes:
                account.release()

    def watch(self) -> None:
        """Count a hold and start periodic checks, since other accounts draining can also end the hold."""
        self.held += 1
        if self._timer is None:
            self._timer = asyncio.get_running_loop().call_later(_RECHECK_EVERY, self._recheck)

    def _recheck(self) -> None:
        self._timer = None
        self.look()
        if any(account.is_held for account in self.accounts):
            self._timer = asyncio.get_running_loop().call_later(_RECHECK_EVERY, self._recheck)

    def stop(self) -> None:
        """Cancel the periodic check."""
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None
