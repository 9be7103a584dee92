"""Asks the members for their inventories from time to time, and carries out the steps in which this node is the giver.

No move is necessary, so any doubt postpones it: the members have just changed, one is leaving, or one does not answer.
A node without such actors runs no task and asks nothing.
"""

import asyncio
from collections.abc import Awaitable, Callable
from functools import cache, partial
from typing import TYPE_CHECKING, Any

from ringcast._device_needs import DeviceNeed
from ringcast._timing.clock import monotonic
from ringcast.errors import CallError, CodecError

from ....actors.placement import Near, PlacementRules, Ring, rules_of, with_device
from ...activation.messages.envelope import Envelope
from ...flow.slices import TASK, UPDATE, SlicedWork, run_to_end
from ...registry.device_choice import reserve_device
from ...registry.specs import is_made_up, placement_in
from ...transport import rpc
from ..spawn_state import require_spawn_state
from .planning import ActorGroup, GroupCount, NodeInventory, RebalanceStep, next_step

if TYPE_CHECKING:
    from ....discovery.member import Identity, View
    from ...activation.cell import Cell
    from ...activation.host import Host
    from ...registry.host_choice import HostChoice
    from ...routing.node_calls import NodeCalls
    from ..supervision import Supervision

QUIET = 30.0
"""Seconds for which the members must have stayed the same. It is also the time between checks of a settled cluster."""

STEP_PAUSE = 1.0
"""Seconds between two steps."""

BACKOFF_FACTOR = 1.25
"""The pause between checks grows by this factor while a step is due and nothing changes."""

LONG_TURN = 60.0
"""Seconds for which a move waits for a turn. An actor whose turn is older is passed over."""

LONG_SIDE_TURN = 5.0
"""The age in seconds from which a concurrent call keeps its actor in place. New calls would have to wait for it."""

_Constraint = PlacementRules | None
"""The rules by which an actor may move, or None if it must stay."""


