"""Backs up the watches of keyed actors, so they survive the loss of the watcher's node.

A spawned watcher's watches are stored in its row. A keyed actor has no row, so its node sends a `WatchRecord` for each
watch to two *backups*: the first other members on the registry's ring. When that node leaves the view, a backup hands
the watch to the watcher's new owner, which backs it up again before acknowledging. A watch is therefore lost only if
three nodes fail at once, whether or not the watched actor's node is among them.

The first backup acts at once. The second acts a little later, unless it learns that the handover is done. Handing over
a watch that the owner already has, or that has already fired, has no effect; see `WatcherSide`.

A limited node has no backups, because no member would accept its records. It may not watch either, so a backup takes
over the watch itself if the new owner is limited.
"""

from __future__ import annotations

import asyncio
from dataclasses import replace
from typing import TYPE_CHECKING, Any

from ringcast.errors import CallError
from ringcast.values import dataclass

from ...discovery.member import Identity, View
from ...discovery.partitions.ring import key_hash, partition_of

if TYPE_CHECKING:
    from collections.abc import Iterable

    from ..activation.host import Host
    from ..routing.node_calls import NodeCalls
    from .lifecycle import Lifecycle

WITNESSES = 2
"""The number of members that store a record, besides the watcher's node."""

AGAIN = 0.5
"""Seconds until an unanswered request is retried; also the delay between the first and the second backup."""

BATCH = 200
"""The most records in one message."""

Target = tuple[str, Any]
WatchId = tuple[Target, Target]
"""The watcher and the watched actor."""


@dataclass(frozen=True, slots=True)
class Will:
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
    witnesses: tuple[Identity, ...] = ()

    @property
    def id(self) -> WatchId:
        """The watcher and the target, which identify the watch."""
        return self.watcher, self.target

    def to_wire(self) -> list[Any]:
        """Encode the record as plain values."""
        host = None if self.host is None else [*self.host]
        return [*self.id, self.hint, host, self.since, [*self.run], [[*run] for run in self.witnesses]]


def will_from_wire(parts: list[Any]) -> Will:
    """Decode a record from plain values."""
    watcher, target, hint, host, since, run, witnesses = parts
    known = None if host is None else (host[0], host[1])
    runs = tuple((node, incarnation) for node, incarnation in witnesses)
    return Will((watcher[0], watcher[1]), (target[0], target[1]), hint, known, since, (run[0], run[1]), runs)


