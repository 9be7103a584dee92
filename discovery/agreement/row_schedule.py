"""The kinds of request for the cluster's row, and when a node sends the next one. No I/O.

T stands for ``takeover_after``. A node has one request under way at a time, and sends one every T/5, or sooner if it is
urgent. A request is a read, or a compare-and-swap against the row last seen. A swap that fails returns the row, so it
is a read too.

The row's *nonce* is a random text that changes with each write by a member, so readers see that the members are alive.
The write by which a joining node adds itself to the row's *guests* keeps the nonce.
"""

import enum
import random
from dataclasses import dataclass, replace

from ..member import View
from ..messages.effects import AskStore
from ..pace import MembershipPace
from ..storage.cluster_row import ClusterRowContents
from .row_watch import RowWatch

REQUESTS = 5
"""Requests in each T."""

_URGENT_PAUSE = 0.05
"""Seconds between two requests when the second is urgent."""


class RowPurpose(enum.Enum):
    """The reason for a request. All but `READ` are swaps, and `row_writer.py` has their rules."""

    READ = enum.auto()
    BEAT = enum.auto()
    ANNOUNCE = enum.auto()
    ADD_GUEST = enum.auto()
    FOUND = enum.auto()
    DECIDE_VIEW = enum.auto()
    EMPTY = enum.auto()


@dataclass(frozen=True, slots=True)
class RowRequest:
    """A request to the store.

    Attributes:
        purpose: The rule that calls for it.
        new_row: The row to swap in; None for `READ`.
        next_view: For `DECIDE_VIEW`, the view that the swap decides if it succeeds.
    """

    purpose: RowPurpose
    new_row: ClusterRowContents | None
    next_view: View | None = None


READ = RowRequest(RowPurpose.READ, None)


class RowSchedule:
    """One node's request that is under way, and the timer for its next.

    Attributes:
        pending: The request that awaits its answer, if any.
        sent_at: When the last request was sent.
        due_at: When the next one is due.
    """

    def __init__(self, timeout: float, watch: RowWatch, pace: MembershipPace, rng: random.Random, now: float) -> None:
        """Make the first request due at `now`. `timeout` is T in seconds."""
        self.pending: RowRequest | None = None
        self.sent_at = now
        self.due_at = now
        self._timeout = timeout
        self._watch = watch
        self._pace = pace
        self._rng = rng
        self._nonce_prefix = f"{rng.getrandbits(64):016x}"

    def send(self, request: RowRequest, now: float) -> AskStore:
        """Give a request's row a new nonce, schedule the next request, and return the effect that sends this one."""
        # A guest is a node outside the generation. A new nonce would make dead members look alive.
        if request.new_row is not None and request.purpose is not RowPurpose.ADD_GUEST:
            nonce = f"{self._nonce_prefix}{self._rng.getrandbits(64):016x}"
            # `process` may still name the last writer. The code that does the I/O fills in this one.
            request = replace(request, new_row=replace(request.new_row, nonce=nonce, process=""))
        self.pending = request
        self.sent_at = now
        self.due_at = now + self._timeout / REQUESTS * self._rng.uniform(0.9, 1.0)
        return AskStore(request.new_row)

    def finish(self) -> RowRequest | None:
        """Return the request that was just answered or has failed, and allow the next to be sent."""
        request = self.pending
        self.pending = None
        return request

    def hurry(self, pause: float = _URGENT_PAUSE) -> None:
        """Make the next request due `pause` seconds after the last. A store that is failing is not pressed harder."""
        if not self._watch.trouble:
            shortest_pause = _URGENT_PAUSE * self._pace.factor  # longer on a node that is short of CPU time
            self.due_at = min(self.due_at, self.sent_at + max(pause, shortest_pause))

    def has_written(self, row: ClusterRowContents) -> bool:
        """Return whether this process wrote a row, under any of its incarnations. All its nonces begin alike."""
        return row.nonce.startswith(self._nonce_prefix)
