"""The registry of spawned actors on one node: executes the effects of its `Leader` and queries other leaders.

Replication messages to one member are batched per iteration of the event loop. When a node joins, it has messages to
exchange with every member. To spread out the handshakes, the newer member of each pair connects, to one peer after
another, and the older member waits for that connection.

A request about an actor goes to the leader of its row. It is retried if the view changes or the leader does not reply.

Members accept no registry messages from a limited node. Such a node therefore receives none, holds no replicas, and
runs only its own spawned actors. A node's certificate determines whether it is limited, not the node's own claim.
"""

from __future__ import annotations

import asyncio
import contextlib
import itertools
from collections.abc import Iterable, Sequence
from time import monotonic
from typing import TYPE_CHECKING, Any, Protocol

from ringcast.errors import (
    MAYBE_EXECUTED,
    NOT_SENT,
    CallError,
    CallTimeout,
    CodecError,
    NotAllowed,
    RingcastError,
    Unreachable,
)

from ...actors.placement import Labels, LeastLoaded, Near, Placement
from ...actors.ref import SPAWNED, ActorRef, display
from ...discovery.member import Identity, View
from ...discovery.partitions.groups import owners_of
from ...discovery.partitions.ring import key_hash, partition_of
from ..routing.locations import Locations
from .leader import (
    LEAVES,
    Answer,
    Begin,
    Claimed,
    Effect,
    Gone,
    Leader,
    Located,
    Moved,
    Noted,
    Place,
    Reply,
    Send,
    Stopping,
    Unplaced,
)
from .messages import Put, Rows, Word
from .messages import from_wire as word_from_wire
from .messages import to_wire as word_to_wire
from .rows import Notes, Row, RowId, notes_from_wire, partition_of_path, row_from_wire

if TYPE_CHECKING:
    from ..activation.host import Host
    from ..routing.node_calls import NodeCalls

PATIENCE = 10.0
"""Seconds that a request may wait at the leader before the caller has to repeat it."""

GRACE = 0.1
"""Extra seconds that a timed-out spawn spends finding out which node is holding it up."""

AGAIN = 0.02
"""Seconds until a request is retried after the reply `Moved`."""

RETRY = 0.5
"""Seconds until an unanswered request is retried. A new view ends the wait early."""

DIALS_AFTER = 0.05
"""Seconds before a new member starts to connect to the others, which are still busy with the new view."""
DIALS_EVERY = 0.02
"""Seconds between two of these connections, because each handshake costs both sides processor time."""
COURTESY = 0.25
"""Seconds that a member waits for a newer member to connect, before it connects itself."""

STARTS = 200
"""The most actors that a node restarts in `STARTS_EVERY` seconds."""
STARTS_EVERY = 0.1
LAG = 0.05
"""Seconds of event loop lag above which the restart rate is halved."""
STARTS_MIN = 50
"""The floor for the restart rate: an overloaded machine lags anyway, and the lost actors are still needed."""


class HasEnded(Unreachable):
    """A spawned actor has ended: the registry no longer has a row for it."""


class Starter(Protocol):
    """Starts and stops spawned actors on this node, as the registry orders."""

    async def begin(self, row: Row, kin: Sequence[Row], *, is_held: bool) -> None:
        """Create the cell of a spawned actor at the request of its row's leader."""
        ...

    async def stop(self, ref: Any, *how: Any) -> None:
        """Stop an actor permanently and wait until it has ended. A keyed actor is deactivated."""
        ...