class WatchHandover:
    """The watch records that one node has created, and those that it stores as a backup."""

    def __init__(self, host: Host, system: NodeCalls, lifecycle: Lifecycle) -> None:
        """Install the request handlers."""
        self._host = host
        self._lifecycle = lifecycle
        self._registry = lifecycle.registry
        self._system = system
        self._made: dict[WatchId, Will] = {}
        self._kept: dict[WatchId, Will] = {}
        self._handing: set[WatchId] = set()
        system.verbs["witness"] = self._on_witness
        system.verbs["unwitness"] = self._on_unwitness

    # ---- the node of the watcher -----------------------------------------------------------------

    async def make(self, watcher: Target, target: Target, hint: str | None, host: Identity | None, since: int) -> None:
        """Create or replace the record of a watch, and wait until the backups have it."""
        me = self._registry.me
        if me is None:
            return  # between two incarnations of this node
        made = self._with_witnesses(Will(watcher, target, hint, host, since, me))
        if self._made.get(made.id) != made:
            self._replace(made)
            await asyncio.gather(*(self._tell(witness, [made]) for witness in made.witnesses))

    def _with_witnesses(self, will: Will) -> Will:
        if self._system.peers.is_limited(self._host.node_id):
            return will
        partition = partition_of(key_hash(*will.watcher))
        members = self._host.kinds.members
        keepers = (members.get(node) for node in self._registry.keepers(partition))
        others = [member.identity for member in keepers if member is not None and member.identity != will.run]
        return replace(will, witnesses=tuple(others[:WITNESSES]))

    def _replace(self, will: Will) -> None:
        old = self._made.get(will.id)
        self._made[will.id] = will
        self._dismiss(will, () if old is None else set(old.witnesses) - set(will.witnesses))

    def withdraw(self, watcher: Target, target: Target) -> None:
        """Delete the record of a watch that has ended or moved to another node."""
        will = self._made.pop((watcher, target), None)
        if will is not None:
            self._dismiss(will, will.witnesses)

    def _dismiss(self, will: Will, witnesses: Iterable[Identity]) -> None:
        for node, _ in witnesses:
            if node in self._host.kinds.members:
                self._system.post(node, "unwitness", *will.id, [*will.run])

    async def _tell(self, witness: Identity, wills: list[Will]) -> None:
        """Send records to a backup, and retry while it is a member and the records are current."""
        while wills:
            member = self._host.kinds.members.get(witness[0])
            if member is None or member.identity != witness:
                return  # `view_changed` chooses a replacement
            try:
                await self._system.call(witness[0], "witness", [will.to_wire() for will in wills[:BATCH]])
            except CallError as error:
                self._host.log.debug("a node did not answer", peer=witness[0], verb="witness", error=str(error))
                await self._host.wait_for_view(AGAIN)
            else:
                wills = wills[BATCH:]
            wills = [will for will in wills if self._made.get(will.id) == will]

    # ---- a witness -----------------------------------------------------------------------------------

    async def _on_witness(self, wills: list[list[Any]]) -> None:
        for parts in wills:
            will = will_from_wire(parts)
            self._kept[will.id] = will

    async def _on_unwitness(self, watcher: list[Any], target: list[Any], run: list[Any]) -> None:
        watch_id = (watcher[0], watcher[1]), (target[0], target[1])
        will = self._kept.get(watch_id)
        if will is not None and will.run == (run[0], run[1]):
            del self._kept[watch_id]

    async def _hand_on(self, will: Will, runs: set[Identity]) -> None:
        """Hand a watch to the watcher's owner, which also detects whether the target has ended meanwhile."""
        kinds = self._host.kinds
        parts = *will.id, will.hint, None if will.host is None else [*will.host], will.since, None
        me = self._registry.me
        first = [witness for witness in will.witnesses if witness in runs]
        pause = first.index(me) * AGAIN if me in first else 0.0
        try:
            await asyncio.sleep(pause)
            while self._kept.get(will.id) == will:
                owner = kinds.owner_or_none(kinds.named(will.watcher[0]), will.watcher[1])
                try:
                    if owner is not None and not await self._lifecycle.watchers.may_watch(owner):
                        owner = self._host.node_id
                    if owner is not None and await self._system.call(owner, "rewatch", *parts):
                        break
                except CallError as error:
                    self._host.log.debug("a node did not answer", peer=owner, verb="rewatch", error=str(error))
                await self._host.wait_for_view(AGAIN)
            if self._kept.get(will.id) == will:
                del self._kept[will.id]
                self._dismiss(will, [witness for witness in will.witnesses if witness != me])
        finally:
            self._handing.discard(will.id)

    # ---- views -----------------------------------------------------------------------------------------

    def fenced(self) -> None:
        """Drop all records because this node's incarnation has ended. Other members hand over or replace them."""
        self._made.clear()
        self._kept.clear()

    def view_changed(self, view: View) -> None:
        """Update the backups of this node's records, and hand over the watches of lost nodes."""
        runs = {member.identity for member in view.members}
        news: dict[Identity, list[Will]] = {}
        for will in list(self._made.values()):
            now = self._with_witnesses(will)
            if now.witnesses != will.witnesses:
                self._replace(now)
                for witness in now.witnesses:
                    news.setdefault(witness, []).append(now)
        for witness, wills in news.items():
            self._host.background(self._tell(witness, wills))
        for will in self._kept.values():
            if will.run not in runs and will.id not in self._handing:
                self._handing.add(will.id)
                self._host.background(self._hand_on(will, runs))
