"""Creates spawned actors, finds them by name, and stops them.

A spawned actor's registry row says where it runs and how to restart it if that node leaves or is lost. The row's
leader keeps names unique. Only an unnamed, node-local actor has no row.

`registry.leader` decides about relocation. `children` decides about failures, and `supervisor_side` acts on that.
`declaring` creates the children that a supervisor lists.
"""

from __future__ import annotations

import asyncio
import contextlib
import itertools
import math
import os
from collections import Counter
from collections.abc import Awaitable, Callable, Coroutine, Iterable
from dataclasses import replace
from functools import partial
from typing import TYPE_CHECKING, Any, TypeVar, cast

from ringcast.clock import monotonic
from ringcast.errors import (
    NOT_SENT,
    ActorStopped,
    CallError,
    CallTimeout,
    CodecError,
    NodeStopped,
    RingcastError,
    Unreachable,
)

from ....actors.actor import actor_type
from ....actors.placement import Local, Placement, check_on
from ....actors.props import Props, props
from ....actors.ref import (
    POOL,
    SPAWNED,
    ActorRef,
    child_name,
    display,
    is_spawned,
    ref_class,
    require_ref,
    spawned_path,
    unknown_messages,
)
from ....actors.supervision import PERMANENT, TEMPORARY, TRANSIENT, Restart
from ....actors.supervisor import Supervisor
from ....discovery.member import Identity
from ...activation.cell import Cell
from ...activation.context.activation_context import open_transaction
from ...activation.lifecycle.life import FENCED, LifeState
from ...registry.claim_ids import new_claim_id
from ...registry.host_choice import placement_to_wire
from ...registry.rows import NONE, Notes, Row, RowId
from ...routing.node_calls import AT_ONCE, NodeCalls, TryAgain
from ...transport import rpc
from ..declaration import NO_OPTIONS, ChildDeclaration, ChildOptions
from ..rejoining.stop_log import origin_in
from ..rejoining.tree_changes import MERGED
from ..spawn_state import SpawnState, require_spawn_state, spawn_state_of
from ..trees.moved_children import orders_children
from .arguments import arguments_in, changed_argument, fits

T = TypeVar("T")

RETRY_DELAY = 0.02
"""Seconds between retries while the registry catches up with an actor that has just ended or moved."""

LEAVE_DELAY = 1.0
"""Seconds for which a leaving node may remain a member after closing its connections."""

LOOKUP_GRACE = 0.5
"""Seconds that the last member to leave waits for a location. An actor without a host cannot get one any more."""

REPORT_TIMEOUT = 5.0
"""Seconds that `stop` waits for the registry and the supervisor to acknowledge an actor's end."""

END_BURST = 100
END_LINGER = 0.005
"""Once supervisors have stopped `END_BURST` children in a row, their ends are reported together, at this interval."""

_FINISHED = "ended", TRANSIENT

if TYPE_CHECKING:
    from ...activation.host import Host
    from ...activation.placement.hosted_classes import HostedClass
    from ...routing.router import Router
    from ..lifecycle import ActorLifecycle


