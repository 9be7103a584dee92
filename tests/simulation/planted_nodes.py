"""Deliberate bugs in real nodes that the checkers must find. Each removes one rule during a test.

They affect the I/O layer, the actors' loop and the state that both share; `planted` covers the state machines. Bugs
that random scenarios rarely find have a script in `node_schedules`.
"""

from __future__ import annotations

import math
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from dataclasses import replace
from typing import Any

import pytest

from ringcast.discovery.driver import Driver
from ringcast.discovery.lease_gate import NEVER, Gate
from ringcast.discovery.membership import Membership
from ringcast.discovery.messages.effects import Record
from ringcast.discovery.partitions.handoff import Handoff
from ringcast.discovery.partitions.ring import key_hash, partition_of
from ringcast.discovery.storage.archive import Archive
from ringcast.runtime.activation import cell as cells
from ringcast.runtime.activation import draining
from ringcast.runtime.activation.cell import Cell
from ringcast.runtime.activation.placement import ownership
from ringcast.runtime.activation.placement.ownership import PartitionOwnership
from ringcast.runtime.links.link import PeerLink
from ringcast.runtime.registry.messages import Digests, InSync
from ringcast.runtime.registry.replication.effects import ReplicaEffect, SendToMember
from ringcast.runtime.registry.replication.following import ReplicaFollower
from ringcast.runtime.registry.replication.local_replicas import Replica
from ringcast.runtime.routing import local_replies
from ringcast.runtime.routing.incoming import IncomingMessages
from ringcast.runtime.simulation.disk import VirtualFolder

Patch = pytest.MonkeyPatch


def no_lease_check(patch: Patch) -> None:
    """Turns begin without a lease, although their effects are still held back."""
    for module in (cells, draining, ownership, local_replies):
        patch.setattr(module, "boot_time", lambda: math.nan)  # which is past no deadline


def gate_before_batching(patch: Patch) -> None:
    """The gate is checked when a turn ends, but not when its effects are written."""
    reply: Any = PeerLink.reply

    def reply_if_open(self: PeerLink, number: int, value: Any) -> None:
        if self.gate.is_open:
            reply(self, number, value)
        else:
            self.fail(number, self.lease_watch.suppressed())

    def flush(self: PeerLink) -> None:
        out, self._batch = self._batch, []
        controls, self._control_frames = self._control_frames, 0
        if out and self.connection is not None:
            self.connection.write(out, len(out) > controls)

    patch.setattr(PeerLink, "reply", reply_if_open)
    patch.setattr(PeerLink, "flush", flush)


def no_drain_barrier(patch: Patch) -> None:
    """Partitions open without waiting for their former owners."""

    def waiting(self: Handoff) -> int:
        return 0

    patch.setattr(Handoff, "_waiting", waiting)


def unlocked_partition(patch: Patch) -> None:
    """Checking that a partition is open and counting the activation are not atomic."""

    def look_and_count(self: PartitionOwnership, cell: Cell) -> bool:
        actor_class = cell.actor_class
        self._classes.owners(actor_class)
        share = actor_class.share or self._share(actor_class)
        partition = partition_of(key_hash(actor_class.name, cell.key))
        if share is None or not share.open >> partition & 1:
            return False
        number = share.number
        share.running[partition] += 1
        cell.partition, cell.epoch = partition, number << 32
        return True

    patch.setattr(PartitionOwnership, "enter", look_and_count)


def stale_forward(patch: Patch) -> None:
    """A message is forwarded under a view that is older than its sender's."""
    place: Any = IncomingMessages._place

    def place_at_once(
        self: IncomingMessages, link: Any, kind: Any, key: Any, envelope: Any, version: int, hops: int, once: Any
    ) -> None:
        place(self, link, kind, key, envelope, 0, hops, once)

    patch.setattr(IncomingMessages, "_place", place_at_once)


def forgotten_fsync(patch: Patch) -> None:
    """The voter's record is written, and not synced."""

    def forget(self: VirtualFolder, path: str = "") -> None:
        return

    patch.setattr(VirtualFolder, "sync", forget)
    patch.setattr(VirtualFolder, "sync_folder", forget)


def incarnation_reset(patch: Patch) -> None:
    """A restarted node keeps its old incarnation."""

    def begin(self: Archive, now_ms: int) -> Record:
        record: Record = replace(started(self, now_ms), incarnation=1_800_000_000_000)
        self.save(record)
        return record

    started: Any = Archive.begin
    patch.setattr(Archive, "begin", begin)


def listener_closed_before_the_turns_ended(patch: Patch) -> None:
    """A membership that ends closes its listener and its connections, and leaves the lease to run out."""
    close: Any = Driver.close
    fail: Any = Membership._fail

    async def close_first(self: Driver) -> None:
        self._gate = Gate()
        await close(self)

    def fail_first(self: Membership, error: BaseException) -> None:
        gate, self._gate = self._gate, Gate()
        try:
            fail(self, error)
        finally:
            self._gate = gate

    patch.setattr(Driver, "close", close_first)
    patch.setattr(Membership, "_fail", fail_first)


def no_fence_acknowledgement(patch: Patch) -> None:
    """A new incarnation's lease opens the gate before the loop has ended the previous incarnation's turns."""

    def shut(self: Gate) -> None:
        with self._lock:
            self.until = self._granted = NEVER

    def passed(self: Gate) -> None:
        return

    patch.setattr(Gate, "shut", shut)
    patch.setattr(Gate, "passed", passed)


def copies_not_compared(patch: Patch) -> None:
    """A registry replica assumes that its copy equals the leader's."""

    def compare(self: ReplicaFollower, message: Digests, sender: str) -> list[ReplicaEffect]:
        for partition in message.digests:
            self._local.partitions.setdefault(partition, Replica()).complete_in = message.view
        return [SendToMember(sender, InSync(message.view, tuple(message.digests)))]

    patch.setattr(ReplicaFollower, "on_digests", compare)


PLANTED: dict[str, Callable[[Patch], None]] = {
    "2 no lease check": no_lease_check,
    "6 no drain barrier": no_drain_barrier,
    "8 forgotten fsync": forgotten_fsync,
    "9 incarnation reset": incarnation_reset,
    "11 forward by a stale view": stale_forward,
    "13 unlocked partition": unlocked_partition,
    "14 gate before batching": gate_before_batching,
    "copies not compared": copies_not_compared,
    "listener closed before the turns ended": listener_closed_before_the_turns_ended,
    "no fence acknowledgement": no_fence_acknowledgement,
}


@contextmanager
def planted(name: str) -> Iterator[None]:
    """Plant the bug for the duration of the block."""
    with pytest.MonkeyPatch.context() as patch:
        PLANTED[name](patch)
        yield
