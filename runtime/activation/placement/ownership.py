"""Decides, on the actors' loop, which activations may run on this node.

A keyed actor starts only while the node holds its lease and the actor's partition is open here
(`discovery.partitions.table`). A spawned actor needs only the lease. Until then the cell is *paused*: it queues
messages and runs none.

The membership thread closes partitions when it installs a view, and the loop learns of that later. `Share.enter`
prevents a race by counting the activation first and checking the partition second.

The count is decremented only when the activation has ended and the output of its turns is written. Links write at the
end of a loop iteration, or later if there is no lease. So this happens at least one iteration after the cell is
removed.

*Bulk counting*: hashing a key to find its partition costs as much as the rest of a small activation. The only host of a
class owns all its partitions, so it skips the hash: one count on every partition covers any number of activations. When
a view adds another host, the existing activations are counted individually, in slices, and only then is the bulk count
released.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping
from typing import TYPE_CHECKING, Final

from ringcast.clock import boot_time
from ringcast.errors import NOT_SENT, Unreachable

from ....actors.turn import BetweenSteps, running_turn
from ....discovery.lease_gate import Gate
from ....discovery.partitions.ring import key_hash, partition_of
from ....discovery.partitions.table import PARTITIONS, Share
from ...flow.slices import CHECK, TASK, UPDATE, Job
from .lease import LeaseWatch

if TYPE_CHECKING:
    from ..cell import Cell
    from ..host import Host
    from .hosted_classes import HostedClass, HostedClasses

NOT_ADMITTED: Final = -2
"""`Cell.partition` before an activation is admitted, and after it has ended."""
UNCOUNTED: Final = -1
"""`Cell.partition` of an activation that is counted in bulk, or whose class has no partitions."""
PINNED: Final = -3
"""`Cell.partition` of an activation that its pin protects instead of a count; see `lingering`."""

UNSENT_POLL_INTERVAL: Final = 0.02
"""Seconds between checks whether unsent replies have got a connection."""

_ALL: Final = (1 << PARTITIONS) - 1
_NUMBERS: Final = tuple(range(PARTITIONS))
"""Shared int objects for the partitions, which saves one allocation per activation."""


class PartitionOwnership:
    """Admits the activations of one node and counts them per partition."""

    def __init__(self, node_id: str, kinds: HostedClasses, gate: Gate, lease_watch: LeaseWatch) -> None:
        """Start with no partitions. The node sets `host`, `shares` and `emptied` before the first message."""
        self.host: Host
        self.shares: Mapping[str, Share] = {}
        """This node's partitions by group of classes. The membership thread owns the mapping."""
        self.emptied: Callable[[], None]
        """Tells the membership's thread that a partition which drains may be empty."""
        self._node_id = node_id
        self._kinds = kinds
        self._pinned = kinds.pins.holders
        self._after_output: list[Callable[[], None]] = []
        self._gate = gate
        self._lease_watch = lease_watch
        self._paused: dict[Cell, None] = {}
        self._left: dict[tuple[Share, int], int] = {}
        """The number of ended activations that are still counted, by partition."""
        self._is_refusing = False
        self._ended: list[Share] = []
        """The shares whose bulk count is released once all output is written."""
        self._recounts: dict[object, Share] = {}
        """The shares whose bulk count is held until their activations are counted individually."""
        self.links_with_unsent_replies = 0
        """The number of links on which replies wait for a connection."""

    # ---- activations -----------------------------------------------------------------------------

    def admits(self, cell: Cell) -> bool:
        """Return whether a cell may run turns now. If not, it is paused until it may."""
        if boot_time() >= self._gate.until:
            if not self._lease_watch.hold(self):
                self._refuse(cell)
                if cell.spawn_state is None and not cell.is_always_on:
                    return False
        elif cell.spawn_state is not None or cell.partition != NOT_ADMITTED or self.enter(cell):
            return True
        self._paused[cell] = None
        return False

    def enter(self, cell: Cell) -> bool:
        """Count a keyed actor's activation if its partition is open here; return whether it was."""
        kind = cell.kind
        if self._pinned and (kind.name, cell.key) in self._pinned:
            return False
        share = kind.share
        if kind.is_bulk_counted and share is not None:
            number = share.number
            if share.open == _ALL and share.number == number:
                cell.partition, cell.epoch = UNCOUNTED, number << 32
                return True
        owners = self._kinds.owners(kind)
        if kind.group is None and owners:
            cell.partition = UNCOUNTED
            return True
        if share is None and (share := self._share(kind)) is None:
            return False
        if not kind.is_bulk_counted and kind.is_alone and owners[0] == self._node_id and share.open == _ALL:
            kind.is_bulk_counted = True
            _count(share, 1)
            return self.enter(cell)  # check again, after counting
        partition = partition_of(key_hash(kind.name, cell.key))
        while True:
            number = share.number
            if not share.enter(partition):
                if share.draining >> partition & 1:
                    self.emptied()  # the membership thread may have seen the temporary count
                return False
            if share.number == number:
                break
            if share.leave(partition):
                self.emptied()
        # The epoch uses the admitting view: the actor may start under a later one, while the next owner waits for it.
        cell.partition, cell.epoch = _NUMBERS[partition], number << 32
        return True

    def leave(self, cell: Cell) -> None:
        """Release an ended activation's count, once its output is written."""
        partition, cell.partition = cell.partition, NOT_ADMITTED
        self._paused.pop(cell, None)
        if partition >= 0:
            share = cell.kind.share
            assert share is not None, "the activation was counted in this partition"
            self._release_soon()
            self._left[share, partition] = self._left.get((share, partition), 0) + 1

    def pin(self, cell: Cell, share: Share, partition: int) -> None:
        """Take an activation off its partition's count, because all members know its pin."""
        share.pinned |= 1 << partition
        if cell.partition >= 0:  # otherwise it is counted in bulk, and `_recount` has not come to it yet
            share.leave(partition)
        cell.partition = PINNED

    def after_output(self, callback: Callable[[], None]) -> None:
        """Call `callback` once the output of the activations that have ended is written. A fence drops it."""
        self._release_soon()
        self._after_output.append(callback)

    @property
    def _has_counts_to_release(self) -> bool:
        return bool(self._left or self._ended or self._after_output)

    def _release_soon(self) -> None:
        if not self._has_counts_to_release:
            self._lease_watch.loop.call_soon(self._release_counts)

    def _release_counts(self) -> None:
        if self._lease_watch.is_waiting and self._lease_watch.hold(self):
            return  # their output may still be buffered in a link
        if self.links_with_unsent_replies:
            self._lease_watch.loop.call_later(UNSENT_POLL_INTERVAL, self._release_counts)
            return
        left, self._left = self._left, {}
        ended, self._ended = self._ended, []
        is_waited_for = False
        for (share, partition), count in left.items():
            is_waited_for |= share.leave(partition, count)
        for share in ended:
            _count(share, -1)
            is_waited_for |= share.draining != 0
        if is_waited_for:
            self.emptied()
        callbacks, self._after_output = self._after_output, []
        for callback in callbacks:
            callback()

    def _share(self, kind: HostedClass) -> Share | None:
        kind.share = None if kind.group is None else self.shares.get(kind.group)
        return kind.share

    # ---- change ------------------------------------------------------------------------------------

    def stays(self, kind: HostedClass) -> bool:
        """Return whether all activations of a class stay here under the present view."""
        owners = self._kinds.owners(kind)
        return kind.is_alone and owners[0] == self._node_id

    def belongs_here(self, cell: Cell, owners: tuple[str, ...]) -> bool:
        """Return whether a keyed actor's partition is this node's, given the `HostedClasses.owners` of its class."""
        kind = cell.kind
        if kind.group is None or not owners:
            return bool(owners)
        partition = cell.partition if cell.partition >= 0 else partition_of(key_hash(kind.name, cell.key))
        return owners[partition] == self._node_id

    def view_changed(self) -> None:
        """Update the pins, and end bulk counting for the classes that this node no longer hosts alone."""
        self.host.lingering.view_changed()
        recounts: list[Job] = []
        for kind in list(self._kinds.by_name.values()):
            if kind.is_bulk_counted and not self.stays(kind):
                assert kind.share is not None, "a class that is counted in bulk has a share"
                kind.is_bulk_counted = False
                token = object()
                self._recounts[token] = kind.share
                recounts.append(self._recount(token, kind.share, kind.pages.walk()))
        self.host.run_in_slices(cost for recount in recounts for cost in recount)

    def _recount(self, token: object, share: Share, cells: Iterable[Cell]) -> Job:
        """Count activations individually. The bulk count stays until the output of ended ones is written."""
        for cell in cells:
            if cell.partition == UNCOUNTED:
                cell.partition = partition = _NUMBERS[partition_of(key_hash(cell.kind.name, cell.key))]
                share.running[partition] += 1
            yield CHECK
        if self._recounts.pop(token, None) is None:
            return  # a fence has released the bulk count
        self._release_soon()
        self._ended.append(share)
        yield TASK

    def fenced(self) -> None:
        """Release all remaining counts, after `fence_activations` has removed every activation."""
        self._after_output.clear()
        left, self._left = self._left, {}
        for (share, partition), count in left.items():
            share.leave(partition, count)
        ended, self._ended = self._ended, []
        recounts, self._recounts = self._recounts, {}
        for share in (*ended, *recounts.values()):
            _count(share, -1)
        for kind in self._kinds.by_name.values():
            if kind.is_bulk_counted:
                assert kind.share is not None, "a class that is counted in bulk has a share"
                kind.is_bulk_counted = False
                _count(kind.share, -1)
        self.emptied()  # the node may have rejoined already and be waiting for these counts

    # ---- paused cells ----------------------------------------------------------------------------

    def wake(self) -> None:
        """Retry the paused cells, after partitions have opened or the lease has returned."""
        paused, self._paused = self._paused, {}
        self.host.run_in_slices(self._resume(paused))

    def _resume(self, cells: Iterable[Cell]) -> Job:
        for cell in cells:
            is_woken = cell.actor is None and (cell.kind.is_durable or cell.is_always_on)  # without a message
            if cell.task is None and (cell.queue or cell.spawn_state is not None or is_woken) and cell.is_registered:
                cell.start()
            yield CHECK if cell.task is None else TASK

    @property
    def paused(self) -> Iterable[Cell]:
        """The cells that wait for their partition or for the lease."""
        return self._paused

    def resume(self) -> None:
        """Resume the paused cells, because the lease is back."""
        if self._has_counts_to_release:
            self._lease_watch.loop.call_soon(self._release_counts)  # once the links have written
        self.wake()

    def give_up(self) -> None:
        """Fail the messages in all mailboxes, because the lease is lost."""
        if self._has_counts_to_release:
            self._lease_watch.loop.call_soon(self._release_counts)
        if not self._is_refusing:
            self._is_refusing = True
            self.host.run_in_slices(self._refuse_all())

    def _refuse_all(self) -> Job:
        for cell in self.host.walk():
            if not self._lease_watch.is_lost:
                break
            if waiting := cell.waiting:
                self._refuse(cell)
            yield CHECK + 2 * UPDATE * waiting
        self._is_refusing = False

    def _refuse(self, cell: Cell) -> None:
        cell.refuse_waiting(lambda envelope: self._lease_watch.refusal(cell.name, envelope.message.name))

    def stats(self) -> dict[str, int | float]:
        """Return counts, by name."""
        shares = self.shares.values()
        return {
            "partitions_open": sum(share.open.bit_count() for share in shares),
            "partitions_opening": sum(share.opening.bit_count() for share in shares),
            "partitions_draining": sum(share.draining.bit_count() for share in shares),
            "effects_suppressed": self._gate.suppressed,
            "lease_left_s": round(min(self._lease_watch.lease_left, 1e6), 3),
        }


def _count(share: Share, by: int) -> None:
    running = share.running
    for partition in range(PARTITIONS):
        running[partition] += by


def check_not_fenced(cell: Cell) -> None:
    """Check that an activation may still cause effects.

    Raises:
        Unreachable: If it was fenced; certainty NOT_SENT.
        RuntimeError: If the running code is that of a resumable handler, outside its steps.
    """
    if type(turn := running_turn()) is BetweenSteps:
        remedy = 'make it a step, as in await step("name", ref.method, …) or await step("name", self._method)'
        raise turn.refusal("a call, a tell, a spawn or a timer", remedy)
    if cell.life.is_fenced:
        raise Unreachable(
            f"{cell.name} is over: node {cell.host.node_id} was declared lost, or has moved to another cluster of its "
            f"name, and ended its activations; another node may have taken the actor over, so this activation "
            f"can no longer ask, tell or spawn",
            certainty=NOT_SENT,
            actor=cell.name,
            node=cell.host.node_id,
        )
