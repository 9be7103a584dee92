"""Backs up the watches of keyed actors, and their requests to be always on, so they survive the loss of their node.

A spawned watcher's watches are stored in its row. A keyed actor has no row, so its node sends a record for each watch
to two *backups*: the first other holders of its partition in the registry. When that node is gone, a backup hands
the watch to the watcher's new owner, which backs it up again before acknowledging. A watch is therefore lost only if
three nodes fail at once, whether or not the watched actor's node is among them.

The first backup acts at once. The second acts a little later, unless it learns that the handover is done. Handing over
a watch that the owner already has, or that has ended (`ended_watches`), has no effect. A keyed target may have stopped
while its notice could only go to the lost node, so each backup then asks the target's node (`recent_stops`).

During a move, the former and the new node both send a record, and these can arrive in either order. A backup cannot
tell which one is current, so it keeps each until its own node withdraws it, or is lost and the handover is done.

A limited node has no backups, because no member would accept its records. It may not watch either, so a backup takes
over the watch itself if the new owner is limited.

The RPC methods `WITNESS` and `UNWITNESS` store and delete records.
"""

import asyncio
from collections.abc import Iterable
from dataclasses import replace
from functools import partial
from typing import TYPE_CHECKING, Any

from ....discovery.member import Identity, View
from ....discovery.partitions.ring import key_hash, partition_of
from ...flow.slices import CHECK, TASK, SlicedWork, consume
from ...routing.node_calls import NodeCalls, TryAgain
from ...transport import rpc
from .handover_format import (
    AlwaysOnHandover,
    BackupRecord,
    Handover,
    HandoverId,
    WatchHandover,
    handover_request,
    record_from_wire,
)

if TYPE_CHECKING:
    from ...activation.host_services import HostServices
    from ..actor_ids import ActorId
    from ..supervision import Supervision

BACKUPS = 2
"""The number of members that store a record, besides the actor's node."""

RETRY_DELAY = 0.5
"""Seconds until an unanswered request is retried; also the delay between the first and the second backup."""

BATCH = 50
"""The most records in one message."""


