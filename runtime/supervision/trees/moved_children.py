"""Lets a child that has moved wait on its new node until its supervisor starts it: in order, and as it is declared now.

The registry gives the child a cell, and the child reports that it has *returned*. A supervisor that is itself stopping
or starting is *busy*, and is asked again. One that does not order its children, or does not know this one, or is of an
earlier release, leaves it *free* to start at once.

The wait must not cause a deadlock: the stop or start that comes first may be calling this child. So a child for which
messages have been waiting starts before its turn. Nor may slow starts add up to an outage, or one that never ends keep
the later siblings down. So the wait for a turn has a limit, also without messages.
"""

from __future__ import annotations

from dataclasses import dataclass
from typing import TYPE_CHECKING, Any, cast

from ringcast.clock import monotonic
from ringcast.delays import delays
from ringcast.errors import CallError

from ....actors.ref import ActorRef, child_name, is_spawned
from ....actors.supervision import OneForAll, RestForOne
from ...routing.node_calls import NodeCalls, TryAgain
from ...transport import rpc
from ..rules.children import restarts_on_loss
from ..spawn_state import children_of, require_spawn_state, spawn_state_of

if TYPE_CHECKING:
    from ...activation.cell import Cell
    from ...activation.host import Host
    from ...activation.placement.hosted_classes import HostedClass
    from ..lifecycle import ActorLifecycle

TAKEN, BUSY, FREE = "taken", "busy", "free"

FIRST_RETRY, LAST_RETRY = 0.01, 0.25
"""The shortest and the longest pause, in seconds, before a supervisor is asked again."""

CALLED_WHILE_BUSY, CALLED_WHILE_TAKEN = 1, 10
"""Seconds for which messages wait for a child's turn, before and after its supervisor has taken the report."""

TURN_MAX, TURN_MAX_IN_GROUP = 3, 10
"""Seconds for which a child waits for its turn: under `OneForOne`, and among siblings that restart together."""

BUSY_MAX = 60
"""Seconds after which a child starts without a supervisor that stays busy, or waits for a node."""


def orders_children(kind: HostedClass) -> bool:
    """Return whether the order of an actor's children matters: it declares them, or restarts them in groups."""
    return kind.supervises or isinstance(kind.actor.options.supervision, OneForAll | RestForOne)


def _turn_max(parent: HostedClass) -> float:
    """Return the seconds for which a child waits for its turn. One that restarts with its group has no limit."""
    strategy = parent.actor.options.supervision if parent.is_here else OneForAll()  # unknown on this node
    if restarts_on_loss(strategy):
        return float("inf")
    return TURN_MAX_IN_GROUP if isinstance(strategy, OneForAll | RestForOne) else TURN_MAX


@dataclass(slots=True)
class _Wait:
    is_taken: bool = False
    seconds: int = 0
    taken_for: int = 0
    called_for: int = 0


