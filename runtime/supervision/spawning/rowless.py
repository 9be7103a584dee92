"""Starts a temporary actor on another node with one request, and gives an actor a row later if it needs one after all.

The start is only an attempt. If the other node does not take the actor, the spawn goes through the registry, which
knows how to wait for a node and how to explain that none fits.

The registry finds a child's parent, and ends a lost tree, by the parent's row. So an actor without a row gets one
before it spawns its first child that has one.
"""

import asyncio
import enum
from typing import TYPE_CHECKING, Any

from ringcast._timing.clock import monotonic
from ringcast.errors import MAYBE_EXECUTED, NOT_SENT, CallError, CallTimeout, CodecError, RingcastError

from ....actors.placement import Local
from ....actors.ref import ActorRef, display
from ...registry.rows import RegistryRow
from ...registry.specs import NO_ARGUMENTS, pack_spec
from ...routing.node_calls import AT_ONCE, FIRST_RETRY, NodeCalls, TryAgain
from ...transport import rpc

if TYPE_CHECKING:
    from ...activation.cell import Cell
    from ...activation.host import Host
    from ..actor_ids import ActorId
    from ..supervision import Supervision


class _Answer(enum.IntEnum):
    """What a node says to `rpc.START_WITHOUT_ROW`. The numbers are on the wire."""

    STARTED = 0
    REFUSED = 1
    LACKS_CLASS = 2
    LACKS_VIEW = 3


class RowlessActors:
    """Both ends of the RPC method `START_WITHOUT_ROW`, and the late rows of one node's actors."""

    def __init__(self, host: Host, node_calls: NodeCalls, supervision: Supervision) -> None:
        self._host = host
        self._node_calls = node_calls
        self._supervision = supervision
        self._registry = supervision.registry
        self._registering: dict[Cell, asyncio.Task[None]] = {}
        node_calls.serve(rpc.START_WITHOUT_ROW, self._on_start)

    # ---- on the spawner's node -------------------------------------------------------------------

    async def start_on(self, node: str, ref: ActorRef, spec: bytes, parent: ActorId | None) -> bool:
        """Have another node start a temporary actor. Return False if the actor certainly does not run there.

        Raises:
            CallTimeout: If that node stays a member, and does not answer. The actor is stopped if it starts late.
        """
        host = self._host
        node_calls = self._node_calls
        me = self._registry.me
        target = self._registry.identity_of(node)
        if me is None or target is None:
            return False
        deadline = monotonic() + node_calls.timeout
        blob: bytes | None = None
        may_have_started = False

        async def attempt() -> bool | TryAgain:
            nonlocal blob, may_have_started
            if self._registry.identity_of(node) != target or self._registry.me != me:
                return False  # If the actor has started, it ends with the incarnation that is gone.
            seconds_left = deadline - monotonic()
            if seconds_left <= 0:
                raise self._timeout(ref, node)
            request = rpc.START_WITHOUT_ROW(ref._type_name, ref._key, spec, parent, me, host.view_number, blob)
            had_uncertain_attempt = may_have_started
            may_have_started = True
            try:
                answer = await node_calls.call(node, request, seconds=seconds_left)
            except CallError as error:
                may_have_started = had_uncertain_attempt or error.certainty != NOT_SENT
                return TryAgain() if may_have_started else False
            may_have_started = answer == _Answer.STARTED
            if answer == _Answer.LACKS_CLASS and blob is None:
                blob = host.classes.blob(ref._type_name)
                return False if blob is None else AT_ONCE
            return TryAgain() if answer == _Answer.LACKS_VIEW else may_have_started

        try:
            has_started = await node_calls.repeat(attempt, FIRST_RETRY, despite=())
        except BaseException:
            if may_have_started:  # No caller has its ref.
                node_calls.post(node, rpc.STOP(ref._type_name, ref._key), repeat_while=lambda: True)
            raise
        if has_started:
            self._registry.locations.learn(ref._type_name, ref._key, target)
        return has_started

    def _timeout(self, ref: ActorRef, node: str) -> CallTimeout:
        actor = display(ref._type_name, ref._key)
        return CallTimeout(
            f"{actor} was not started within {self._node_calls.timeout:g} s: node {node} is to run it, and does not "
            "answer. Where code blocks that node's event loop, its log names the code. `ringcast doctor` finds a "
            f"broken path. Spawn {actor} again: the actor of this call is stopped if it starts late",
            certainty=MAYBE_EXECUTED,
            actor=actor,
            node=node,
        )

    # ---- on the actor's node ---------------------------------------------------------------------

    async def _on_start(
        self,
        type_name: str,
        key: Any,
        spec: bytes,
        parent: ActorId | None,
        spawner: tuple[str, int],
        view_number: int,
        blob: bytes | None,
    ) -> int:
        """Start an actor, unless an earlier copy of the request has. This never waits, so no stop can overtake it."""
        host = self._host
        actor_class = host.classes.named(type_name)
        if key in actor_class.cells or self._registry.locations.has_stopped(type_name, key):
            return _Answer.STARTED.value
        spawner_node, _ = spawner
        if self._registry.identity_of(spawner_node) != spawner:
            # Only a view that has the spawner can be followed by one that ends its actors.
            return (_Answer.LACKS_VIEW if host.view_number < view_number else _Answer.REFUSED).value
        if host.is_leaving or not self._registry.has_view:
            return _Answer.REFUSED.value
        try:
            actor_class = host.classes.learn(type_name, blob)
            if not actor_class.is_here:
                return _Answer.LACKS_CLASS.value
            if self._supervision.devices.need_of(actor_class, spec) is not None:
                return _Answer.REFUSED.value  # This node has a later version of the class, which needs a device.
            self._supervision.hosting.start_for_spawner(actor_class, key, spec, parent, spawner)
        except CodecError:
            return _Answer.REFUSED.value
        return _Answer.STARTED.value

    # ---- late rows -------------------------------------------------------------------------------

    async def ensure_row(self, cell: Cell) -> None:
        """Give a spawned actor of this node a row if it has none. Wait for that for at most the ask timeout."""
        state = cell.spawn_state
        me = self._registry.me
        if state is not None and state.row is None and cell.is_registered and me is not None:
            _, path = cell.key
            state.spec = pack_spec(self._host.codec, NO_ARGUMENTS, Local())
            state.row = RegistryRow(
                id=(cell.actor_class.name, path),
                spec=state.spec,
                restart=state.restart,
                parent=None if state.parent is None else (state.parent._type_name, state.parent._key),
                is_named=False,
                is_local=True,
                claim=self._supervision.spawner.new_claim_id(me, ends_with_parent=True),
                host=me,
                version=(0, 0),
            )
            self._registry.running.add(state)
            self._registering[cell] = self._host.background(self._register(cell, state.row))
        if cell in self._registering:
            await asyncio.wait([self._registering[cell]], timeout=self._node_calls.timeout)

    async def _register(self, cell: Cell, row: RegistryRow) -> None:
        async def claim() -> None:
            await self._registry.requests.claim(row, is_held=False)

        try:
            errors = RingcastError, TimeoutError
            await self._node_calls.repeat(claim, FIRST_RETRY, while_=lambda: cell.is_registered, despite=errors)
        finally:
            del self._registering[cell]