class WatchBackups:
    """The records that one node has sent to its backups, and those that it stores as a backup of other nodes."""

    def __init__(self, host: HostServices, node_calls: NodeCalls, supervision: Supervision) -> None:
        self._host = host
        self._supervision = supervision
        self._registry = supervision.registry
        self._node_calls = node_calls
        self._own: dict[HandoverId, BackupRecord] = {}
        """The records that this node has made."""
        self._stored: dict[tuple[HandoverId, Identity], BackupRecord] = {}
        """The records of which this node is a backup, by their id and the node that made them."""
        self._handing_over: set[tuple[HandoverId, Identity]] = set()
        """Each handover under way, with its lost node. The new owner can be lost too before that handover has ended."""
        node_calls.serve(rpc.WITNESS, self._on_store)
        node_calls.serve(rpc.UNWITNESS, self._on_delete)

    # ---- on the actor's node ---------------------------------------------------------------------

    async def store(self, handover: Handover) -> None:
        """Create or replace the record of a watch or request, and wait until the backups have it."""
        me = self._registry.me
        if me is None:
            return  # between two incarnations of this node
        record = self._with_current_backups(BackupRecord(handover, me))
        if self._own.get(record.id) != record:
            self._replace_own(record)
            await asyncio.gather(*(self._send(backup, [record]) for backup in record.backups))

    def withdraw(self, handover_id: HandoverId) -> None:
        """Delete the record of a watch or request that has ended, or has moved to another node."""
        record = self._own.pop(handover_id, None)
        if record is not None:
            self._delete_from(record, record.backups)

    def _with_current_backups(self, record: BackupRecord) -> BackupRecord:
        """Return a record with the backups that the current view gives its actor; none if this node is limited."""
        if self._node_calls.peers.is_limited(self._host.node_id):
            return record
        partition = partition_of(key_hash(*record.handover.actor))
        holders = map(self._registry.identity_of, self._registry.holders(partition))
        others = [holder for holder in holders if holder is not None and holder != record.made_by]
        return replace(record, backups=tuple(others[:BACKUPS]))

    def _replace_own(self, record: BackupRecord) -> None:
        """Make a record the current one for its id, and delete its predecessor from former backups."""
        old = self._own.get(record.id)
        self._own[record.id] = record
        # During a fence this node has no view, and so finds no backups. The former ones need their copies just then.
        if old is not None and self._registry.has_view:
            self._delete_from(record, set(old.backups) - set(record.backups))

    def _delete_from(self, record: BackupRecord, backups: Iterable[Identity]) -> None:
        """Tell these backups, in the background, to delete a record."""

        def is_still_due(node: str) -> bool:
            # False if the watch has begun again with that node as a backup. A repetition would delete the new record.
            current = self._own.get(record.id)
            return current is None or current.made_by != record.made_by or node not in dict(current.backups)

        for node, _ in sorted(backups):
            request = rpc.UNWITNESS(*record.id, list(record.made_by))
            self._node_calls.post(node, request, repeat_while=partial(is_still_due, node))

    async def _send(self, backup: Identity, records: list[BackupRecord]) -> None:
        """Send records to a backup, while it is a member and they are current. `view_changed` replaces a lost one."""
        node, _ = backup

        def is_current(record: BackupRecord) -> bool:
            return self._own.get(record.id) == record

        def are_all_current() -> bool:
            return all(map(is_current, batch))

        # `call_while` repeats an unanswered call. This loop only drops the records that have been replaced meanwhile.
        while batch := list(filter(is_current, records)):
            await self._node_calls.call_while(
                are_all_current, node, rpc.WITNESS([record.to_wire() for record in batch])
            )
            if are_all_current():
                return

    # ---- on a backup -----------------------------------------------------------------------------

    async def _on_store(self, records: list[list[Any]]) -> None:
        for parts in records:
            record = record_from_wire(parts)
            self._stored[record.id, record.made_by] = record

    async def _on_delete(self, actor: ActorId, target: ActorId, made_by: list[Any]) -> None:
        handover_id = (actor[0], actor[1]), (target[0], target[1])
        maker = made_by[0], made_by[1]
        self._stored.pop((handover_id, maker), None)

    def _is_stored(self, record: BackupRecord) -> bool:
        return self._stored.get((record.id, record.made_by)) == record

    def stored_always_on(self) -> list[AlwaysOnHandover]:
        """Return the requests to be always on that this node stores for other nodes."""
        handovers = (record.handover for record in self._stored.values())
        return [handover for handover in handovers if isinstance(handover, AlwaysOnHandover)]

    async def _hand_to_owner(self, record: BackupRecord, members: set[Identity]) -> None:
        """Hand the record of a lost node to its actor's owner, and fire a watch whose target has ended meanwhile."""
        me = self._registry.me
        living_backups = [backup for backup in record.backups if backup in members]
        backups_ahead = living_backups.index(me) if me in living_backups else 0
        try:
            await asyncio.sleep(backups_ahead * RETRY_DELAY)
            if self._is_stored(record):  # otherwise an earlier backup has handed it over
                await self._send_handover(record, None)
            elif not backups_ahead:
                return
            # A later backup asks in any case. The first may have been cut off from the lost node, and so not know
            # that a notice was waiting there.
            end_reason = await self._missed_stop(record)
            if end_reason is not None:
                await self._send_handover(record, end_reason)
            if self._is_stored(record):
                del self._stored[record.id, record.made_by]
                self._delete_from(record, [backup for backup in record.backups if backup != me])
        finally:
            self._handing_over.discard((record.id, record.made_by))

    async def _send_handover(self, record: BackupRecord, end_reason: str | None) -> None:
        """Repeat a handover until the actor's owner accepts it. This node takes it if the owner is limited.

        It also ends once another backup has handed the record over, unless it brings the news of a target's end.
        """
        classes = self._host.classes
        type_name, key = record.handover.actor
        request = handover_request(record.handover, end_reason)

        async def attempt() -> TryAgain | None:
            owner = classes.owner_or_none(classes.named(type_name), key)
            if owner is None:
                return TryAgain()
            if not await self._registry.hosts.is_unrestricted(owner):
                owner = self._host.node_id
            return None if await self._node_calls.call(owner, request) else TryAgain()

        def is_due() -> bool:
            if isinstance(record.handover, WatchHandover) and self._supervision.ended_watches.covers(record.handover):
                return False  # the node on which it has ended may be gone, and the owner may never have heard of that
            return end_reason is not None or self._is_stored(record)

        await self._node_calls.repeat(attempt, RETRY_DELAY, while_=is_due)

    async def _missed_stop(self, record: BackupRecord) -> str | None:
        """Return the reason of a keyed target's stop that the lost node has missed; None if there was none."""
        watch = record.handover
        if isinstance(watch, AlwaysOnHandover) or watch.target_host is None:
            return None
        if watch.target_node_hint is not None:
            return None  # the registry knows whether a spawned target has ended
        target_node, _ = watch.target_host
        recent_stops = self._supervision.recent_stops
        stops = await recent_stops.ask_for_missed(record.made_by, watch.began_in_view, [watch.target], [target_node])
        return stops.get(watch.target)

    # ---- views -----------------------------------------------------------------------------------

    def fenced(self) -> None:
        """Drop all records because this node's incarnation has ended. Other members hand over or replace them."""
        self._own.clear()
        self._stored.clear()
        self._supervision.always_on.fenced()

    def view_changed(self, view: View) -> None:
        """Update the backups of this node's records, and hand over the records of lost nodes."""
        self._host.run_in_slices(self._update_backups())
        self._host.run_in_slices(self._hand_over_lost(view))

    def _update_backups(self) -> SlicedWork:
        """Send each of this node's records to its backups, in batches, if the view has changed who those are."""
        unsent: dict[Identity, list[BackupRecord]] = {}
        for handover_id in consume(list(self._own)):
            old = self._own.get(handover_id)
            if old is not None:
                record = self._with_current_backups(old)
                if record.backups != old.backups:
                    self._replace_own(record)
                    self._add_to_batches(record, unsent)
            yield TASK
        for backup, records in unsent.items():
            self._host.background(self._send(backup, records))

    def _add_to_batches(self, record: BackupRecord, unsent: dict[Identity, list[BackupRecord]]) -> None:
        """Add a record to the batch for each of its backups. Send a full one at once: the old copies are deleted."""
        for backup in record.backups:
            batch = unsent.setdefault(backup, [])
            batch.append(record)
            if len(batch) == BATCH:
                self._host.background(self._send(backup, unsent.pop(backup)))

    def _hand_over_lost(self, view: View) -> SlicedWork:
        """Start a handover for each stored record whose node is not in `view`."""
        members = {member.identity for member in view.members}
        for key in consume(list(self._stored)):
            if self._host.view is not view:
                return  # the next view has its own job
            record = self._stored.get(key)
            if record is not None and record.made_by not in members and key not in self._handing_over:
                self._handing_over.add(key)
                self._host.background(self._hand_to_owner(record, members))
                yield 3 * TASK
            yield CHECK
