"""Makes a supervisor's children what its ``children()`` says, at each of its starts.

The code on the supervisor's node decides, also while two releases run. It creates the children that are missing, and
gives each of the others its declaration, which the child's node keeps for its next start and writes into its row. A
child that runs with other arguments is restarted; see `arguments`. `SupervisedChildren` stops those that are no longer
declared.

A start after a move differs from a restart in one thing: it leaves out the declarations that are *settled*. Those are
of children that have had their run, or in whose place another was added.
"""

from __future__ import annotations

import asyncio
import contextlib
from collections import deque
from collections.abc import Awaitable, Callable
from dataclasses import replace
from typing import TYPE_CHECKING, Any, cast

from ringcast.clock import monotonic
from ringcast.errors import CallError, CodecError

from ....actors.actor import actor_type
from ....actors.placement import LeastLoaded, Near
from ....actors.ref import ActorRef, child_name, display
from ....actors.supervision import PERMANENT, TEMPORARY, Restart
from ....actors.supervisor import ChildSpec, Supervisor, specs_of
from ...flow.slices import TASKS_PER_SLICE, UPDATE, Job, consume, run_to_end
from ...transport import rpc
from ..declaration import ChildDeclaration, ChildOptions
from ..spawn_state import require_spawn_state, spawn_state_of
from ..spawning.arguments import arguments_in, changed_argument, fits
from ..spawning.spawner import key_of

if TYPE_CHECKING:
    from ...activation.cell import Cell
    from ...activation.host import Host
    from ...routing.node_calls import NodeCalls
    from ..lifecycle import ActorLifecycle

DECLARING_MAX = 256
"""The number of declared children whose rows and cells are created concurrently. They still start one at a time."""

SECOND_LOOK = 1.1
"""Seconds between the two evaluations of ``children()``. A time in whole seconds has changed by then."""

SECOND_TURN = "ringcast:children"
"""The name of the turn in which the second evaluation runs. Like a notice, it is not forwarded after a move."""

_DECLARED = ChildOptions(is_declared=True)

_Suspect = tuple[ActorRef, bytes, bytes, bytes]
"""A child, and three specs: with which it runs, with which it ran before, and which it has been given now."""