class Registry:
    """One node's part of the registry of spawned actors."""

    def __init__(self, host: Host, system: NodeCalls) -> None:
        """Install the request handlers. The caller must set `starts.starter` before the node joins."""
        self.starter: Starter
        self.locations = Locations(host.node_id, host.kinds)
        self._host = host
        self._system = system
        self._leader = Leader(host.node_id)
        self._tokens = itertools.count(1)
        self._answers: dict[int, asyncio.Future[Reply]] = {}
        self._words: dict[str, list[Word]] = {}
        self._will_flush = False
        self._silent_until: dict[str, float] = {}
        """The earliest time at which a replication message may open a connection, by member."""
        self._silence: asyncio.TimerHandle | None = None
        self._timer: asyncio.TimerHandle | None = None
        self._starts = STARTS
        self._pace = asyncio.Lock()
        self._started: tuple[float, int] = (0.0, 0)
        self._fetching: set[str] = set()
        system.verbs["register"] = self._on_words
        system.verbs["claim"] = self._on_claim
        system.verbs["where"] = self._on_where
        system.verbs["row_awaits"] = self._on_awaits
        system.verbs["row_ended"] = self._on_ended
        system.verbs["row_released"] = self._on_released
        system.verbs["row_noted"] = self._on_noted
        system.verbs["begin"] = self._on_begin
        system.verbs["blob"] = self._on_blob

    # ---- views -----------------------------------------------------------------------------------

    @property
    def me(self) -> Identity | None:
        """This node's incarnation in the current view; None if the node is not a member."""
        member = self._host.kinds.members.get(self._host.node_id)
        return None if member is None else member.identity

    def keepers(self, partition: int) -> tuple[str, ...]:
        """Return the ids of the members that replicate a partition, leader first; empty without a view."""
        copies = self._leader.copies
        return () if copies.view is None else copies.keepers(partition)

    def install(self, view: View) -> None:
        """Apply a new view. Ignore an outdated view, or a view without this node."""
        known = self._leader.copies.view
        if self.me is None or (known is not None and known.lineage == view.lineage and known.number >= view.number):
            return
        self._take_turns(view, monotonic())
        if self._is_limited and len(view.members) > 1:
            self._carry_out(self._leader.clear())  # rows from its time as a single node are not shared
        self._carry_out(self._leader.install(view, monotonic()))
        for member in view.members:
            self.excuse(member.id)

    @property
    def _is_limited(self) -> bool:
        return self._system.peers.is_limited(self._host.node_id)

    def excuse(self, node: str) -> None:
        """Exclude a member from replication if it is limited or its certificate is no longer valid.

        If this node is limited, any member is excluded.
        """
        peers = self._system.peers
        if self._is_limited or peers.is_limited(node) or peers.is_over(node):
            self._words.pop(node, None)
            self._carry_out(self._leader.excuse(node, monotonic()))

    def _take_turns(self, view: View, now: float) -> None:
        """Stagger the times at which this node may connect to other members; see the module docstring."""
        me = view.member(self._host.node_id)
        assert me is not None, "a register follows views that its node is in"
        others = [member for member in view.members if member.id != me.id]
        seniors = [member.id for member in others if member.seniority < me.seniority]
        until = {member.id: now + COURTESY for member in others}
        until |= {node: now + DIALS_AFTER + number * DIALS_EVERY for number, node in enumerate(seniors)}
        # Members of the previous view keep their times.
        self._silent_until = {node: self._silent_until.get(node, at) for node, at in until.items()}
        self._words = {node: said for node, said in self._words.items() if node in until}

    def linked(self, node: str) -> None:
        """Send the messages queued for a member that has just connected."""
        self.excuse(node)
        if node in self._words:
            self._carry_out(())

    def shut_out(self, node: str) -> None:
        """Stop waiting for a member whose certificate is no longer valid, and fail the requests to it."""
        self.excuse(node)
        self._system.give_up(node)

    def fenced(self) -> None:
        """Drop all rows because this node's incarnation has ended. Other members take them over."""
        self._carry_out(self._leader.clear())

    @property
    def is_clear(self) -> bool:
        """Whether this node has no replica left to hand over."""
        return self._leader.copies.view is None or self._is_limited or self._leader.copies.is_clear

    def waiting(self) -> list[tuple[Row, str]]:
        """Return the rows that this node leads and that wait for a host, each with the reason."""
        return self._leader.waiting()

    def stats(self) -> dict[str, int | float]:
        """Return the registry's counters by name."""
        rows = sum(len(copy.rows) for copy in self._leader.copies.copies.values())
        return {"register_rows": rows, "restarts_elsewhere": self._leader.restarts}

    def stop(self) -> None:
        """Cancel the timers."""
        for timer in (self._timer, self._silence):
            if timer is not None:
                timer.cancel()

    # ---- carrying out ----------------------------------------------------------------------------

    def _carry_out(self, effects: Iterable[Effect]) -> None:
        for effect in effects:
            match effect:
                case Send(to, word):
                    self._words.setdefault(to, []).append(word)
                case Answer(token, reply):
                    answer = self._answers.pop(token, None)
                    if answer is not None and not answer.done():
                        answer.set_result(reply)
                case Place(row, is_new):
                    self._host.background(self._place(row, is_new))
                case Begin():
                    self._host.background(self._begin(effect))
                case Stopping(row):
                    if row.host is not None:
                        self._system.post(row.host[0], "stop", row.id[0], (SPAWNED, row.id[1]))
        if not self._will_flush:
            self._will_flush = True
            self._host.loop.call_soon(self._flush)

    def _flush(self) -> None:
        if self._host.ended is not None:
            return
        self._carry_out(self._leader.flush())
        self._will_flush = False
        self._speak(monotonic())
        if self._timer is not None:
            self._timer.cancel()
        delay = max(self._leader.next_deadline() - monotonic(), 0.01)
        self._timer = None if delay == float("inf") else self._host.loop.call_later(delay, self._tick)

    def _speak(self, now: float) -> None:
        words, self._words = self._words, {}
        for node, said in words.items():
            if now < self._silent_until.get(node, 0.0) and not self._system.peers.is_up(node):
                self._words[node] = said
            else:
                self._system.post(node, "register", self._host.node_id, [word_to_wire(word) for word in said])
        if self._silence is not None:
            self._silence.cancel()
        due = min((self._silent_until[node] for node in self._words), default=None)
        self._silence = None if due is None else self._host.loop.call_later(due - now, self._carry_out, ())

    def _tick(self) -> None:
        self._timer = None
        self._carry_out(self._leader.tick(monotonic()))

    async def _on_words(self, sender: str, words: list[Any]) -> None:
        now = monotonic()
        for parts in words:
            word = word_from_wire(parts)
            if isinstance(word, Put | Rows):
                self._learn_classes(word.rows, sender)
            self._carry_out(self._leader.receive(word, sender, now))

    # ---- classes that travel by value --------------------------------------------------------------

    def _learn_classes(self, rows: Iterable[Row], sender: str) -> None:
        """Fetch the missing classes of these rows in the background, so the classes outlive their spawners."""
        for row in rows:
            if "@" in row.id[0] and not self._host.kinds.named(row.id[0]).is_here and row.id[0] not in self._fetching:
                self._fetching.add(row.id[0])
                self._host.background(self._fetch_class(row.id[0], sender))

    async def _fetch_class(self, name: str, node: str) -> None:
        try:
            self._host.kinds.learn(name, await self._system.call(node, "blob", name))
        except RingcastError as error:
            self._host.log.debug("a class did not come", name=name, peer=node, error=str(error))
        finally:
            self._fetching.discard(name)

    async def _on_blob(self, name: str) -> bytes | None:
        return self._host.kinds.blob(name)

    # ---- asking ----------------------------------------------------------------------------------

    async def claim(self, wish: Row, *, is_held: bool) -> tuple[Row, bool]:
        """Create an actor or find the existing one of that name; return its row and whether it is new.

        Raises:
            Unreachable: If no node can start the actor.
            CallTimeout: If a member did not reply within the ask timeout. The actor may still start later. Spawning a
                named actor again then finds it; an unnamed actor is stopped.
        """
        what = display(wish.id[0], (SPAWNED, wish.id[1]))
        try:
            async with asyncio.timeout(self._system.timeout):
                reply = await self._ask(wish.id, "claim", self._host.node_id, wish.to_wire(), is_held)
        except TimeoutError:
            if not wish.is_named:
                self._host.background(self._end_unwanted(wish.id))
            nodes, part = await self._awaited(wish.id)
            retry = "that finds it if it is there by then" if wish.is_named else "this one is ended if it comes"
            raise CallTimeout(
                f"{what} was not started within {self._system.timeout:g} s: node {' and node '.join(nodes)} {part}, "
                f"and does not answer. Where code blocks that node's event loop, its log names the code. Spawn "
                f"{what} again: {retry}",
                certainty=MAYBE_EXECUTED,
                actor=what,
                node=nodes[0] if nodes else None,
            ) from None
        if reply[0] == "unplaced":
            raise Unreachable(f"{what} cannot be started: {reply[1]}", certainty=NOT_SENT, actor=what)
        row = row_from_wire(reply[1])
        if row.host is not None:
            self._learn(row.id, row.host)
        return row, reply[2]

    async def _awaited(self, row_id: RowId) -> tuple[list[str], str]:
        """Return the nodes that a row is waiting for, and their role. Name the leader if it does not reply in time."""
        leader = self.keepers(partition_of_path(row_id[1]))[:1]
        try:
            async with asyncio.timeout(GRACE):
                for node in leader:
                    nodes, part = await self._system.call(node, "row_awaits", [*row_id])
                    if nodes:
                        return nodes, part
        except (TimeoutError, CallError):
            pass
        return [*leader], "decides about it"

    async def _end_unwanted(self, row_id: RowId) -> None:
        """Stop an unnamed actor whose spawn timed out, because no caller has a ref to it."""
        ref = self._host.kinds.ref_by_name(row_id[0], (SPAWNED, row_id[1]), "")
        with contextlib.suppress(CallError):
            await self.starter.stop(ref)

    async def find(self, name: str, key: Any, *, or_end: bool = False) -> tuple[Identity | None, str | None]:
        """Wait until a spawned actor has a host and return ``(host, None)``, or ``(None, reason)`` if it has ended.

        With `or_end`, an actor that is waiting for a host is ended permanently.
        """
        row_id = name, str(key[1])
        reply = await self._ask(row_id, "where", [*row_id], or_end)
        if reply[0] == "gone":
            return None, reply[1]
        host = reply[1], reply[2]
        self._learn(row_id, host)
        return host, None

    async def ended(self, row_id: RowId, host: Identity, reason: str) -> None:
        """Report the permanent end of a local actor, and wait until all replicas have it."""
        if self._has_say(row_id):
            await self._ask(row_id, "row_ended", [*row_id], [*host], reason)

    async def released(self, row_id: RowId, host: Identity) -> None:
        """Hand over an actor that this leaving node has stopped, and wait until it is on its new host."""
        if not self._has_say(row_id):
            return
        reply = await self._ask(row_id, "row_released", [*row_id], [*host])
        if reply[0] == "located":
            self._learn(row_id, (reply[1], reply[2]))

    async def noted(self, row_id: RowId, host: Identity, notes: Notes) -> bool:
        """Store a local actor's notes in its row. Return False if `host` may no longer write them."""
        if not self._has_say(row_id):
            return False
        reply = await self._ask(row_id, "row_noted", [*row_id], [*host], notes.to_wire())
        return bool(reply[0] == "noted")

    def _has_say(self, row_id: RowId) -> bool:
        """Return whether a row's leader accepts updates from this node. Others accept none from a limited node."""
        return not self._is_limited or self.keepers(partition_of_path(row_id[1]))[:1] == (self._host.node_id,)

    def _learn(self, row_id: RowId, host: Identity) -> None:
        self.locations.learn(row_id[0], (SPAWNED, row_id[1]), host)

    async def _ask(self, row_id: RowId, verb: str, *args: Any) -> list[Any]:
        """Send a request to the leader of a row, and retry until a leader replies."""
        partition = partition_of_path(row_id[1])
        while True:
            copies = self._leader.copies
            if copies.view is None:  # between two incarnations of this node
                await self._host.wait_for_view(RETRY)
                continue
            leader = copies.keepers(partition)[0]
            try:
                reply = await self._system.call(leader, verb, *args)
            except NotAllowed as error:
                what = display(row_id[0], (SPAWNED, row_id[1]))
                why = f"it cannot be asked where {what} is: {error}"
                raise Unreachable(why, certainty=NOT_SENT, actor=what, node=leader) from None
            except CallError as error:
                self._host.log.debug("a keeper did not answer", peer=leader, verb=verb, error=str(error))
                await self._host.wait_for_view(RETRY)
                continue
            if reply is not None:
                return reply  # type: ignore[no-any-return]
            await self._host.wait_for_view(AGAIN)

    # ---- being asked -------------------------------------------------------------------------------

    async def _on_claim(self, asker: str, wish: list[Any], is_held: bool) -> list[Any] | None:
        row = row_from_wire(wish)
        if "@" in row.id[0] and not self._host.kinds.named(row.id[0]).is_here:
            await self._fetch_class(row.id[0], asker)
        token = next(self._tokens)
        return await self._answered(token, self._leader.claim(token, row, monotonic(), is_held=is_held))

    async def _on_where(self, row_id: list[str], or_end: bool) -> list[Any] | None:
        token = next(self._tokens)
        found = self._leader.where(token, (row_id[0], row_id[1]), monotonic(), or_end=or_end)
        return await self._answered(token, found)

    async def _on_awaits(self, row_id: list[str]) -> list[Any]:
        nodes, part = self._leader.awaited((row_id[0], row_id[1]))
        return [[*nodes], part]

    async def _on_ended(self, row_id: list[str], host: list[Any], reason: str) -> list[Any] | None:
        token = next(self._tokens)
        who = row_id[0], row_id[1]
        return await self._answered(token, self._leader.ended(token, who, (host[0], host[1]), reason, monotonic()))

    async def _on_released(self, row_id: list[str], host: list[Any]) -> list[Any] | None:
        token = next(self._tokens)
        who = row_id[0], row_id[1]
        return await self._answered(token, self._leader.released(token, who, (host[0], host[1]), monotonic()))

    async def _on_noted(self, row_id: list[str], host: list[Any], notes: list[Any] | None) -> list[Any] | None:
        token = next(self._tokens)
        who, run = (row_id[0], row_id[1]), (host[0], host[1])
        noted = self._leader.noted(token, who, run, notes_from_wire(notes), monotonic())
        return await self._answered(token, noted)

    async def _answered(self, token: int, effects: list[Effect]) -> list[Any] | None:
        """Execute a request's effects and return its reply as plain values; None if the caller has to retry."""
        answer: asyncio.Future[Reply] = self._host.loop.create_future()
        self._answers[token] = answer
        self._carry_out(effects)
        try:
            async with asyncio.timeout(PATIENCE):
                reply = await answer
        except TimeoutError:
            self._leader.give_up(token)
            return None
        finally:
            self._answers.pop(token, None)
        match reply:
            case Claimed(row, is_new):
                return ["claimed", row.to_wire(), is_new]
            case Located(host):
                return ["located", *host]
            case Gone(reason):
                return ["gone", reason]
            case Unplaced(why):
                return ["unplaced", why]
            case Noted():
                return ["noted"]
            case Moved():
                return None

    # ---- choosing a host ---------------------------------------------------------------------------

    async def _place(self, row: Row, is_new: bool) -> None:
        try:
            host = await self._choose(row)
        except CallError as error:
            why = str(error.args[0])
            if is_new and error.node is None:
                self._carry_out(self._leader.unplaceable(row.id, why, monotonic()))
            else:
                self._carry_out(self._leader.placed(row.id, None, why, monotonic()))
            return
        member = self._host.kinds.members.get(host)
        identity = None if member is None else member.identity
        self._carry_out(self._leader.placed(row.id, identity, f"node {host} has left", monotonic()))

    async def _choose(self, row: Row) -> str:
        """Return the id of the node that should run an actor.

        Raises:
            CallError: If no node is suitable now. The error's `node` is set if waiting for a node may help.
        """
        kinds = self._host.kinds
        kind = kinds.named(row.id[0])
        key = SPAWNED, row.id[1]
        placement = placement_of(self._host.codec.unpack(row.spec)[1])
        ids = kinds.hosts(kind)
        if isinstance(placement, Near):
            try:
                near = await self.locate(placement.ref)
            except CallError:
                pass  # the other actor has ended or has no host: fall back to the ring
            else:
                if await self.is_full(near):
                    return near
        elif isinstance(placement, LeastLoaded) and ids:
            loads = await asyncio.gather(*(self._system.call(node, "load") for node in ids), return_exceptions=True)
            known = [(load, node) for load, node in zip(loads, ids, strict=True) if isinstance(load, int)]
            for _, node in sorted(known):
                if await self.is_full(node):
                    return node
        elif isinstance(placement, Labels):
            wanted = dict(placement.wanted)
            members = kinds.members
            fitting = [node for node in ids if wanted.items() <= dict(members[node].labels).items()]
            if not fitting:
                raise Unreachable(
                    f"no member that hosts {kind.name} carries the labels {wanted}: start a node with "
                    f"Node(labels={wanted})",
                    certainty=NOT_SENT,
                    actor=display(kind.name, key),
                    node="one with these labels",
                )
            ids = tuple(fitting)
        if not ids:
            return kinds.owner(kind, key, None)  # raises the error for a class that no member hosts
        while ids:
            node = owners_of(ids)[partition_of(key_hash(kind.name, key))]
            if await self.is_full(node):
                return node
            ids = tuple(other for other in ids if other != node)
        raise Unreachable(
            f"only limited nodes host {kind.name}, and they run no spawned actors: import its module on a node that "
            f"has the cluster's secret",
            certainty=NOT_SENT,
            actor=display(kind.name, key),
        )

    async def is_full(self, node: str) -> bool:
        """Return whether a member has a valid, unlimited credential, as spawning and watching require.

        Raises:
            CallError: If the member has not presented its certificate yet and does not reply.
        """
        peers, member = self._system.peers, self._host.kinds.members.get(node)
        if peers.is_over(node):
            return False
        if member is None or member.has_secret or node == self._host.node_id:
            return True
        if not peers.is_up(node):
            await self._system.call(node, "load")
        return not peers.is_limited(node)

    async def locate(self, ref: ActorRef, *, afresh: bool = False) -> str:
        """Return the id of the member where an actor runs or would be activated. `afresh` bypasses the cache.

        Raises:
            HasEnded: If a spawned actor has ended.
            CallError: If the leader of its row cannot be queried.
        """
        kinds = self._host.kinds
        name, key, hint = ref._type_name, ref._key, ref._node
        if hint is None:
            await self._host.hosted(kinds.named(name))
            return kinds.owner(kinds.named(name), key, None)
        known = None if afresh else self.locations.of(name, key, hint)
        if known is not None:
            return known
        host, _ = await self.find(name, key)
        if host is None:
            raise HasEnded(
                f"{display(name, key)} ran on node {hint}, and has ended; spawn it again",
                certainty=NOT_SENT,
                actor=display(name, key),
                node=hint,
            )
        return host[0]

    # ---- starting ----------------------------------------------------------------------------------

    async def _begin(self, order: Begin) -> None:
        rows = [row.to_wire() for row in order.rows]
        kin = [[*row_id, [child.to_wire() for child in children]] for row_id, children in order.kin.items()]
        held = [[*row_id] for row_id in sorted(order.held)]
        view = self._leader.copies.view
        number = 0 if view is None else view.number
        try:
            outcomes = await self._system.call(
                order.host[0], "begin", self._host.node_id, number, rows, kin, held, order.is_restart
            )
        except CallError as error:
            self._host.log.debug("a node did not start what it should", peer=order.host[0], error=str(error))
            await self._host.wait_for_view(RETRY)
            self._leader.unanswered(order.host)
            self._carry_out(())
            return
        done = {(name, path): why for name, path, why in outcomes}
        self._carry_out(self._leader.begun(order.host, done, monotonic()))

    async def _on_begin(
        self, sender: str, view: int, rows: list[Any], kin: list[Any], held: list[Any], is_restart: bool
    ) -> list[list[Any]]:
        """Start actors for their leader. Return each row id with None, or with the reason for its failure."""
        known = self._leader.copies.view
        if known is None or view < known.number:
            raise CallError(f"node {self._host.node_id} has another view", certainty=NOT_SENT)
        families = {(name, path): [row_from_wire(child) for child in children] for name, path, children in kin}
        down = {(name, path) for name, path in held}
        outcomes: list[list[Any]] = []
        for parts in rows:
            row = row_from_wire(parts)
            if is_restart:
                await self._take_time()
            if "@" in row.id[0] and not self._host.kinds.named(row.id[0]).is_here:
                await self._fetch_class(row.id[0], sender)
            cells = self._host.kinds.named(row.id[0]).cells
            why = (
                None if not self._host.is_leaving or (SPAWNED, row.id[1]) in cells else LEAVES
            )
            if why is None:
                try:
                    await self.starter.begin(row, families.get(row.id, []), is_held=row.id in down)
                except (RingcastError, CodecError) as error:
                    why = str(error)
            outcomes.append([*row.id, why])
        return outcomes

    async def _take_time(self) -> None:
        """Wait until the rate limit allows another restart."""
        async with self._pace:
            now = monotonic()
            since, count = self._started
            if now - since >= STARTS_EVERY:
                self._started = now, 1
                return
            if count < self._starts:
                self._started = since, count + 1
                return
            pause = since + STARTS_EVERY - now
            await asyncio.sleep(pause)
            late = monotonic() - now - pause
            self._starts = max(self._starts // 2, STARTS_MIN) if late > LAG else min(self._starts * 2, STARTS)
            self._started = monotonic(), 1


def placement_to_wire(placement: Placement) -> list[Any]:
    """Encode a placement as plain values."""
    match placement:
        case Labels(wanted):
            return ["labels", [[*label] for label in wanted]]
        case Near(ref):
            return ["near", ref]
        case _:
            return [type(placement).__name__.lower()]


def placement_of(parts: list[Any]) -> Placement | None:
    """Decode a placement. Return None for ring and local placement, which need no special handling."""
    match parts:
        case ["labels", wanted]:
            return Labels(**dict(wanted))
        case ["near", ref]:
            return Near(ref)
        case ["leastloaded"]:
            return LeastLoaded()
        case _:
            return None
