"""Lets a keyed actor finish its long work on this node after a view has assigned it to another.

Long work is a running call whose handler has a ``timeout``. The actor's key is pinned (`discovery.partitions.pins`), so
all members go on sending its messages here, while the other keys of its partition move. The actor answers as usual
while streams or background calls of that kind run, and retires at the first moment without one. A running turn is
followed by no other. A feed, which may never end, is long work only at a leave; see `Host.serves_feeds`.

A leaving node waits no longer than `Host.drain` allows. If a member does not honour pins, or does not acknowledge them
in time, the work gets `Host.move_seconds` like any other.
"""

from __future__ import annotations

import asyncio
from collections import Counter
from collections.abc import Callable, Iterable
from functools import partial
from typing import TYPE_CHECKING, Final

from ringcast.clock import monotonic

from ....actors.messages import TIMEOUT_MAX
from ....discovery.partitions.pins import Key
from ....discovery.partitions.ring import key_hash, partition_of
from ....discovery.partitions.table import Share
from ....discovery.partitions.versions import HOSTING, is_agreed
from ...flow.slices import CHECK, TASK, UPDATE, Job
from ..messages.envelope import Envelope
from ..placement.ownership import NOT_ADMITTED
from ..turns.side_turns import SideTurns

if TYPE_CHECKING:
    from ..cell import Cell
    from ..host import Host

ANNOUNCE_TIMEOUT: Final = 20.0
"""Seconds that partitions may wait for a member to acknowledge pins. A failed member leaves the view sooner."""

RELEASE_TIMEOUT: Final = 0.5
"""Seconds that the messages of a released key wait for all members to learn of the release."""