class Spawner:
    """Starts and ends the spawned actors of one node."""

    def __init__(self, host: Host, router: Router, system: NodeCalls, lifecycle: ActorLifecycle) -> None:
        """Register the requests that other nodes may send about spawned actors."""
        self._host = host
        self._lifecycle = lifecycle
        self._registry = lifecycle.registry
        self.locate = lifecycle.registry.locate
        self._router = router
        self._system = system
        self._local_arguments: dict[str, tuple[tuple[Any, ...], dict[str, Any]]] = {}
        self.unfinished: Counter[ActorRef] = Counter()
        """The children that their parents already know, but the registry may not, because their spawns still run."""
        self._ended: dict[RowId, str] = {}
        """The claim ids of local actors whose end the registry has not acknowledged yet."""
        self._reports: dict[RowId, asyncio.Task[None]] = {}
        self._claims = itertools.count()
        self._end_batch: asyncio.Event | None = None
        self._burst = 0, -math.inf
        """The number of children that supervisors have stopped in quick succession, and the time of the last."""
        self._last_parent: ActorRef | None = None
        self._host_waits: dict[asyncio.Timeout, None] = {}
        """The timeout of each wait for an actor to get a host, so `refuse_spawns` can expire them."""
        system.serve(rpc.RESPAWN, self._on_respawn)
        system.serve(rpc.HAS, self._on_has)
        system.serve(rpc.LOAD, self._on_load)

    # ---- on the spawner's node -------------------------------------------------------------------

    async def spawn(
        self,
        props: Props[Any],
        name: str | None,
        restart: Restart,
        on: Placement | None,
        parent: Cell | None,
        *,
        shutdown: float | None = None,
        wait: bool = False,
    ) -> ActorRef:
        """Start an actor, or return the live actor of that name; see `Node.spawn` and `Supervisor.add_child`."""
        if not isinstance(props, Props):
            raise TypeError(f"spawn takes props(Worker, …), not {props!r}")
        if not isinstance(restart, Restart):
            raise TypeError(f"restart={restart!r}: it takes PERMANENT, TRANSIENT or TEMPORARY")
        if name is not None and (not isinstance(name, str) or not 0 < len(name) <= 200):
            raise TypeError(f"name={name!r}: a spawned actor's name is a string of 1 to 200 characters")
        check_on(on)
        kind = self._host.kinds.of(actor_type(props.cls))
        await self._host.wait_until_hosted(kind)
        key = key_of(parent, name)
        ref = self.ref(kind, key)
        was_child = parent is not None and parent.children is not None and ref in parent.children
        placement = on if on is not None else kind.actor.options.placement
        transaction, stands_by = open_transaction(), self._host.kinds.stands_by
        if wait and transaction is not None:
            raise TypeError("add_child(wait=True) cannot wait in a durable turn, whose children start once it is saved")
        if (transaction is not None or stands_by) and not isinstance(placement, Local):
            # Copy the arguments now, because the caller may change them before the actor starts.
            codec = self._host.codec
            args, kwargs = cast("tuple[Any, Any]", codec.copy(codec.props_arguments(props.args, props.kwargs)))
            props = replace(props, args=tuple(args), kwargs=kwargs)
        self.add_child(parent, ref, restart, is_up=False, is_named=name is not None)
        terms = ChildOptions(shutdown=shutdown) if shutdown is not None else NO_OPTIONS
        if parent is not None and name is not None and orders_children(parent.kind):
            terms = self._lifecycle.declarer.added(parent, ref, terms, is_new=not was_child)
        found = None if was_child else parent
        self.unfinished[ref] += 1
        bare = ChildDeclaration(kind.name, restart, terms)
        begin = partial(self._begin, ref, props, bare, on, parent, found, is_named=name is not None, wait=wait)
        if transaction is not None:
            transaction.defer(partial(self._begin_deferred, begin, ref), partial(self._finish, ref, found))
            return ref
        if stands_by:  # a lifespan must not wait: the platform ends the old replica only once this one listens
            self._registry.postpone((kind.name, key[1]), self._begin_as_member(begin, ref))
            return ref
        return await begin()

    async def _begin_as_member(self, begin: Callable[[], Awaitable[ActorRef]], ref: ActorRef) -> None:
        with contextlib.suppress(NodeStopped):
            while self._host.kinds.stands_by:
                await self._host.wait_for_view(LOOKUP_GRACE)
            await self._begin_deferred(begin, ref)

    async def _begin(
        self,
        ref: ActorRef,
        props: Props[Any],
        declaration: ChildDeclaration,
        on: Placement | None,
        parent: Cell | None,
        new_parent: Cell | None,
        *,
        is_named: bool,
        wait: bool,
    ) -> ActorRef:
        """Create or find the actor. `new_parent` is set if this spawn added it to that parent's children."""
        try:
            declaration = self.encoded(declaration, props, on)
            is_held = wait and new_parent is not None
            where, is_new = await self.create(ref, props, declaration, parent, is_named=is_named, is_held=is_held)
        except BaseException:
            self._finish(ref, new_parent)
            raise
        self._finish(ref, None)
        if where is None and parent is not None:
            self._lifecycle.supervisors.away(parent, ref, is_expected=False)
        if is_held and is_new and parent is not None:
            await self._lifecycle.first_starts.wait(parent, ref, where)
        if where is not None and not is_new and not declaration.is_local and ref._type_name != POOL:
            await self._compare_arguments(ref, where, declaration.spec)
        if parent is not None and parent.spawn_state is not None:
            # the spawn may have taken the child's name out of `removed`
            await self._lifecycle.notes.write(require_spawn_state(parent))
        if where is not None and not is_new and parent is not None and await self.is_up(ref, where):
            children = self._lifecycle.supervisors.ensure_children(parent)
            self._lifecycle.supervisors.execute(parent, children, children.up(ref, monotonic()))
        return self.ref(self._host.kinds.named(ref._type_name), ref._key, where)

    async def _compare_arguments(self, ref: ActorRef, where: str, spec: bytes) -> None:
        """Warn if a spawn has found an actor with other arguments."""
        changed = None
        if self._lifecycle.offers(where, rpc.RESPAWN):
            with contextlib.suppress(CallError):
                changed = await self._system.call(where, rpc.RESPAWN(ref._type_name, ref._key, spec))
        if changed:
            self._host.log.warning(
                "spawn has found a running actor of this name, which keeps its other arguments: stop it first, or "
                "declare it in a Supervisor, whose children follow the code",
                actor=display(ref._type_name, ref._key),
                differs=changed,
            )

    async def _begin_deferred(self, begin: Callable[[], Awaitable[ActorRef]], ref: ActorRef) -> None:
        """Run a spawn that was deferred. No caller is waiting, so a failure becomes a dead letter."""
        try:
            await begin()
        except RingcastError as error:
            self._host.dead.record(unknown_messages(ref._type_name, "spawn"), ref._key, error)

    def _finish(self, ref: ActorRef, parent: Cell | None) -> None:
        """End a spawn. If it has failed, `parent` is the actor that must forget the child."""
        self.unfinished[ref] -= 1
        if not self.unfinished[ref]:
            del self.unfinished[ref]
        if parent is not None:
            children = self._lifecycle.supervisors.ensure_children(parent)
            self._lifecycle.supervisors.execute(parent, children, children.gone(ref))

    async def supervise(self, cls: type[Any], name: str | None) -> ActorRef:
        """Start a supervisor once for the cluster; see `Node.supervise`."""
        if not (isinstance(cls, type) and issubclass(cls, Supervisor)):
            raise TypeError(
                f"supervise takes a subclass of ringcast.Supervisor, not {cls!r}; for other actors use spawn"
            )
        return await self.spawn(props(cls), cls.__name__ if name is None else name, PERMANENT, None, None)

    def _cannot_travel(self, props: Props[Any]) -> CodecError:
        """Return an error that names the constructor argument that cannot be encoded."""
        error = self._host.codec.explain_arguments(props.args, props.kwargs)
        what = f"props({props.cls.__qualname__}, …): {error}; with on=Local() it need not be encoded"
        return CodecError(what, error.path)

    def encoded(self, declaration: ChildDeclaration, props: Props[Any], on: Placement | None) -> ChildDeclaration:
        """Return a declaration with its spec. Raise `CodecError` if an argument must travel and cannot."""
        kind, codec = self._host.kinds.named(declaration.type_name), self._host.codec
        placement = on if on is not None else kind.actor.options.placement
        cannot_travel = self._host.kinds.hosts(kind) == (self._host.node_id,) and kind.actor.by_value
        is_local = isinstance(placement, Local) or (cannot_travel and not kind.actor.can_travel)
        try:
            packed = b"" if is_local else codec.with_scripts().pack([*codec.props_arguments(props.args, props.kwargs)])
        except CodecError:
            raise self._cannot_travel(props) from None
        spec = codec.pack([packed, placement_to_wire(placement)])
        return ChildDeclaration(kind.name, declaration.restart, declaration.terms, spec, is_local)

    async def create(
        self,
        ref: ActorRef,
        props: Props[Any],
        declaration: ChildDeclaration,
        parent: Cell | None,
        *,
        is_named: bool,
        is_held: bool,
    ) -> tuple[str | None, bool]:
        """Create an actor, unstarted if `is_held`. Return the id of its node, if any, and whether it is new."""
        kind, args, kwargs = self._host.kinds.named(ref._type_name), props.args, props.kwargs
        restart, is_local = declaration.restart, declaration.is_local
        parent_id = None if parent is None else (parent.kind.name, parent.key)
        # These come back after a fence, unless they were stopped; see `revival`.
        is_added = parent is not None and parent.kind.supervises and declaration.terms.is_declared is False
        may_return = is_named and not is_local and restart is not TEMPORARY and (parent is None or is_added)
        if may_return:
            await self._lifecycle.stop_exchange.copied()
        me = self._registry.me
        assert me is not None, "a running node is in its own view"
        if is_local and not is_named:
            self._start(kind, ref._key, SpawnState(args, kwargs, restart, self._parent_ref(parent_id), is_down=is_held))
            return me[0], True
        parent_state = spawn_state_of(parent)
        ends_with_parent = None if is_named or parent_state is None else parent_state.outlives_its_node
        claim_id = new_claim_id(me, next(self._claims), ends_with_parent=ends_with_parent)
        if may_return:
            claim_id = str(self._lifecycle.stop_exchange.new_origin((kind.name, ref._key), claim_id))
        row_id = kind.name, ref._key[1]
        row = Row(
            row_id,
            declaration.spec,
            restart,
            parent_id,
            is_named,
            is_local,
            claim_id,
            me if is_local else None,
            (0, 0),
            notes=self._first_notes(row_id, declaration.terms, parent),
        )
        if is_local:
            self._local_arguments[row.claim] = args, kwargs

        async def claim() -> tuple[str | None, bool] | TryAgain:
            if self._is_last():
                raise self._no_host(kind.name, ref._key)
            where, is_new = await self._registry.claim(row, is_held=is_held)
            if where is None or is_new or await self.is_up(ref, where[0]) is not None:
                return None if where is None else where[0], is_new
            return TryAgain()  # the leader does not know yet that the actor has ended

        try:
            where, is_new = await self._system.repeat(claim, RETRY_DELAY, despite=())
        finally:
            self._local_arguments.pop(row.claim, None)
        if may_return and parent is None:
            await self._lifecycle.revival.remember(row, where, is_new=is_new)
        return where, is_new

    def _first_notes(self, child: RowId, terms: ChildOptions, parent: Cell | None) -> Notes:
        """Return the notes for a new row. An inner supervisor gets back what it had before its tree was fenced."""
        state = spawn_state_of(parent)
        if state is None or not terms.is_declared or not state.removed or not (marks := state.take_marks_for(child)):
            return terms.notes
        self._lifecycle.notes.note(state)
        return replace(terms.notes, removed=terms.notes.removed + marks)

    async def add_again(self, parent: Cell, ref: ActorRef, row: Row) -> None:
        """Start a child that was added to an earlier activation of `parent`, from the row that it had then."""
        self.add_child(parent, ref, row.restart, is_up=False)
        self._lifecycle.declarer.added(parent, ref, NO_OPTIONS, is_new=True)
        self.unfinished[ref] += 1
        try:
            host, _ = await self._registry.claim(row, is_held=False)
        except BaseException:
            self._finish(ref, parent)
            raise
        self._finish(ref, None)
        if host is None:
            self._lifecycle.supervisors.away(parent, ref, is_expected=False)
        await self._lifecycle.notes.write(require_spawn_state(parent))

    async def _wait_for_host(self, ref: ActorRef, request: Awaitable[T]) -> T:
        """Await a registry request that needs the actor to have a host, in a way that `refuse_spawns` can interrupt.

        Raises:
            NodeStopped: After `LOOKUP_GRACE` seconds, once this node is leaving and no other member remains.
        """
        limit = asyncio.timeout(None)
        try:
            async with limit:
                self._host_waits[limit] = None
                if self._is_last():
                    limit.reschedule(self._host.loop.time() + LOOKUP_GRACE)
                return await request
        except TimeoutError:
            if not limit.expired():
                raise
            raise self._no_host(ref._type_name, ref._key) from None
        finally:
            self._host_waits.pop(limit, None)

    def _no_host(self, name: str, key: Any) -> NodeStopped:
        what, node = display(name, key), self._host.node_id
        why = f"{what} was not started: node {node} leaves, and there is no other that could run it"
        return NodeStopped(why, certainty=NOT_SENT, actor=what, node=node)

    def _is_last(self) -> bool:
        """Return whether this node is leaving and no member can take over its actors."""
        return self._host.is_leaving and not self.has_successors()

    def refuse_spawns(self) -> None:
        """Fail the pending spawns and supervisors' lookups if this node is leaving and no other member remains."""
        if self._is_last():
            self._registry.requests.fail_claims(lambda row_id: self._no_host(row_id[0], (SPAWNED, row_id[1])))
            for limit in self._host_waits:
                if limit.when() is None:
                    limit.reschedule(self._host.loop.time() + LOOKUP_GRACE)

    async def is_up(self, ref: ActorRef, where: str) -> bool | None:
        """Return whether an actor is up on a node; None if it is not there, or the node does not reply."""
        try:
            return await self._system.call(where, rpc.HAS(ref._type_name, ref._key))
        except CallError:
            return None

    def add_child(
        self, parent: Cell | None, ref: ActorRef, restart: Restart, *, is_up: bool, is_named: bool = True
    ) -> None:
        """Add a child to its parent's children."""
        if parent is None:
            return
        children = self._lifecycle.supervisors.ensure_children(parent)
        if children.is_closing:
            raise ActorStopped(
                f"{parent.name} is about to end, and starts no more children",
                certainty=NOT_SENT,
                actor=parent.name,
                node=self._host.node_id,
            )
        if parent.spawn_state is not None and (spawn_state := require_spawn_state(parent)).removed:
            spawn_state.set_removed(child_name(parent.me, ref), is_removed=False)
        children.add(ref, restart, is_up=is_up, is_named=is_named)

    def ref(self, kind: HostedClass, key: Any, node: str | None = None) -> ActorRef:
        """Return the ref of a spawned actor that is on `node`, by default on this one."""
        return ref_class(kind.actor)(self._router, kind.name, key, node or self._host.node_id)

    async def stop(self, ref: Any, *, supervisors_reason: str | None = None) -> None:
        """Stop an actor permanently and wait until it has ended. A keyed actor is deactivated.

        A supervisor gives its reason. Its order is repeated until the actor has ended, whatever fails.
        """
        target = require_ref(ref, "stop")
        name, key = target._type_name, target._key
        is_insistent = supervisors_reason is not None
        order = (
            rpc.STOP(name, key) if supervisors_reason is None else rpc.STOP_CHILD(name, key, supervisors_reason, True)
        )
        if target._node is None:
            await self._stop_keyed(name, key, order)
            return
        where = self._registry.known_host(target)
        last: str | None = None

        async def attempt() -> TryAgain | None:
            nonlocal where, last
            if where is None or where == last:
                host, _ = await self._registry.find(name, key, or_end=True)
                if host is None:
                    if not is_insistent:
                        await self._stop_name((name, key))
                    return None
                if host[0] == last:  # the leader does not know yet that the actor has left that node
                    await self._host.wait_for_view(RETRY_DELAY)
                where = host[0]
            is_again, last = where == last, where
            try:
                return AT_ONCE if await self._system.call(where, order) is None else None
            except CallError as error:
                if is_insistent or where not in self._host.kinds.members:
                    return TryAgain()
                if isinstance(error, CallTimeout) and await self._answers(where):
                    return TryAgain()  # a tree takes its time, but each of its steps has a limit
                if is_again or not isinstance(error, Unreachable):
                    raise
                return TryAgain(LEAVE_DELAY)

        await self._system.repeat(attempt, RETRY_DELAY, despite=())

    async def _stop_keyed(self, name: str, key: Any, order: rpc.Request[Any]) -> None:
        kind, stop_exchange = self._host.kinds.named(name), self._lifecycle.stop_exchange
        last_stop_ms = stop_exchange.log.time_for((name, key), 0)
        await self._system.call(self._host.kinds.owner(kind, key, None), order)
        is_recorded = stop_exchange.log.time_for((name, key), 0) != last_stop_ms
        # Only three nodes know that an actor keeps running, and all of them may be on the other side of a split.
        if self._lifecycle.revival.may_be_split and not is_recorded and not kind.is_durable:
            await self._stop_name((name, key))

    async def _stop_name(self, actor: tuple[str, Any]) -> None:
        """Record the stop of an actor that runs nowhere here, because a node that is away could bring it back."""
        stop_exchange = self._lifecycle.stop_exchange
        stop_exchange.record(actor, None, after_ms=self._lifecycle.revival.spawned_at_ms(actor))
        await stop_exchange.announced()

    async def _answers(self, node: str) -> bool:
        with contextlib.suppress(CallError):
            await self._system.call(node, rpc.LOAD(), seconds=min(REPORT_TIMEOUT, self._system.timeout))
            return True
        return False

    async def locate_relative(self, ref: ActorRef, *, afresh: bool = False) -> str:
        """Locate a child or a supervisor. Raise `NodeStopped` if it waits for a host while all members are leaving."""
        if not afresh and ref._node and (known := self._registry.known_host(ref)):
            return known
        return await self._wait_for_host(ref, self.locate(ref, afresh=afresh))

    # ---- on the actor's node ---------------------------------------------------------------------

    def confirm(self, row: Row) -> bool:
        """Return whether this node already has the actor of a row, or is reporting its end."""
        known = spawn_state_of(self._host.kinds.named(row.id[0]).cells.get((SPAWNED, row.id[1])))
        if known is None or known.row is None or known.row.claim != row.claim:
            return self._ended.get(row.id) == row.claim
        known.row = row
        self._lifecycle.notes.note(known)  # a leader of an earlier release has not stored a new spec
        return True

    async def begin(self, row: Row, children: Iterable[Row] | None, *, is_held: bool, is_restart: bool) -> None:
        """Create the cell of a spawned actor at the request of its row's leader.

        Raises:
            CodecError: If this node cannot decode the arguments.
            Unreachable: If this node does not host the class.
            NodeStopped: If the incarnation that the row names has ended or is leaving.
        """
        kinds, key = self._host.kinds, (SPAWNED, row.path)
        kind = kinds.named(row.type_name)
        inherited = None
        if children is not None and kind.is_here:
            inherited = await self._lifecycle.supervisors.restore_children(kind, key, children)
        while (cell := kind.cells.get(key)) is not None and (
            cell.spawn_state is None
            or (held := require_spawn_state(cell).row) is None
            or (cell.life.is_ending_permanently and held.claim != row.claim)
        ):
            await self._host.wait_until_retired(cell)  # wait for the previous actor of this name to end
        if cell is not None:
            require_spawn_state(cell).row = row
            return
        if self._ended.get(row.id) == row.claim:
            return  # the actor has already ended, and that report is in flight
        if self._host.is_leaving or not self._registry.has_view or row.host != self._registry.me:
            raise NodeStopped(f"node {self._host.node_id} starts no more actors", certainty=NOT_SENT)
        args, kwargs = self._local_arguments.get(row.claim) or arguments_in(self._host.codec, row.spec)
        parent = self._parent_ref(row.parent)
        has_returned = is_restart and not is_held and row.is_named and self._lifecycle.returns.waits_for(parent)
        is_down = is_held or has_returned
        spawn_state = SpawnState(args, kwargs, row.restart, parent, spec=row.spec, is_down=is_down, row=row)
        cell = self._start(kind, key, spawn_state)
        cell.children = inherited or None
        if row.notes is not NONE:
            spawn_state.notes = row.notes
            self._lifecycle.watchers.resume(cell)
        is_first_start = not is_restart and not row.claim.endswith(MERGED)
        if not is_first_start and self._lifecycle.stop_exchange.is_stopped(row.actor, origin_in(row.claim)):
            cell.retire("stopped")  # another part of the cluster has stopped it, while it had no node in this one
        elif has_returned:
            self._lifecycle.returns.hold(cell)

    def _parent_ref(self, parent: tuple[str, Any] | None) -> ActorRef | None:
        """Return the ref for a parent's class name and key. Consecutive siblings share one."""
        if parent is None:
            return None
        name, key = parent
        ref = self._last_parent
        if ref is None or ref._key != key or ref._type_name != name:
            hint = self._host.node_id if is_spawned(key) else None
            ref = self._last_parent = self._host.kinds.ref_by_name(name, key, hint)
        return ref

    async def _on_respawn(self, name: str, key: Any, spec: bytes) -> str | None:
        """Name an argument in which a further spawn differs, once for each actor on this node.

        An actor whose constructor no longer takes its arguments could never start again, so it gets the new ones.
        """
        cell, codec = self._host.kinds.named(name).cells.get(key), self._host.codec
        state = spawn_state_of(cell)
        if cell is None or state is None or state.row is None or state.row.is_local or state.spec == spec:
            return None
        if not fits(cell.kind.actor.cls, (state.args, state.kwargs)):
            self._lifecycle.declarer.take_spec(cell, spec)
            await self._lifecycle.notes.write(state)
        elif not state.has_warned and (changed := changed_argument(codec, state.spec, spec, spec)):
            state.has_warned = True
            return changed
        return None

    # ---- ending and moving -----------------------------------------------------------------------

    def released(self, cell: Cell, reason: str) -> None:
        """Report that a spawned actor's cell was removed, because the actor has ended or is moving."""
        spawn_state, name, key = require_spawn_state(cell), cell.kind.name, cell.key
        me = self._registry.me
        self._registry.running.remove(spawn_state)
        self._router.routes.location_changed(name, key)
        self._lifecycle.first_starts.removed(cell)
        if reason == "leaving" and spawn_state.is_down and (spawn_state.event, spawn_state.restart) == _FINISHED:
            reason = "ended"  # before its supervisor could say so
        if spawn_state.outlives_its_node and (reason == FENCED or (reason == "leaving" and self.has_successors())):
            if reason == "leaving" and me is not None:
                assert spawn_state.row is not None, "an actor that outlives its node has a row"
                self._report(spawn_state.row, self._release(spawn_state, spawn_state.row, me))
            self._lifecycle.supervisors.moved(cell)
            self._lifecycle.watched.moved(name, key)
            return
        if spawn_state.row is None:
            self._registry.locations.record_stop(name, key)
        is_deliberate = reason not in (FENCED, "leaving") and not spawn_state.is_stopped_by_parent
        if is_deliberate and (origin := self._lifecycle.stop_exchange.origin_of(cell)) is not None:
            self._lifecycle.stop_exchange.record((name, key), origin)
        told = self._lifecycle.supervisors.released(cell, reason)
        self._lifecycle.watched.ended(name, key, reason)
        if spawn_state.row is not None and reason != FENCED and me is not None:
            self._ended[spawn_state.row.id] = spawn_state.row.claim
            batch = self._batch_for_end() if spawn_state.is_stopped_by_parent else None
            self._report(spawn_state.row, self._end(spawn_state.row, me, reason, told, batch))

    def _batch_for_end(self) -> asyncio.Event | None:
        """Return the event that an end waits for before it goes to the registry, if it is part of a burst."""
        (count, last), now = self._burst, monotonic()
        count = count + 1 if now - last < 10 * END_LINGER else 1
        self._burst = count, now
        if count <= END_BURST:
            return None
        if self._end_batch is None or self._end_batch.is_set():
            self._end_batch = asyncio.Event()
            self._host.loop.call_later(END_LINGER, self._end_batch.set)
        return self._end_batch

    async def _end(
        self, row: Row, me: Identity, reason: str, told: asyncio.Task[None] | None, batch: asyncio.Event | None
    ) -> None:
        if batch is not None:
            await batch.wait()
        await self._registry.ended(row.id, me, reason)
        if self._ended.get(row.id) == row.claim:
            del self._ended[row.id]
        await self._lifecycle.stop_exchange.announced()
        if told is not None:
            await asyncio.wait([told])

    async def _release(self, spawn_state: SpawnState, row: Row, me: Identity) -> None:
        await self._lifecycle.notes.write(spawn_state)
        await self._registry.released(row.id, me)

    def _report(self, row: Row, report: Coroutine[Any, Any, None]) -> None:
        task = self._reports[row.id] = self._host.background(report)

        def done(_: object) -> None:
            if self._reports.get(row.id) is task:
                del self._reports[row.id]

        task.add_done_callback(done)

    async def reported(self, name: str, key: Any) -> bool:
        """Return whether the registry and the supervisor know within `REPORT_TIMEOUT` that an actor has ended."""
        task = self._reports.get((name, key[1])) if is_spawned(key) else None
        is_hopeless = self._host.is_leaving and self._host.lease_watch.is_long_lost
        if task is not None and not is_hopeless:
            await asyncio.wait([task], timeout=REPORT_TIMEOUT)
        return task is None or task.done()

    async def handed_over(self, seconds: float) -> None:
        """Wait up to `seconds` until other members have taken over this leaving node's actors and rows.

        The wait ends early if the last successor leaves too, or if this node is fenced and so has nothing to hand over.
        """
        end = monotonic() + seconds
        while self.can_hand_over() and self._registry.has_view and (left := end - monotonic()) > 0:
            if self._reports:
                await asyncio.wait(list(self._reports.values()), timeout=min(left, RETRY_DELAY))
            elif self._registry.is_clear and self._lifecycle.locator.is_clear:
                return
            else:
                await self._host.wait_for_view(RETRY_DELAY)

    def can_hand_over(self) -> bool:
        """Return whether there are successors, and this node has not been cut off from them for long."""
        return self.has_successors() and not self._host.lease_watch.is_long_lost

    def has_successors(self) -> bool:
        """Return whether another member can take over this node's actors."""
        here = self._host.node_id
        return any(member.id != here and not member.leaving for member in self._host.kinds.members.values())

    def _start(self, kind: HostedClass, key: Any, spawn_state: SpawnState) -> Cell:
        if not kind.is_here:
            raise Unreachable(
                f"{display(kind.name, key)} cannot be started: node {self._host.node_id} {kind.why_not_here}",
                certainty=NOT_SENT,
                actor=display(kind.name, key),
                node=self._host.node_id,
            )
        cell = self._host.make_cell(kind, key)
        cell.spawn_state, cell.life = spawn_state, LifeState(is_spawned=True)
        self._registry.running.add(spawn_state)
        if self._host.spawned_while_fencing is not None:
            self._host.spawned_while_fencing.append(cell)
        if spawn_state.parent is None:
            self._lifecycle.supervisors.root.add(cell.me, spawn_state.restart)
        if spawn_state.is_down:
            cell.life.stay_down()
        else:
            cell.revive_at(monotonic())
        self._lifecycle.locator.started_here(kind, key)
        return cell

    async def _on_has(self, name: str, key: Any) -> bool | None:
        """Return whether an actor is up, or None if it is not here. An orphan is returned to its parent."""
        cell = self._host.kinds.named(name).cells.get(key)
        if cell is None or cell.life.is_ending_permanently:
            return None
        return self._lifecycle.supervisors.adopt(cell)

    async def _on_load(self) -> int:
        return self._host.count()


def key_of(parent: Cell | None, name: str | None) -> tuple[str, str]:
    """Return the key of a spawned actor, built from its parent's path and its own name."""
    above = "" if parent is None else spawned_path(parent.me) if parent.spawn_state is None else parent.key[1]
    return SPAWNED, f"{above}/{name if name is not None else os.urandom(6).hex()}"
