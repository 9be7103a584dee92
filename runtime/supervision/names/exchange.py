"""Keeps each member's `TakenNames` up to date.

* A spawn sends its name to all members, and returns once the owner of the equal key has it.
* A node that runs an actor or holds its row sends the name a moment later, unless it has come from elsewhere. That
  covers the actors that have come back after a fence. Ends are sent in the same way.
* A node that joins copies a senior member's index, and until then starts no keyed actor with a text as its key.

A limited node may not call members. So two senior members send it the names of the classes that it hosts.

Only the names that something looks for are listed: those of classes that can also be keyed, or are sent by value.
"""

import asyncio
import contextlib
import contextvars
from collections import OrderedDict
from itertools import batched
from typing import TYPE_CHECKING, Any

from ringcast.errors import CallError

from ....actors.ref import POOL
from ....discovery.features import UNLIMITED, has_feature
from ...registry.taken_names import TakenName, TakenNames, name_in
from ...transport import rpc

if TYPE_CHECKING:
    from ....discovery.member import Identity, Member, View
    from ...activation.host import Host
    from ...registry.rows import RegistryRow
    from ...routing.node_calls import NodeCalls
    from ..supervision import Supervision

BATCH = 500
"""The most names in one message."""

NAMES_TIMEOUT = 1.0
"""Seconds for which a spawn waits for the owner of the equal key, and a new node for its copy of the index."""

SEND_DELAY = 0.2
"""Seconds for which the news that nobody waits for is collected."""

ENDS_MAX = 1000
"""The most ends that a node remembers, for the news of a spawn that its end has overtaken."""

SOURCES_MAX = 3
"""The most members that a new node asks for their index. It asks another if one is new itself."""

SENDERS = 2
"""The number of members that send their index to a limited node."""


