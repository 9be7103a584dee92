"""Backs up the watches of keyed actors, so they survive the loss of the watcher's node.

A spawned watcher's watches are stored in its row. A keyed actor has no row, so its node sends a `WatchRecord` for each
watch to two *backups*: the first other holders of its partition in the registry. When that node is gone, a backup hands
the watch to the watcher's new owner, which backs it up again before acknowledging. A watch is therefore lost only if
three nodes fail at once, whether or not the watched actor's node is among them.

The first backup acts at once. The second acts a little later, unless it learns that the handover is done. Handing over
a watch that the owner already has, or that has already fired, has no effect; see `WatcherSide`. A keyed target may have
stopped while its notice could only go to the lost node, so the backup then asks the target's node (`RecentStops`).

`AlwaysOnActors` stores its records here too.

A limited node has no backups, because no member would accept its records. It may not watch either, so a backup takes
over the watch itself if the new owner is limited.
"""

from __future__ import annotations

import asyncio
from dataclasses import dataclass, replace
from functools import partial
from typing import TYPE_CHECKING, Any

from ....discovery.member import Identity, View
from ....discovery.partitions.ring import key_hash, partition_of
from ...flow.slices import CHECK, TASK, Job, consume
from ...routing.node_calls import NodeCalls, TryAgain
from ...transport import rpc
from ..rejoining.stop_log import Target

if TYPE_CHECKING:
    from collections.abc import Iterable

    from ...activation.host_services import HostServices
    from ..lifecycle import ActorLifecycle

BACKUPS = 2
"""The number of members that store a record, besides the watcher's node."""

RETRY_DELAY = 0.5
"""Seconds until an unanswered request is retried; also the delay between the first and the second backup."""

BATCH = 50
"""The most records in one message."""

WatchId = tuple[Target, Target]
"""The watcher and the watched actor."""


@dataclass(frozen=True, slots=True)
class WatchRecord:
    """The data needed to resume a watch on another node.

    Attributes:
        watcher: The keyed actor that watches.
        target: The watched actor.
        hint: The node in the target's ref, if the target is spawned.
        host: The node incarnation that runs the target; None if not located yet.
        since: The number of the view in which the watch began.
        run: The node incarnation that created the record.
        backups: The node incarnations that store the record, in handover order.
    """

    watcher: Target
    target: Target
    hint: str | None
    host: Identity | None
    since: int
    run: Identity
    backups: tuple[Identity, ...] = ()

    @property
    def id(self) -> WatchId:
        """The watcher and the target, which identify the watch."""
        return self.watcher, self.target

    def to_wire(self) -> list[Any]:
        """Encode the record as plain values."""
        host = None if self.host is None else [*self.host]
        return [*self.id, self.hint, host, self.since, [*self.run], [[*run] for run in self.backups]]


def record_from_wire(parts: list[Any]) -> WatchRecord:
    """Decode a record from plain values."""
    watcher, target, hint, host, since, run, backups = parts
    known = None if host is None else (host[0], host[1])
    runs = tuple((node, incarnation) for node, incarnation in backups)
    return WatchRecord((watcher[0], watcher[1]), (target[0], target[1]), hint, known, since, (run[0], run[1]), runs)