class MovedChildren:
    """Both ends of the RPC method `RETURNED`."""

    def __init__(self, host: Host, system: NodeCalls, lifecycle: ActorLifecycle) -> None:
        """Install the request handler."""
        self._host = host
        self._system = system
        self._lifecycle = lifecycle
        self._waits: dict[Cell, _Wait] = {}
        system.serve(rpc.RETURNED, self._on_returned)

    # ---- on the child's node ---------------------------------------------------------------------

    def waits_for(self, parent: ActorRef | None) -> bool:
        """Return whether a child of this parent asks it before it starts after a move."""
        if parent is None:
            return False
        kind = self._host.kinds.named(parent._type_name)
        return not kind.is_here or orders_children(kind)

    def hold(self, cell: Cell) -> None:
        """Report a child that has got a cell here, and is down."""
        wait = self._waits[cell] = _Wait()
        require_spawn_state(cell).why = "it has moved"
        self._host.background(self._report(cell, wait))
        self._host.loop.call_later(1.0, self._check, cell, wait)

    def taken(self, cell: Cell) -> None:
        """Note that a supervisor has found a child by itself, and will start it."""
        if (wait := self._waits.get(cell)) is not None:
            wait.is_taken = True

    def ordered(self, cell: Cell) -> None:
        """End a child's wait, because its supervisor starts or halts it."""
        self._waits.pop(cell, None)

    async def _report(self, cell: Cell, wait: _Wait) -> None:
        parent, afresh = cast("ActorRef", require_spawn_state(cell).parent), False

        async def attempt() -> str | TryAgain:
            nonlocal afresh
            try:
                where = await self._lifecycle.spawner.locate_relative(parent, afresh=afresh)
            except CallError:
                return FREE
            if not self._lifecycle.offers(where, rpc.RETURNED):
                return FREE
            afresh = True
            request = rpc.RETURNED(parent._type_name, parent._key, cell.me, self._host.view_number)
            answer = await self._system.call(where, request)
            afresh = answer is None
            return TryAgain() if answer is None or answer == BUSY else answer

        def is_due() -> bool:
            return cell in self._waits and cell.is_registered and not wait.is_taken

        answer = await self._system.repeat(attempt, delays(FIRST_RETRY, LAST_RETRY), while_=is_due)
        wait.is_taken = True
        if answer == FREE and self._waits.pop(cell, None) is not None:
            self._start(cell)

    def _check(self, cell: Cell, wait: _Wait) -> None:
        """Start a child that has waited for too long. Its report still follows, so that it gets its declaration."""
        is_over = wait.is_taken and require_spawn_state(cell).since > 0
        if is_over or cell not in self._waits or not cell.is_registered or self._host.ended is not None:
            self._waits.pop(cell, None)
            return
        wait.seconds += 1
        wait.taken_for += wait.is_taken
        wait.called_for = wait.called_for + 1 if cell.queue else 0
        is_called = wait.called_for > (CALLED_WHILE_TAKEN if wait.is_taken else CALLED_WHILE_BUSY)
        parent = self._host.kinds.named(cast("ActorRef", require_spawn_state(cell).parent)._type_name)
        if is_called or wait.taken_for >= _turn_max(parent) or (wait.seconds == BUSY_MAX and not wait.is_taken):
            self._start(cell)
        self._host.loop.call_later(1.0, self._check, cell, wait)

    def _start(self, cell: Cell) -> None:
        spawn_state = require_spawn_state(cell)
        has_run = spawn_state.since > 0 or spawn_state.event != "halted"
        if cell.is_registered and cell.actor is None and not (has_run or cell.life.is_ending):
            cell.revive_at(monotonic())

    # ---- on the supervisor's node ----------------------------------------------------------------

    async def _on_returned(self, name: str, key: Any, child: ActorRef, view: int) -> str | None:
        """Give a child that has returned its declaration, and plan its start. Return None if this actor has moved."""
        host, lifecycle = self._host, self._lifecycle
        parent, where = host.kinds.named(name).cells.get(key), lifecycle.registry.identity_of(child._node or "")
        if parent is None:
            return None if is_spawned(key) else FREE
        if not orders_children(parent.kind):
            return FREE
        if where is None or view > host.view_number:  # this node does not know yet which siblings were lost
            return BUSY
        lifecycle.registry.locations.learn(child._type_name, child._key, where)
        if (answer := _refusal(parent, child)) is not None:
            return answer
        spawn_state, children = spawn_state_of(parent), lifecycle.supervisors.ensure_children(parent)
        declaration = None if spawn_state is None else spawn_state.declaration_of(child_name(parent.me, child))
        if declaration is not None and children.is_declared(child) and declaration.is_for(child):
            if not await lifecycle.declarer.redeclare(parent, child, where[0], declaration):
                return BUSY
            if (answer := _refusal(parent, child)) is not None:
                return answer
        lifecycle.supervisors.execute(parent, children, children.returned(children.get(child)))
        return TAKEN


def _refusal(parent: Cell, child: ActorRef) -> str | None:
    """Return why a supervisor does not take a child's report now, if it does not."""
    children = children_of(parent)
    if parent.actor is None or not parent.life.is_serving:
        return BUSY if parent.spawn_state is not None else FREE
    if children is not None and children.is_listening:
        return BUSY
    return FREE if children is None or child not in children else None