class ChildDeclarer:
    """Carries out the declarations of one node's supervisors, and takes those for its actors."""

    def __init__(self, host: Host, system: NodeCalls, lifecycle: ActorLifecycle) -> None:
        """Install the request handlers."""
        self._host = host
        self._system = system
        self._lifecycle = lifecycle
        self._spawner = lifecycle.spawner
        self._supervisors = lifecycle.supervisors
        self._suspects: dict[tuple[Cell, int], list[_Suspect]] = {}
        """The children that wait for the second evaluation, by their supervisor's cell and epoch."""
        system.serve(rpc.REDECLARE, self._on_redeclare)
        system.serve(rpc.RENEW, self._on_renew)

    # ---- on the supervisor's node ----------------------------------------------------------------

    async def declare(self, cell: Cell, actor: Supervisor) -> None:
        """Start a supervisor's declared children in order, both kept and new ones."""
        children, spawn_state = self._supervisors.ensure_children(cell), spawn_state_of(cell)
        groups: list[deque[ChildSpec]] = [deque()]
        declarations: dict[str, ChildDeclaration] = {}
        declared: list[tuple[ActorRef, Restart]] = []

        def collect() -> Job:
            for spec in specs_of(actor, set()):
                declarations[spec.name] = self._bare(spec)
                if isinstance(spec.on or actor_type(spec.props.cls).options.placement, LeastLoaded | Near):
                    groups.extend((deque([spec]), deque()))  # its placement may depend on its earlier siblings
                else:
                    groups[-1].append(spec)
                yield UPDATE

        def is_due(child: tuple[ActorRef, Restart]) -> bool:  # asked twice, because a child may end meanwhile
            if spawn_state is None or not spawn_state.removed:
                return True
            name = child_name(cell.me, child[0])
            is_over = spawn_state.is_settled(name, declarations[name]) and not children.is_declared(child[0])
            is_over = is_over and (child[1] is not PERMANENT or name in children.by_name)  # unless its stand-in is lost
            return not (is_over or spawn_state.is_removed(name))

        async def create(spec: ChildSpec) -> None:
            bare = declarations[spec.name]
            ref = self._spawner.ref(self._host.kinds.named(bare.type_name), key_of(cell, spec.name))
            if not is_due((ref, spec.restart)):
                return
            is_settled = spawn_state is not None and spawn_state.is_settled(spec.name, bare)
            index = len(declared)
            declared.append((ref, spec.restart))
            declaration = declarations[spec.name] = self._spawner.encoded(bare, spec.props, spec.on)
            declared[index] = await self._find_or_create(cell, ref, spec, declaration, is_settled), spec.restart

        if spawn_state is not None:
            spawn_state.is_declaring = True
        try:
            await run_to_end(collect())
            if spawn_state is not None:
                spawn_state.declared = declarations
            for group in consume(groups):
                await _for_each(group, create)
            await self._supervisors.start_children(cell, children, filter(is_due, consume(declared)))
        finally:
            if spawn_state is not None:
                spawn_state.is_declaring = False

    def _bare(self, spec: ChildSpec) -> ChildDeclaration:
        terms = _DECLARED if spec.shutdown is None else ChildOptions(is_declared=True, shutdown=spec.shutdown)
        return ChildDeclaration(self._host.kinds.of(actor_type(spec.props.cls)).name, spec.restart, terms)

    async def _find_or_create(
        self, parent: Cell, ref: ActorRef, spec: ChildSpec, declaration: ChildDeclaration, is_settled: bool
    ) -> ActorRef:
        children, spawner = self._supervisors.ensure_children(parent), self._spawner
        kept = cast("ActorRef | None", children.get(ref))
        where = None if kept is None else self._lifecycle.registry.known_host(kept)
        if kept is not None and where is not None and await self._renew(parent, kept, where, spec, declaration):
            return kept
        if is_settled and spec.restart is not PERMANENT:
            return ref  # it may have ended just now, and must not be created again
        where, is_new = await spawner.create(ref, spec.props, declaration, parent, is_named=True, is_held=True)
        if is_new and where is not None:
            children.gone(ref)  # the record of a predecessor
        else:
            is_up = bool(where and await spawner.is_up(ref, where))
            spawner.add_child(parent, ref, spec.restart, is_up=is_up)
            if where is None:
                self._supervisors.away(parent, ref, is_expected=False)
            elif await self._renew(parent, ref, where, spec, declaration) and is_up:
                children.up(ref, monotonic())
        return spawner.ref(self._host.kinds.named(ref._type_name), ref._key, where)

    async def _renew(
        self, parent: Cell, ref: ActorRef, where: str, spec: ChildSpec, declaration: ChildDeclaration
    ) -> bool:
        """Give an existing child its declaration. Return False if it is not on that node, or cannot be reached."""
        name, key, props = ref._type_name, ref._key, spec.props
        with contextlib.suppress(CallError):
            if declaration.is_local and where == self._host.node_id:
                is_there = await self._on_renew(name, key, props.args, props.kwargs)
                return is_there and await self._on_redeclare(name, key, b"", *_rest_of(declaration)) is not None
            if not declaration.is_local and self._lifecycle.offers(where, rpc.REDECLARE):
                return await self.redeclare(parent, ref, where, declaration)
            args, kwargs = self._host.codec.props_arguments(props.args, props.kwargs)
            return await self._system.call(where, rpc.RENEW(name, key, args, kwargs))
        return False

    async def redeclare(self, parent: Cell, child: ActorRef, where: str, declaration: ChildDeclaration) -> bool:
        """Send a child its declaration, and have it restarted if it runs with other arguments.

        Returns:
            Whether the child is on that node.

        Raises:
            CallError: If the node does not reply.
        """
        request = rpc.REDECLARE(child._type_name, child._key, declaration.spec, *_rest_of(declaration))
        specs = await self._system.call(where, request)
        if specs and changed_argument(self._host.codec, specs[0], declaration.spec, declaration.spec):
            if (suspects := self._suspects.get((parent, parent.epoch))) is None:
                suspects = self._suspects[parent, parent.epoch] = []
                self._host.background(self._restart_changed(parent, parent.epoch))
            suspects.append((child, specs[0], specs[1], declaration.spec))
        return specs is not None

    async def _restart_changed(self, parent: Cell, epoch: int) -> None:
        """Evaluate ``children()`` again, between two turns, and restart the suspects whose arguments have changed."""
        await asyncio.sleep(SECOND_LOOK)
        suspects = self._suspects.pop((parent, epoch))

        async def look_again(actor: Supervisor) -> None:
            if parent.epoch == epoch:
                await run_to_end(self._compare(parent, actor, suspects))

        if parent.epoch == epoch and parent.actor is not None and parent.life.is_serving:
            parent.run_hook(replace(parent.kind.hooks["on_start"], name=SECOND_TURN, function=look_again))

    def _compare(self, parent: Cell, actor: Supervisor, suspects: list[_Suspect]) -> Job:
        children, by_name = self._supervisors.ensure_children(parent), dict[str, ChildSpec]()
        for spec in specs_of(actor, set()):
            by_name[spec.name] = spec
            yield UPDATE
        outdated: list[ActorRef] = []
        for child, running, earlier, first in suspects:
            found = by_name.get(child_name(parent.me, child))
            if found is not None and found.restart is not TEMPORARY and children.is_declared(child):
                second = self._spawner.encoded(self._bare(found), found.props, found.on).spec
                log = self._host.log.bind(actor=display(child._type_name, child._key), supervisor=parent.name)
                if changed := changed_argument(self._host.codec, running, first, second, earlier):
                    log.warning(
                        "a child restarts, because its declaration has changed",
                        differs=changed,
                        advice="if no release has changed it, make that value in the child's constructor",
                    )
                    outdated.append(child)
                elif changed := changed_argument(self._host.codec, running, first, second):
                    log.warning(
                        "an argument of a child has changed once more without a release on its node, so it applies "
                        "only at the child's next start: `ringcast restart` gives it one",
                        differs=changed,
                    )
            yield 10 * UPDATE
        for child in sorted(filter(children.is_declared, outdated), key=children.rank_of, reverse=True):
            self._supervisors.execute(parent, children, children.outdated(child))
            yield UPDATE

    def added(self, parent: Cell, child: ActorRef, terms: ChildOptions, *, is_new: bool) -> ChildOptions:
        """Return the terms of a child that is added at run time. It takes the place of a declared one of its name."""
        name, spawn_state = child_name(parent.me, child), spawn_state_of(parent)
        if is_new and spawn_state is not None and (declaration := spawn_state.declaration_of(name)) is not None:
            children = self._supervisors.ensure_children(parent)
            declared = self._spawner.ref(self._host.kinds.named(declaration.type_name), child._key)
            if not children.is_declared(declared):
                spawn_state.settle(name, declaration)
        return ChildOptions(False, self._supervisors.ensure_children(parent).rank_of(child), terms.shutdown)

    # ---- on the child's node ---------------------------------------------------------------------

    async def _on_redeclare(
        self, name: str, key: Any, spec: bytes, restart: str, terms: list[str]
    ) -> list[bytes] | None:
        """Take a declaration. Return None if the actor is not here.

        If a restart would change its spec, return that with which it runs and the one before, and otherwise none.
        """
        cell = self._host.kinds.named(name).cells.get(key)
        if cell is None or cell.life.is_ending_permanently or cell.spawn_state is None:
            return None
        spawn_state = require_spawn_state(cell)
        spawn_state.restart, spawn_state.terms = Restart(restart), ChildOptions.among(terms)
        is_taken = spec in (b"", spawn_state.spec) or self.take_spec(cell, spec)
        self._lifecycle.notes.note(spawn_state)
        running = spawn_state.outdated if is_taken and spawn_state.is_outdated else None
        return [] if running is None else [running, spawn_state.earlier or running]

    def take_spec(self, cell: Cell, spec: bytes) -> bool:
        """Keep a spec for an actor's next start. Return False if only another release's code can take its arguments."""
        spawn_state = require_spawn_state(cell)
        if cell.actor is not None and spawn_state.outdated is None:
            spawn_state.outdated = spawn_state.spec
        spawn_state.spec = spec
        with contextlib.suppress(CodecError):
            if fits(cell.kind.actor.cls, arguments := arguments_in(self._host.codec, spec)):
                spawn_state.args, spawn_state.kwargs = arguments
                return True
        return False

    async def _on_renew(self, name: str, key: Any, args: Any, kwargs: dict[str, Any]) -> bool:
        """Replace the arguments of a child that is down: one that is local, or whose supervisor is of release 0.3."""
        cell = self._host.kinds.named(name).cells.get(key)
        if cell is None or cell.life.is_ending_permanently or cell.spawn_state is None:
            return False
        spawn_state = require_spawn_state(cell)
        if spawn_state.is_down:
            spawn_state.args, spawn_state.kwargs = tuple(args), kwargs
            with contextlib.suppress(CodecError):
                if spawn_state.row is not None and not spawn_state.row.is_local:
                    codec = self._host.codec
                    packed = codec.with_scripts().pack([*codec.props_arguments(args, kwargs)])
                    spawn_state.spec = codec.pack([packed, codec.unpack(spawn_state.spec)[1]])
        return True


def _rest_of(declaration: ChildDeclaration) -> tuple[str, list[str]]:
    return declaration.restart.value, [*declaration.terms.notes.removed]


async def _for_each(specs: deque[ChildSpec], create: Callable[[ChildSpec], Awaitable[None]]) -> None:
    """Create children concurrently, a few more in each loop iteration, until the first error."""
    errors: list[BaseException] = []
    running: set[asyncio.Future[None]] = set()
    has_ended = asyncio.Event()

    def done(task: asyncio.Future[None]) -> None:
        running.remove(task)
        has_ended.set()
        if (error := asyncio.CancelledError() if task.cancelled() else task.exception()) is not None:
            errors.append(error)
            specs.clear()

    try:
        while specs or running:
            count = min(len(specs), TASKS_PER_SLICE // 2, DECLARING_MAX - len(running))
            for _ in range(count):
                running.add(task := asyncio.ensure_future(create(specs.popleft())))
                task.add_done_callback(done)
            has_ended.clear()
            await (asyncio.sleep(0) if count else has_ended.wait())
    finally:
        for unfinished in running:
            unfinished.cancel()
    if errors:
        raise errors[0]