class WatchBackups:
    """The watch records that one node has created, and those that it stores as a backup."""

    def __init__(self, host: HostServices, system: NodeCalls, lifecycle: ActorLifecycle) -> None:
        """Install the request handlers."""
        self._host = host
        self._lifecycle = lifecycle
        self._registry = lifecycle.registry
        self._system = system
        self._made: dict[WatchId, WatchRecord] = {}
        self._kept: dict[WatchId, WatchRecord] = {}
        self._handing: set[WatchId] = set()
        system.serve(rpc.WITNESS, self._on_store)
        system.serve(rpc.UNWITNESS, self._on_delete)

    # ---- the node of the watcher -----------------------------------------------------------------

    async def store(self, watcher: Target, target: Target, hint: str | None, host: Identity | None, since: int) -> None:
        """Create or replace the record of a watch, and wait until the backups have it."""
        me = self._registry.me
        if me is None:
            return  # between two incarnations of this node
        made = self._with_backups(WatchRecord(watcher, target, hint, host, since, me))
        if self._made.get(made.id) != made:
            self._replace(made)
            await asyncio.gather(*(self._send(backup, [made]) for backup in made.backups))

    def _with_backups(self, record: WatchRecord) -> WatchRecord:
        if self._system.peers.is_limited(self._host.node_id):
            return record
        partition = partition_of(key_hash(*record.watcher))
        holders = map(self._registry.identity_of, self._registry.holders(partition))
        others = [holder for holder in holders if holder is not None and holder != record.run]
        return replace(record, backups=tuple(others[:BACKUPS]))

    def _replace(self, record: WatchRecord) -> None:
        old = self._made.get(record.id)
        self._made[record.id] = record
        self._delete_from(record, () if old is None else set(old.backups) - set(record.backups))

    def withdraw(self, watcher: Target, target: Target) -> None:
        """Delete the record of a watch that has ended or moved to another node."""
        record = self._made.pop((watcher, target), None)
        if record is not None:
            self._delete_from(record, record.backups)

    def _delete_from(self, record: WatchRecord, backups: Iterable[Identity]) -> None:
        def is_due(node: str) -> bool:  # false if the watch has begun again, with that node as a backup
            made = self._made.get(record.id)
            return made is None or made.run != record.run or node not in dict(made.backups)

        for node, _ in sorted(backups):
            self._system.post(node, rpc.UNWITNESS(*record.id, [*record.run]), repeat_while=partial(is_due, node))

    async def _send(self, backup: Identity, records: list[WatchRecord]) -> None:
        """Send records to a backup, while it is a member and they are current. `view_changed` replaces a lost one."""

        def are_current() -> bool:
            return all(self._made.get(one.id) == one for one in batch)

        # Not `repeat`: `call_while` repeats the call. This loop only drops the records that have been replaced.
        while batch := [one for one in records if self._made.get(one.id) == one]:
            await self._system.call_while(are_current, backup[0], rpc.WITNESS([one.to_wire() for one in batch]))
            if are_current():
                return

    # ---- a backup node ---------------------------------------------------------------------------

    async def _on_store(self, records: list[list[Any]]) -> None:
        for parts in records:
            record = record_from_wire(parts)
            self._kept[record.id] = record

    async def _on_delete(self, watcher: Target, target: Target, run: list[Any]) -> None:
        watch_id = (watcher[0], watcher[1]), (target[0], target[1])
        record = self._kept.get(watch_id)
        if record is not None and record.run == (run[0], run[1]):
            del self._kept[watch_id]

    async def _hand_to_owner(self, record: WatchRecord, runs: set[Identity]) -> None:
        """Hand a watch to the watcher's owner, and fire it there if its target has ended meanwhile."""
        me = self._registry.me
        first = [backup for backup in record.backups if backup in runs]
        try:
            await asyncio.sleep(first.index(me) * RETRY_DELAY if me in first else 0.0)
            if self._kept.get(record.id) != record:
                return
            await self._rewatch(record, None)
            if (reason := await self._missed_stop(record)) is not None:
                await self._rewatch(record, reason)
            if self._kept.get(record.id) == record:
                del self._kept[record.id]
                self._delete_from(record, [backup for backup in record.backups if backup != me])
        finally:
            self._handing.discard(record.id)

    async def _rewatch(self, record: WatchRecord, reason: str | None) -> None:
        """Repeat a handover until it is accepted. Without a `reason`, the new owner's own record also ends that."""
        kinds = self._host.kinds
        host = None if record.host is None else [*record.host]
        request = rpc.REWATCH(*record.id, record.hint, host, record.since, reason)

        async def attempt() -> TryAgain | None:
            owner = kinds.owner_or_none(kinds.named(record.watcher[0]), record.watcher[1])
            if owner is not None and not await self._registry.hosts.is_unrestricted(owner):
                owner = self._host.node_id
            return None if owner is not None and await self._system.call(owner, request) else TryAgain()

        await self._system.repeat(
            attempt, RETRY_DELAY, while_=lambda: reason is not None or self._kept.get(record.id) == record
        )

    async def _missed_stop(self, record: WatchRecord) -> str | None:
        """Return the reason of a keyed target's stop that the lost node has missed; None if there was none."""
        if record.hint is not None or record.host is None:
            return None
        stops = await self._lifecycle.stops.missed(record.run, record.since, [record.target], record.host[:1])
        return stops.get(record.target)

    # ---- views -----------------------------------------------------------------------------------

    def backed_up(self, target: Target) -> list[WatchRecord]:
        """Return the records with this target that this node stores for other nodes."""
        return [record for record in self._kept.values() if record.target == target]

    def fenced(self) -> None:
        """Drop all records because this node's incarnation has ended. Other members hand over or replace them."""
        self._made.clear()
        self._kept.clear()
        self._lifecycle.always_on.fenced()

    def view_changed(self, view: View) -> None:
        """Update the backups of this node's records, and hand over the watches of lost nodes."""
        self._host.run_in_slices(self._update_backups())
        self._host.run_in_slices(self._hand_over_lost(view))

    def _update_backups(self) -> Job:
        updates: dict[Identity, list[WatchRecord]] = {}
        for watch_id in consume(list(self._made)):
            record = self._made.get(watch_id)
            if record is not None and (now := self._with_backups(record)).backups != record.backups:
                self._replace(now)
                for backup in now.backups:
                    updates.setdefault(backup, []).append(now)
                    if len(updates[backup]) == BATCH:  # the old backups are deleted already, so do not wait for all
                        self._host.background(self._send(backup, updates.pop(backup)))
            yield TASK
        for backup, records in updates.items():
            self._host.background(self._send(backup, records))

    def _hand_over_lost(self, view: View) -> Job:
        runs = {member.identity for member in view.members}
        for watch_id in consume(list(self._kept)):
            if self._host.kinds.view is not view:
                return  # the next view has its own job
            record = self._kept.get(watch_id)
            if record is not None and record.run not in runs and watch_id not in self._handing:
                self._handing.add(watch_id)
                self._host.background(self._hand_to_owner(record, runs))
                yield 3 * TASK
            yield CHECK