class Rebalancer:
    """One node's part in rebalancing."""

    def __init__(self, host: Host, node_calls: NodeCalls, supervision: Supervision) -> None:
        self._host = host
        self._node_calls = node_calls
        self._registry = supervision.registry
        self._transfers = supervision.transfers
        self._actors = RebalancedActors(host, supervision.registry.hosts)
        self._task: asyncio.Task[None] | None = None
        self._members: frozenset[Identity] = frozenset()
        self._members_changed_at = monotonic()
        self._is_in_step = False
        node_calls.serve(rpc.INVENTORY, self._on_inventory)
        node_calls.serve(rpc.REACHES_ALL, self._on_reaches_all)

    def cell_added(self, cell: Cell) -> None:
        """Count a spawned actor whose class has ``rebalance=True``."""
        self._actors.add(cell)
        if self._task is None or self._task.done():
            self._task = self._host.background(self._run())

    def cell_removed(self, cell: Cell) -> None:
        """Forget a spawned actor that has left this node."""
        self._actors.discard(cell)

    def view_changed(self, view: View) -> None:
        """Begin the quiet period again if the members have changed."""
        members = frozenset(member.identity for member in view.members)
        if members != self._members:
            self._members = members
            self._members_changed_at = monotonic()

    # ---- the questions of other nodes ------------------------------------------------------------

    async def _on_inventory(self) -> list[Any]:
        counts, _ = await self._actors.count()
        is_moving = self._is_in_step or self._transfers.is_busy
        enabled = self._actors.enabled_classes()
        devices = self._host.devices.room_for_actors()
        return NodeInventory(counts, enabled, self._transfers.refused, is_moving, devices).to_wire()

    async def _on_reaches_all(self) -> bool:
        """Return whether all members answer. Any of them may have an actor's callers, its supervisor or its row."""
        answers = await self._node_calls.call_each(self._other_members(), rpc.LOAD())
        return not any(isinstance(answer, CallError) for answer in answers.values())

    # ---- deciding when to move -------------------------------------------------------------------

    async def _run(self) -> None:
        await asyncio.sleep(QUIET)
        while self._actors:
            await self._rebalance()
            quiet_in = self._members_changed_at + QUIET - monotonic()
            await asyncio.sleep(quiet_in + STEP_PAUSE if quiet_in > 0 else QUIET)

    async def _rebalance(self) -> None:
        """Plan step after step, and carry out those in which this node gives. Stop when none is due or safe."""
        pause = STEP_PAUSE
        previous: dict[str, list[int]] = {}
        while self._actors and self._is_quiet():
            members = self._members
            inventories = await self._collect_inventories()
            step = next_step(inventories)
            if step is None:
                return
            if step.size and step.giver == self._host.node_id and await self._give(step, members):
                continue
            sizes = {node: [count.actors for count in found.groups.values()] for node, found in inventories.items()}
            pause = min(pause * BACKOFF_FACTOR, QUIET) if sizes == previous else STEP_PAUSE
            previous = sizes
            await asyncio.sleep(pause)

    def _is_quiet(self) -> bool:
        """Return whether the cluster is stable enough for moves that nobody needs urgently."""
        host = self._host
        if host.is_leaving or not self._registry.has_view or host.lease_watch.is_overdue:
            return False
        if len(host.members) == 1 or any(member.leaving for member in host.members.values()):
            return False
        return monotonic() >= self._members_changed_at + QUIET

    def _other_members(self) -> list[str]:
        """Return the other members, except those whose certificates have expired. They can run no spawned actor."""
        peers = self._node_calls.peers
        return [member.id for member in self._host.other_members() if not peers.has_expired_certificate(member.id)]

    async def _collect_inventories(self) -> dict[str, NodeInventory]:
        """Return the inventory of each member, or none at all if one is missing."""
        answers = await self._node_calls.call_each(self._other_members(), rpc.INVENTORY())
        answers[self._host.node_id] = await self._on_inventory()
        inventories: dict[str, NodeInventory] = {}
        for node, answer in answers.items():
            if isinstance(answer, CallError):
                return {}
            inventories[node] = NodeInventory.from_wire(answer)
        return inventories

    # ---- giving actors away ----------------------------------------------------------------------

    async def _give(self, step: RebalanceStep, members: frozenset[Identity]) -> bool:
        """Carry out a step that was planned for these members, and pause. Return False if the taker is not fit."""
        self._is_in_step = True
        try:
            taker = self._registry.identity_of(step.taker)
            if taker is None or not await self._node_calls.call(step.taker, rpc.REACHES_ALL()):
                return False
            _, movable = await self._actors.count()
            idle_first = sorted(
                movable.get(step.group, ()), key=lambda cell: cell.current is not None or bool(cell.side)
            )
            if not step.group.need:
                await self._move_between_turns(idle_first[: step.size], taker, members)
            elif idle_first:
                await self._move_to_device(idle_first[0], DeviceNeed.parse(step.group.need), taker, members)
            await asyncio.sleep(STEP_PAUSE)
        except CallError:
            return False
        finally:
            self._is_in_step = False
        return True

    async def _move_to_device(
        self, cell: Cell, need: DeviceNeed, taker: Identity, members: frozenset[Identity]
    ) -> None:
        """Move an actor once the taker has a device for it, and keep that reserved until the actor has arrived.

        The actor runs on here while a task or a job there finishes its call, for up to `LONG_TURN`.
        """
        taker_id, _ = taker
        row = require_spawn_state(cell).row
        assert row is not None, "an actor that moves has a row"
        reserve = partial(reserve_device, self._node_calls, taker_id, row, need, may_wait=True)
        deadline = monotonic() + LONG_TURN
        while await reserve() is not None:
            if monotonic() > deadline or not self._is_quiet() or not can_move(cell):
                return
            await asyncio.sleep(STEP_PAUSE)

        moving = self._host.background(self._move_between_turns([cell], taker, members))
        while not moving.done() or self._transfers.is_busy:
            await asyncio.sleep(STEP_PAUSE)
            await reserve()

    async def _move_between_turns(self, cells: list[Cell], taker: Identity, members: frozenset[Identity]) -> None:
        """Begin to move each actor when its running turn has ended, and wait up to `LONG_TURN` for that.

        The decision is made only then, because the turn may still spawn a child, start a wait or stop its actor.
        """
        deadline = monotonic() + LONG_TURN
        requests: list[_BetweenTurns] = []

        def move(cell: Cell) -> None:
            is_still_due = monotonic() < deadline and self._members is members and self._is_quiet()
            has_waiting_blocks = len(cell.requests or ()) > 1
            if is_still_due and can_move(cell) and not has_waiting_blocks and not cell.has_readers():
                self._transfers.send(cell, taker)

        def request_all() -> SlicedWork:
            for cell in cells:
                if can_move(cell):
                    request = _BetweenTurns(cell, partial(move, cell))
                    requests.append(request)
                    cell.request_turn(request)
                yield TASK

        await run_to_end(request_all())
        if requests:
            await asyncio.wait([request.closed for request in requests], timeout=LONG_TURN)


class _BetweenTurns:
    """A `TurnRequest` that calls a function when the actor is ready for its turn, and then declines the turn."""

    task = None

    def __init__(self, cell: Cell, action: Callable[[], None]) -> None:
        self.envelope = Envelope(cell.actor_class.hooks["on_stop"])
        self.closed: asyncio.Future[None] = cell.host.loop.create_future()
        self._action = action
        self._is_overdue = False
        self._timer = cell.host.loop.call_later(LONG_SIDE_TURN, self._stop_waiting_for_readers, cell)

    def _stop_waiting_for_readers(self, cell: Cell) -> None:
        """Release the calls that have queued behind this request. Without it, they could run beside the readers."""
        self._is_overdue = True
        if cell.side is not None:
            cell.side.wake()

    def waits_for_readers(self) -> bool:
        return not self._is_overdue

    def may_begin(self) -> bool:
        self._action()
        return False

    async def run(self, turn: Awaitable[Any]) -> None:
        raise AssertionError("the turn was declined")

    def close(self) -> None:
        self._timer.cancel()
        if not self.closed.done():
            self.closed.set_result(None)


