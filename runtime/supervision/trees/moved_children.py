"""Lets a child that has moved wait on its new node until its supervisor starts it: in order, and as it is declared now.

The registry gives the child a cell, and the child reports that it has *returned*. The supervisor usually *accepts* the
report, and starts the child in its turn. One that is itself stopping or starting is *busy*, and is asked again. One
that does not order its children, or does not know this one, leaves it *free* to start.

The wait must not cause a deadlock: the stop or start that comes first may be calling this child. So a child for which
messages have been waiting starts before its turn. Nor may slow starts add up to an outage, or one that never ends keep
the later siblings down. So the wait for a turn has a limit, also without messages.
"""

import math
from dataclasses import dataclass
from typing import TYPE_CHECKING, Any

from ringcast._timing.clock import monotonic
from ringcast._timing.delays import delays
from ringcast.errors import CallError

from ....actors.ref import ActorRef, child_name, is_spawned
from ....actors.supervision import OneForAll, RestForOne
from ...routing.node_calls import NodeCalls, TryAgain
from ...transport import rpc
from ..child_events import ChildEvent
from ..rules.children import restarts_on_loss
from ..spawn_state import require_spawn_state, spawn_state_of

if TYPE_CHECKING:
    from ...activation.cell import Cell
    from ...activation.host import Host
    from ...activation.placement.hosted_classes import HostedClass
    from ..supervision import Supervision

# The supervisor's answers, as they are sent.
ACCEPTED = "taken"
BUSY = "busy"
FREE = "free"

FIRST_RETRY = 0.01
LAST_RETRY = 0.25
"""The shortest and the longest pause, in seconds, before a supervisor is asked again."""

MESSAGE_WAIT_WHILE_BUSY = 1
MESSAGE_WAIT_ONCE_ACCEPTED = 10
"""Seconds for which messages wait for a child's turn, before and after its supervisor has accepted the report."""

TURN_WAIT = 3
TURN_WAIT_IN_GROUP = 10
"""Seconds that an accepted child waits for its turn: under `OneForOne`, and among siblings that restart together."""

BUSY_WAIT = 60
"""Seconds after which a child starts without a supervisor that stays busy, or waits for a node."""


def orders_children(actor_class: HostedClass) -> bool:
    """Return whether the order of an actor's children matters: it declares them, or restarts them in groups."""
    return actor_class.supervises or isinstance(actor_class.actor.options.supervision, OneForAll | RestForOne)


@dataclass(slots=True)
class _TurnWait:
    """A moved child's wait for its turn, counted in whole seconds.

    Attributes:
        parent: Its supervisor.
        is_accepted: Whether the supervisor has answered, or has found the child by itself.
        seconds: How long the child has waited.
        seconds_accepted: How long it has waited since it was accepted.
        seconds_with_messages: How long its mailbox has not been empty.
    """

    parent: ActorRef
    is_accepted: bool = False
    seconds: int = 0
    seconds_accepted: int = 0
    seconds_with_messages: int = 0


