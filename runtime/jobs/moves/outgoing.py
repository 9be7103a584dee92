"""`OutgoingMove`: hands one waiting job over to the node that has asked for it, or else takes it back.

This is step 4 of a move on the *giver*, the node on which the job has waited for a process. The *taker* has a free
process, and has *pinned* the job: all members send the job's messages there, and no other node may start it.

The move reports each event to the table in `states`, and does what that returns.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from typing import TYPE_CHECKING

from ringcast._timing.delays import delays
from ringcast.errors import CallError

from ...activation.placement.class_names import stored_name
from ...transport import rpc
from .handover import describe_job
from .states import MoveAction, MoveEvent, MovePhase, MoveRecord
from .timing import START_TIMEOUT, STEP_TIMEOUT

if TYPE_CHECKING:
    from ....discovery.member import Identity
    from ...activation.cell import Cell
    from ...routing.node_calls import NodeCalls
    from .handover import JobHandovers

TAKE_BACK_PAUSE_MIN = 0.01
TAKE_BACK_PAUSE_MAX = 0.5
"""The first and the longest pause in seconds between two tries to take a job back."""


class OutgoingMove(MoveRecord):
    """One job that leaves this node.

    Attributes:
        function_name: The name under which the job's class is stored, and by which listings ask for it.
        is_answered: Set once it is known whether the taker has confirmed the start.
        on_answered: Called at that moment.
    """

    def __init__(self, cell: Cell, taker: Identity, move_id: int, calls: NodeCalls, handovers: JobHandovers) -> None:
        """Describe the job while its cell is still active. `move_id` is the taker's number for this move."""
        super().__init__(MovePhase.ENDING)
        self.function_name = stored_name(cell.actor_class.actor)
        self.is_answered = asyncio.Event()
        self.on_answered: Callable[[], None] = lambda: None
        self._cell = cell
        self._pin_key = (cell.actor_class.name, cell.key)
        self._job = describe_job(cell)
        self._taker = taker
        self._move_id = move_id
        self._host = cell.host
        self._calls = calls
        self._handovers = handovers

    async def run(self) -> None:
        """Wait until the job's activation has ended. Then have it started on the taker, or else here again."""
        try:
            # Starting a job that already has its slot usually counts as a crash. Taking it back must not.
            with self._handovers.without_crash(self._pin_key, self._job, self._taker):
                has_left = await self._handovers.wait_until_ended(self._cell)
                action = self.apply(MoveEvent.JOB_LEFT if has_left else MoveEvent.GIVER_FENCED)
                if action is MoveAction.ASK_TAKER_TO_START:
                    action = self.apply(await self._ask_taker_to_start())
                if action is MoveAction.TAKE_BACK:
                    self._answer_taker()  # It keeps its pin until then.
                    await self._take_back()
        finally:
            self._answer_taker()

    async def _ask_taker_to_start(self) -> MoveEvent:
        """Tell the taker that the job has no activation any more, and return whether it has started the next one."""
        node_id, _ = self._taker
        request = rpc.START_MOVED_JOB(self._move_id, list(self._job))
        try:
            has_started = await self._calls.call(node_id, request, seconds=START_TIMEOUT + STEP_TIMEOUT)
        except CallError:
            return MoveEvent.TAKER_FAILED
        return MoveEvent.TAKER_STARTED if has_started else MoveEvent.TAKER_FAILED

    def _answer_taker(self) -> None:
        """End the taker's request for the job, which stays open during the handover. A second call does nothing."""
        if not self.is_answered.is_set():
            self.is_answered.set()
            self.on_answered()

    async def _take_back(self) -> None:
        """Start the job here once the taker's pin is gone, so that it need not wait for the queue's next check.

        If only the taker's answer was lost, the job has run there by then, and this start finds nothing to do.
        """
        pauses = delays(TAKE_BACK_PAUSE_MIN, TAKE_BACK_PAUSE_MAX)
        while True:
            event = self._check_pin()
            action = MoveAction.NOTHING if event is None else self.apply(event)
            if action is MoveAction.START_ON_GIVER:
                has_started = await self._handovers.start(self._cell.actor_class, self._cell.key, self._job)
                if has_started:
                    self.apply(MoveEvent.TAKEN_BACK)
            if self.phase is MovePhase.OVER:
                return
            await self._host.wait_for_view(next(pauses))

    def _check_pin(self) -> MoveEvent | None:
        """Return what has become of the taker's pin, and so who must start the job. None while the taker holds it."""
        host = self._host
        if not any(member.identity == self._taker for member in host.members.values()):
            return MoveEvent.TAKER_LOST
        if host.pins.is_held_by(self._pin_key, self._taker):
            return None
        is_owner = host.classes.owner_or_none(self._cell.actor_class, self._cell.key) == host.node_id
        return MoveEvent.PIN_GONE if is_owner and not host.is_leaving else MoveEvent.OWNER_CHANGED