class RebalancedActors:
    """The spawned actors on one node whose classes have ``rebalance=True``."""

    def __init__(self, host: Host, hosts: HostChoice) -> None:
        self._host = host
        self._hosts = hosts
        self._cells: dict[Cell, tuple[bytes, _Constraint] | None] = {}
        """Each actor with the spec that was last decoded for it, and the result. A spec may have large arguments."""

    def __bool__(self) -> bool:
        """Return whether the node has any."""
        return bool(self._cells)

    def add(self, cell: Cell) -> None:
        """Count an actor that has got a cell here."""
        self._cells[cell] = None

    def discard(self, cell: Cell) -> None:
        """Forget a cell that was removed."""
        self._cells.pop(cell, None)

    def enabled_classes(self) -> list[str]:
        """Return the names of the classes with ``rebalance=True`` that this node announces to the cluster."""
        me = self._host.members.get(self._host.node_id)
        classes = [] if me is None else [self._host.classes.named(name) for name in sorted(me.hosts)]
        return [hosted.name for hosted in classes if hosted.is_here and hosted.actor.options.rebalance]

    async def count(self) -> tuple[dict[ActorGroup, GroupCount], dict[ActorGroup, list[Cell]]]:
        """Return the size of each group on this node, and those of its actors that could move now."""
        counts: dict[ActorGroup, GroupCount] = {}
        movable: dict[ActorGroup, list[Cell]] = {}
        group_of = cache(self._group_of)

        def count_all() -> SlicedWork:
            for cell in list(self._cells):
                yield UPDATE if self._cells.get(cell) else TASK
                group = group_of(cell.actor_class.name, self._constraint_of(cell)) if cell in self._cells else None
                if group is None:
                    continue
                count = counts.setdefault(group, GroupCount())
                count.actors += 1
                if not _is_up(cell):
                    count.down += 1
                elif can_move(cell) and not _has_long_turn(cell):
                    count.movable += 1
                    movable.setdefault(group, []).append(cell)

        await run_to_end(count_all())
        return counts, movable

    def _group_of(self, type_name: str, constraint: _Constraint) -> ActorGroup | None:
        """Return the group for a class and a constraint. None unless this node and another may run its actors."""
        if constraint is None:
            return None
        actor_class = self._host.classes.named(type_name)
        nodes = self._hosts.candidates(actor_class, dict(constraint.labels))
        if self._host.node_id not in nodes or len(nodes) == 1:
            return None
        need = "" if constraint.device is None else constraint.device.text
        return ActorGroup(type_name, nodes, actor_class.actor.by_value, need)

    def _constraint_of(self, cell: Cell) -> _Constraint:
        """Return where an actor may move. The answer is cached, because decoding its spec can be costly."""
        state = require_spawn_state(cell)
        if not state.outlives_its_node:
            return None
        cached = self._cells[cell]
        if cached is None or cached[0] is not state.spec:  # its supervisor may declare another placement
            cached = state.spec, self._decode_constraint(cell)
            self._cells[cell] = cached
        return cached[1]

    def _decode_constraint(self, cell: Cell) -> _Constraint:
        state = require_spawn_state(cell)
        try:
            placement = placement_in(self._host.codec, state.spec)
        except CodecError:
            return None  # Without its placement, no other node is known to suit it.
        if isinstance(placement, Near) and state.pool is not None and is_made_up(placement, cell.actor_class.name):
            placement = Ring()
        rules = rules_of(with_device(placement, None if state.device is None else state.device.wish.need))
        return rules if rules.may_rebalance else None


def can_move(cell: Cell) -> bool:
    """Return whether an actor is up, and a move after its running turn would interrupt no call and no child."""
    if not _is_up(cell) or not require_spawn_state(cell).outlives_its_node:
        return False
    if cell.children or cell.actor_class.supervises or cell.conditions or cell.has_background():
        return False
    if cell.has_awaited_runs():
        return False
    if cell.current is not None and cell.current.message.streams:
        return False
    return not any(turn.envelope.message.streams for turn in cell.side_turns)


def _is_up(cell: Cell) -> bool:
    state = require_spawn_state(cell)
    return cell.life.is_serving and cell.actor is not None and state.started_at > 0 and not state.is_down


def _has_long_turn(cell: Cell) -> bool:
    now = monotonic()
    if cell.current is not None and now - cell.since > LONG_TURN:
        return True
    return any(now - turn.since > LONG_SIDE_TURN for turn in cell.side_turns)