class MovedChildren:
    """Both ends of the RPC method `RETURNED`, with which a child that has moved asks its supervisor for a start."""

    def __init__(self, host: Host, node_calls: NodeCalls, supervision: Supervision) -> None:
        self._host = host
        self._node_calls = node_calls
        self._supervision = supervision
        self._waits: dict[Cell, _TurnWait] = {}
        node_calls.serve(rpc.RETURNED, self._on_returned)

    # ---- on the child's node ---------------------------------------------------------------------

    def must_ask(self, parent: ActorRef | None) -> bool:
        """Return whether a child of this parent asks it before it starts after a move."""
        if parent is None:
            return False
        actor_class = self._host.classes.named(parent._type_name)
        # A class that this node lacks may order its children.
        return not actor_class.is_here or orders_children(actor_class)

    def wait_for_turn(self, cell: Cell) -> None:
        """Report a child that has got a cell here and is down, and check each second whether it has waited too long."""
        state = require_spawn_state(cell)
        assert state.parent is not None, "only a child waits for its turn"
        wait = _TurnWait(state.parent)
        self._waits[cell] = wait
        state.why = "it has moved"
        self._host.background(self._report_return(cell, wait))
        self._host.loop.call_later(1.0, self._check_wait, cell, wait)

    def mark_accepted(self, cell: Cell) -> None:
        """Record that a supervisor has found a waiting child by itself, and will start it."""
        wait = self._waits.get(cell)
        if wait is not None:
            wait.is_accepted = True

    def end_wait(self, cell: Cell) -> None:
        """End a child's wait, because its supervisor starts or halts it."""
        self._waits.pop(cell, None)

    async def _report_return(self, cell: Cell, wait: _TurnWait) -> None:
        """Tell the supervisor of the child's return until it is no longer busy. Start the child if it is free."""
        parent = wait.parent
        must_look_up = False

        async def attempt() -> str | TryAgain:
            nonlocal must_look_up
            try:
                node = await self._supervision.relatives.locate(parent, afresh=must_look_up)
            except CallError:
                return FREE  # the supervisor has ended
            if not self._supervision.supports(node, rpc.RETURNED):
                return FREE
            must_look_up = True  # in case the call fails
            request = rpc.RETURNED(parent._type_name, parent._key, cell.me, self._host.view_number)
            answer = await self._node_calls.call(node, request)
            must_look_up = answer is None
            return TryAgain() if answer is None or answer == BUSY else answer

        def needs_answer() -> bool:
            return cell in self._waits and cell.is_registered and not wait.is_accepted

        answer = await self._node_calls.repeat(attempt, delays(FIRST_RETRY, LAST_RETRY), while_=needs_answer)
        wait.is_accepted = True
        if answer == FREE and cell in self._waits:
            del self._waits[cell]
            _start_unless_started(cell)

    def _check_wait(self, cell: Cell, wait: _TurnWait) -> None:
        """Count one second, and start a child that has waited for too long.

        Its report still follows, so that it gets its declaration.
        """
        is_over = wait.is_accepted and require_spawn_state(cell).started_at > 0
        if is_over or cell not in self._waits or not cell.is_registered or self._host.ended is not None:
            self._waits.pop(cell, None)
            return
        wait.seconds += 1
        if wait.is_accepted:
            wait.seconds_accepted += 1
        wait.seconds_with_messages = wait.seconds_with_messages + 1 if cell.queue else 0

        message_wait = MESSAGE_WAIT_ONCE_ACCEPTED if wait.is_accepted else MESSAGE_WAIT_WHILE_BUSY
        turn_wait = _turn_wait_under(self._host.classes.named(wait.parent._type_name))
        are_messages_overdue = wait.seconds_with_messages > message_wait
        is_turn_overdue = wait.seconds_accepted >= turn_wait
        is_answer_overdue = wait.seconds == BUSY_WAIT and not wait.is_accepted
        if are_messages_overdue or is_turn_overdue or is_answer_overdue:
            _start_unless_started(cell)
        self._host.loop.call_later(1.0, self._check_wait, cell, wait)

    # ---- on the supervisor's node ----------------------------------------------------------------

    async def _on_returned(self, type_name: str, key: Any, child: ActorRef, child_view: int) -> str | None:
        """Give a child that has returned its current declaration, and plan its start.

        Args:
            type_name: The supervisor's class.
            key: The supervisor's key.
            child: The child's ref, which names its new node.
            child_view: The number of that node's view.

        Returns:
            `ACCEPTED`, `BUSY` or `FREE`; None if the supervisor has moved.
        """
        supervision = self._supervision
        parent = supervision.local_cell(type_name, key)
        if parent is None:
            return None if is_spawned(key) else FREE
        if not orders_children(parent.actor_class):
            return FREE
        child_host = supervision.registry.identity_of(child._node or "")
        if child_host is None or child_view > self._host.view_number:
            return BUSY  # this node does not know yet which siblings were lost
        supervision.registry.locations.learn(child._type_name, child._key, child_host)
        refusal = _refusal(parent, child)
        if refusal is not None:
            return refusal

        state = spawn_state_of(parent)
        children = supervision.supervisors.ensure_children(parent)
        declaration = None if state is None else state.declaration_of(child_name(parent.me, child))
        # A declaration can be sent if it is for the child's class, and has its arguments in encoded form.
        if declaration is not None and children.is_declared(child) and declaration.can_be_sent_to(child):
            child_node, _ = child_host
            if not await supervision.redeclarer.send_declaration(parent, child, child_node, declaration):
                return BUSY
            refusal = _refusal(parent, child)  # the supervisor may have begun to stop meanwhile
            if refusal is not None:
                return refusal
        supervision.executor.execute(parent, children, children.returned(children.get(child)))
        return ACCEPTED


def _turn_wait_under(parent: HostedClass) -> float:
    """Return the seconds for which an accepted child of such a parent waits for its turn."""
    if not parent.is_here:
        return TURN_WAIT_IN_GROUP  # its strategy is unknown on this node
    strategy = parent.actor.options.supervision
    if restarts_on_loss(strategy):
        return math.inf  # the child must not start before its siblings have stopped
    return TURN_WAIT_IN_GROUP if isinstance(strategy, OneForAll | RestForOne) else TURN_WAIT


def _start_unless_started(cell: Cell) -> None:
    """Start a waiting child without its supervisor's order, unless it has already run on this node or is ending."""
    state = require_spawn_state(cell)
    # `down_event` is HALTED until the actor has gone down on this node for another reason.
    has_run = state.started_at > 0 or state.down_event != ChildEvent.HALTED
    if cell.is_registered and cell.actor is None and not has_run and not cell.life.is_ending:
        cell.revive_at(monotonic())


def _refusal(parent: Cell, child: ActorRef) -> str | None:
    """Return `BUSY` or `FREE` if a supervisor cannot accept a returned child now, and otherwise None."""
    children = parent.children
    if parent.actor is None or not parent.life.is_serving:
        # A spawned supervisor may restart and keep its children. Those of a keyed actor end with its activation.
        return BUSY if parent.spawn_state is not None else FREE
    if children is not None and children.awaits_declaration:
        return BUSY
    if children is None or child not in children:
        return FREE
    return None