class LingeringActors:
    """The actors that stay on one node although their partitions have moved."""

    def __init__(self, host: Host) -> None:
        """Start with none. `PinExchange` sets the callbacks."""
        self.is_limited: Callable[[], bool] = lambda: True
        """Returns whether the other members refuse this node's requests."""
        self.on_changed: Callable[[bool], None] = lambda has_moved: None
        """Called when there may be updates to send. The argument says whether owners have changed."""
        self._host = host
        self._pins = host.kinds.pins
        self._since: dict[Cell, float] = {}
        """The lingering actors, with the monotonic time at which each was pinned."""
        self._places: dict[Key, tuple[Share, int]] = {}
        """The partition of each key that is pinned here."""
        self._counts: dict[Share, Counter[int]] = {}
        """The number of those keys in each partition."""
        self._counted: dict[Cell, None] = {}
        """The lingering actors that still keep their partitions from draining."""
        self._is_agreed = False
        self._overdue: asyncio.TimerHandle | None = None
        self._is_overdue = False

    def __len__(self) -> int:
        """Return the number of lingering actors."""
        return len(self._since)

    @property
    def _may_stay(self) -> bool:
        return self._is_agreed and not self._is_overdue

    # ---- one actor -------------------------------------------------------------------------------

    def keeps(self, cell: Cell) -> bool:
        """Return whether a keyed actor whose partition has moved stays here. It begins to if it has long work."""
        kind, key = cell.kind, (cell.kind.name, cell.key)
        if self._pins.is_mine(key):
            return True
        if not (self._may_stay and _has_long_work(cell)) or kind.share is None or not kind.traits.may_linger:
            return False
        self._since[cell], self._counted[cell] = monotonic(), None
        self._places[key] = kind.share, (partition := partition_of(key_hash(*key)))
        self._counts.setdefault(kind.share, Counter())[partition] += 1
        self._pins.pin(key)
        self._check(cell)
        self._changed(has_moved=True)
        return True

    def _check(self, cell: Cell) -> None:
        """Retire a lingering actor, unless it has long work beside which it can answer."""
        if cell not in self._since:
            return
        if self._may_stay and cell.side and (turn := side_work(cell, self._since[cell])) is not None:
            cell.side.when_ended(turn, partial(self._check, cell))
        else:
            cell.retire("moved")
            self._host.loop.call_later(self._host.move_seconds, self._hurry, cell, _has_long_work(cell))

    def _hurry(self, cell: Cell, had_long_work: bool) -> None:
        """Cancel what a retiring actor still does `move_seconds` after its long work. `drain` has its own limit."""
        if cell in self._since and not self._host.is_leaving:
            if had_long_work and self._may_stay:
                self._host.loop.call_later(self._host.move_seconds, self._hurry, cell, _has_long_work(cell))
            else:
                self._host.cancel_overdue_turns(cell)

    def removed(self, cell: Cell) -> None:
        """Release the key of a lingering actor that has ended, once the output of its turns is written."""
        if self._since.pop(cell, None) is not None:
            self._counted.pop(cell, None)
            self._host.ownership.after_output(partial(self._release, (cell.kind.name, cell.key)))

    def _release(self, key: Key) -> None:
        share, partition = self._places.pop(key)
        self._counts[share][partition] -= 1
        if not self._counts[share][partition]:
            share.pinned &= ~(1 << partition)
            self._host.ownership.emptied()
        self._host.loop.call_later(RELEASE_TIMEOUT, self._let_go, key, partition)
        self.follow(self._pins.release(key))

    def _let_go(self, key: Key, partition: int) -> None:
        """Stop waiting for slow members to learn of a release, except for the owner: it would send messages back."""
        kinds, unaware = self._host.kinds, self._pins.unaware(key)
        if unaware and self._host.ended is None:
            owners = kinds.owners(kinds.named(key[0]))
            if owners and owners[partition] in unaware:
                self._host.loop.call_later(RELEASE_TIMEOUT, self._let_go, key, partition)
            else:
                self.follow(self._pins.let_go(key))

    # ---- all actors ------------------------------------------------------------------------------

    def view_changed(self) -> None:
        """Follow the view that `HostedClasses` has just installed, before any route does."""
        kinds, view = self._host.kinds, self._host.kinds.view
        assert view is not None, "a view was installed"
        members = (member.identity for member in view.members if HOSTING in member.features)
        changed = self._pins.install(kinds.members[self._host.node_id].identity, members)
        could_stay = self._may_stay
        self._is_agreed = is_agreed(view) and len(view.members) >= kinds.groups.quorum and not self.is_limited()
        if could_stay and not self._may_stay:
            self.check_all()
        if changed or self._places:
            self._host.loop.call_soon(self.follow, changed)

    def check_all(self) -> None:
        """Retire the lingering actors that may not stay any longer."""
        self._host.run_in_slices(self._check_all())

    def _check_all(self) -> Job:
        for cell in list(self._since):
            self._check(cell)
            yield TASK

    def follow(self, keys: list[Key]) -> None:
        """React to an event of `Pins`, which has changed the holders of these keys."""
        if self._host.ended is None:
            self._changed(has_moved=bool(keys))
            self._host.run_in_slices(self._place(keys))

    def _place(self, keys: Iterable[Key]) -> Job:
        """Start the cells that have waited for these keys, or send their messages on."""
        host = self._host
        for name, key in keys:
            cost = CHECK
            kind = host.kinds.by_name.get(name)
            cell = None if kind is None else kind.cells.get(key)
            if cell is not None and cell.partition == NOT_ADMITTED and not cell.life.is_ending:
                if host.kinds.owner_or_none(cell.kind, key) != host.node_id:
                    cost += UPDATE * cell.waiting
                    host.retire_now(cell, "moved")
                elif cell.task is None:
                    cell.start()
                cost += TASK
            yield cost

    def _changed(self, *, has_moved: bool) -> None:
        if self._pins.is_announced:
            self._announced()
        elif self._overdue is None:
            self._overdue = self._host.loop.call_later(ANNOUNCE_TIMEOUT, self._give_up)
        self.on_changed(has_moved)

    def _announced(self) -> None:
        """Let the partitions of the lingering actors drain, because all members know the pins."""
        if self._overdue is not None:
            self._overdue.cancel()
        self._overdue, self._is_overdue = None, False
        view, ownership = self._host.kinds.view, self._host.ownership
        if view is None or not self._is_agreed or not self._places:
            return
        counted, self._counted = self._counted, {}
        if counted or any(share.pins_known_in != view.number for share in self._counts):
            for cell in counted:
                ownership.pin(cell, *self._places[cell.kind.name, cell.key])
            for share in self._counts:
                share.pins_known_in = view.number
            ownership.emptied()

    def _give_up(self) -> None:
        self._is_overdue = True
        what = "long work is cut short for a move, because other actors wait for a node that does not answer"
        self._host.log.warning(what, nodes=[node for node, _ in self._pins.behind()], after=ANNOUNCE_TIMEOUT)
        self.check_all()

    def fenced(self) -> None:
        """Forget all pins, after `fence_activations` has removed every activation."""
        for share in self._counts:
            share.pinned = 0
        self._is_agreed = False
        self._pins.fence()
        for table in (self._since, self._places, self._counts, self._counted):
            table.clear()
        self._changed(has_moved=True)


def side_work(cell: Cell, before: float = 0.0) -> int | None:
    """Return the turn number of some long work beside which an actor can answer calls.

    A `read_only` call counts only if it began by the monotonic time `before`: on a busy actor there is always one.
    """
    for turn, (envelope, _, since, blocks) in (cell.side or SideTurns()).items():
        if _is_long(cell, envelope) and (not blocks or since <= before):
            return turn
    return None


def _has_long_work(cell: Cell) -> bool:
    if cell.current is not None and _is_long(cell, cell.current):
        return True
    return any(_is_long(cell, envelope) for envelope, *_ in cell.side_turns)


def _is_long(cell: Cell, envelope: Envelope) -> bool:
    """Return whether a call has a timeout. A stream that may be quiet for ever is a feed, which has no end."""
    message = envelope.message
    timeout = message.options.timeout
    if timeout is not None and message.streams and timeout >= TIMEOUT_MAX:
        return cell.host.serves_feeds and not cell.is_always_on
    return timeout is not None