class NameExchange:
    """One node's index of names, and its exchange with the other members.

    Attributes:
        index: The names.
        is_copying: Whether this node has just joined, and still waits for its copy.
    """

    def __init__(self, host: Host, node_calls: NodeCalls, supervision: Supervision) -> None:
        self.index = TakenNames()
        self.is_copying = False
        self._host = host
        self._node_calls = node_calls
        self._supervision = supervision
        self._has_copy = asyncio.Event()
        self._incarnation: Identity | None = None
        self._unsent: dict[TakenName, bool] = {}
        """The changes that the other members may lack: True for a name that was taken, False for one that is free."""
        self._ended: OrderedDict[TakenName, None] = OrderedDict()
        """The names that were freed last, oldest first."""
        self._timer: asyncio.TimerHandle | None = None
        self._last_sends: dict[str, asyncio.Task[None]] = {}
        self._copies: dict[str, list[TakenName]] = {}
        """What the members that are copying this index have yet to fetch."""
        self._limited: set[tuple[Identity, frozenset[str]]] = set()
        """The limited members of the last view, with their classes."""
        supervision.registry.on_row = self.notice
        node_calls.serve(rpc.NAMES, self._on_names)
        node_calls.serve(rpc.COPY_NAMES, self._on_copy_names)

    # ---- what this node learns first -------------------------------------------------------------

    async def announce(self, row: RegistryRow) -> None:
        """Send the name of an actor that this node has just created, and wait until the equal key's owner has it."""
        if not self._is_listed(row):
            return
        entry = name_in(row)
        displacing = self._add(entry)
        self._unsent[entry] = True
        await asyncio.sleep(0)  # the spawns of one loop iteration share their messages
        self._flush()
        classes = self._host.classes
        owner = classes.owner_or_none(classes.named(entry.class_name), entry.name)
        awaited = displacing or self._last_sends.get(owner or "")
        if awaited is not None and not awaited.done():
            await asyncio.wait([awaited], timeout=NAMES_TIMEOUT)

    def notice(self, row: RegistryRow) -> None:
        """Take the name from a row that this node has come across, or drop it if the row says that it has ended."""
        if row.ended is not None:
            self.release(row)
        elif self._is_listed(row) and self._insert(entry := name_in(row)):
            self._supervision.namesakes.displace(entry)
            self._send_later(entry, is_taken=True)

    def release(self, row: RegistryRow) -> None:
        """Drop the name of an actor that has ended."""
        if row.is_named and row.type_name in self.index.by_class and self._remove(entry := name_in(row)):
            self._send_later(entry, is_taken=False)
            if any(entry.class_name in hosted for _, hosted in self._limited):
                self._flush()  # a limited node cannot ask the registry, and so would go on refusing the key

    def _is_listed(self, row: RegistryRow) -> bool:
        if not row.is_named or (row.parent is not None and row.parent[0] == POOL):
            return False  # the user has not chosen the numbers of a pool's actors
        if row.type_name == POOL:
            return "@" in row.path
        actor_class = self._host.classes.named(row.type_name)
        return "@" in row.type_name or (actor_class.is_here and not actor_class.actor.required)

    def _add(self, entry: TakenName) -> asyncio.Task[None] | None:
        """Add a name. If a keyed actor runs here under it, return the task that ends that."""
        self._insert(entry)
        return self._supervision.namesakes.displace(entry)

    def _insert(self, entry: TakenName) -> bool:
        """Put a name into the index, and return whether it is new there."""
        is_new = self.index.add(entry)
        if is_new and entry in self._ended and self._host.ended is None:
            # The news is late, or the actor has come back after a fence. The registry knows which.
            self._host.background(self._drop_unless_alive(entry))
        return is_new

    async def _drop_unless_alive(self, entry: TakenName) -> None:
        if not await self._supervision.namesakes.is_alive(entry):
            self._send_later(entry, is_taken=False)  # this node may have passed the late news on

    def _remove(self, entry: TakenName) -> bool:
        """Take a name out of the index, and return whether it was there."""
        self._ended[entry] = None
        if len(self._ended) > ENDS_MAX:
            self._ended.popitem(last=False)
        return self.index.remove(entry)

    # ---- sending changes -------------------------------------------------------------------------

    def _send_later(self, entry: TakenName, *, is_taken: bool) -> None:
        self._unsent[entry] = is_taken
        if self._timer is None:
            self._timer = self._host.loop.call_later(SEND_DELAY, self._flush, context=contextvars.Context())

    def _flush(self) -> None:
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None
        changes = list(self._unsent.items())
        self._unsent.clear()
        me = self._host.members.get(self._host.node_id)
        if not changes or me is None or not is_full(me) or self._host.ended is not None:
            return
        members = self._host.other_members()
        for member in members:
            self._last_sends[member.id] = self._host.background(self._send(member, changes))
        if members:
            self._host.background(self._send_to_newcomers(members, changes))

    async def _send_to_newcomers(self, members: list[Member], changes: list[tuple[TakenName, bool]]) -> None:
        """Send changes to the nodes that join while they are on their way. Their copies may be from just before."""
        await asyncio.sleep(SEND_DELAY)
        known = {member.identity for member in members}
        for member in self._host.other_members():
            if member.identity not in known:
                self._host.background(self._send(member, changes))

    async def _send(self, member: Member, changes: list[tuple[TakenName, bool]], *, is_copy: bool = False) -> None:
        if not is_full(member):
            changes = [(entry, is_taken) for entry, is_taken in changes if entry.class_name in member.hosts]
        batches = batched(changes, BATCH, strict=False)
        requests = [rpc.NAMES([[*entry, is_taken] for entry, is_taken in batch], False) for batch in batches]
        if is_copy:
            requests.append(rpc.NAMES([], True))
        for request in requests:
            await self._node_calls.call_while(lambda: True, member.id, request)

    async def _on_names(self, changes: list[list[Any]], ends_copy: bool) -> None:
        """Take another member's changes, and wait until the keyed actors with the new names have ended."""
        displacing: list[asyncio.Task[None]] = []
        for *fields, is_taken in changes:
            entry = TakenName(*fields)
            if self._unsent.get(entry) is is_taken:
                del self._unsent[entry]
            if not is_taken:
                self._remove(entry)
            elif (task := self._add(entry)) is not None:
                displacing.append(task)
        if ends_copy:
            self._end_copying()
        if displacing:
            await asyncio.wait(displacing, timeout=NAMES_TIMEOUT)

    # ---- joining ---------------------------------------------------------------------------------

    def install(self, view: View) -> None:
        """Begin to copy an index if this node has just joined, and send this one to the limited nodes that have."""
        me = self._host.members.get(self._host.node_id)
        if me is None:
            return
        self._last_sends = {node: send for node, send in self._last_sends.items() if not send.done()}
        self._copies = {node: rest for node, rest in self._copies.items() if node in self._host.members}
        former_limited = self._limited
        limited = [member for member in view.members if not is_full(member)]
        self._limited = {(member.identity, member.hosts) for member in limited}

        if me.identity != self._incarnation and view.number:
            self._incarnation = me.identity
            sources = [member for member in _seniors(view) if member.id != me.id]
            if sources:
                self.is_copying = True
                self._has_copy.clear()
                self._host.loop.call_later(NAMES_TIMEOUT, self._end_copying, context=contextvars.Context())
                if is_full(me):
                    self._host.background(self._copy(sources[:SOURCES_MAX]))
        for member in limited:
            if (member.identity, member.hosts) not in former_limited and me in _seniors(view)[:SENDERS]:
                self._host.background(self._send_copy(member))

    async def wait_for_copy(self) -> None:
        """Wait until this node has its copy of the index, at most until `NAMES_TIMEOUT` after it has joined."""
        if self.is_copying:
            await self._has_copy.wait()

    def _end_copying(self) -> None:
        self.is_copying = False
        self._has_copy.set()

    async def _send_copy(self, member: Member) -> None:
        await self.wait_for_copy()
        await self._send(member, [(entry, True) for entry in self.index], is_copy=True)

    async def _copy(self, sources: list[Member]) -> None:
        for member in sources:
            with contextlib.suppress(CallError):
                if await self._copy_from(member):
                    break
        self._end_copying()

    async def _copy_from(self, member: Member) -> bool:
        """Add the names that a member knows. Return False if it has only just joined itself."""
        is_first = True
        while True:
            entries, is_complete = await self._node_calls.call(member.id, rpc.COPY_NAMES(self._host.node_id, is_first))
            for fields in entries:
                self._add(TakenName(*fields))
            if len(entries) < BATCH:
                return bool(is_complete)
            is_first = False

    async def _on_copy_names(self, asker: str, is_first: bool) -> list[Any]:
        """Return the next names for a member's copy, and whether this node has finished its own."""
        rest = list(self.index) if is_first else self._copies.pop(asker, [])
        batch = rest[-BATCH:]
        del rest[-BATCH:]
        if rest:
            self._copies[asker] = rest
        return [[[*entry] for entry in batch], not self.is_copying]


def is_full(member: Member) -> bool:
    """Return whether a member's credential is not limited."""
    return has_feature(member.features, UNLIMITED)


def _seniors(view: View) -> list[Member]:
    """Return the members that can give others an index, those first whose index is most likely complete."""
    able = (member for member in view.members if is_full(member))
    return sorted(able, key=lambda member: member.seniority)
