"""`IncomingMove`: fetches one job that waits on another node, and keeps it here until its activation ends.

These are steps 3 to 5 of a move on the *taker*, the node with a free process. The job waits on the *giver*. For the
length of the move, the taker holds two things:

* The job's *invitation*. That is a *pin*, which makes all members send the job's messages here and start it nowhere,
  together with the permission for one start on this node.
* A *kept turn*: one of its processes, set aside so that the job need not wait a second time.

The move reports each event to the table in `states`, and does what that returns.
"""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import Callable
from functools import partial
from typing import TYPE_CHECKING

from ringcast._timing.clock import monotonic
from ringcast.errors import CallError

from ...transport import rpc
from ...workers.jobs.job_line import device_of
from .handover import has_work_left, must_stay_on_taker, waits_for_result
from .states import MoveAction, MoveEvent, MovePhase, MoveRecord
from .timing import HANDLE_TIMEOUT, INACTIVE_CHECK_INTERVAL, START_TIMEOUT, STEP_TIMEOUT

if TYPE_CHECKING:
    from ...activation.cell import Cell
    from ...activation.host import Host
    from ...activation.pins.invitations import Invitation
    from ...routing.node_calls import NodeCalls
    from ...workers.jobs.job_line import JobLine
    from .handover import JobHandovers
    from .messages import JobOffer, YieldedJob

HANDLE_POLL_INTERVAL = 0.005
"""Seconds between two checks whether a job's handle has followed it here."""


class IncomingMove(MoveRecord):
    """One job that comes to this node.

    Attributes:
        id: A random number that tells this move from an earlier one of the same job, whose requests may come late.
        on_start_failed: Called if the job could not be started here, for example because the store has failed.
    """

    def __init__(
        self,
        giver: str,
        offer: JobOffer,
        invitation: Invitation,
        *,
        host: Host,
        calls: NodeCalls,
        line: JobLine,
        handovers: JobHandovers,
    ) -> None:
        """Take over the new invitation of an offered job, and keep a turn for it. `run` or `abandon` must follow."""
        super().__init__(MovePhase.ANNOUNCING)
        self.id = host.rng.getrandbits(63)
        self.on_start_failed: Callable[[], None] = lambda: None
        self._giver = giver
        self._actor_class = host.classes.named(offer.class_name)
        self._key = offer.key
        self._invitation = invitation
        self._first_view = host.view_number
        self._host = host
        self._calls = calls
        self._line = line
        self._handovers = handovers
        invitation.on_started = partial(self.apply, MoveEvent.ACTIVATED)
        invitation.on_ended = self._on_deactivated
        invitation.on_voided = partial(self.apply, MoveEvent.TAKER_FENCED)
        line.keep_turn(offer.function, invitation.key, device_of(self._actor_class))

    # ---- step 3: the request ----

    def abandon(self) -> None:
        """Free the process and the pin without asking for the job, because a member has not acknowledged the pin."""
        self._line.drop_kept_turn(self._invitation.key)
        if self.apply(MoveEvent.MEMBER_SILENT) is MoveAction.RELEASE_PIN:
            self._host.invitations.withdraw(self._invitation)

    async def run(self) -> None:
        """Ask for a job whose pin all members know. Return when the job has not come or has ended, and is unpinned."""
        if self.apply(MoveEvent.ANNOUNCED) is MoveAction.REQUEST_JOB:
            await self._request_job()
            if self.apply(MoveEvent.REQUEST_ENDED) is MoveAction.WAIT_FOR_TURN:
                # The job takes its kept turn in a moment, unless it was cancelled on its way.
                await self._wait_for_end(STEP_TIMEOUT)
        self._line.drop_kept_turn(self._invitation.key)
        await self._release_when_ended()

    async def _request_job(self) -> None:
        """Ask the giver to yield the job. If it agrees, it calls `start` before it answers, so the phase tells."""
        request = rpc.YIELD_JOB(self._host.node_id, self.id, self._actor_class.name, self._key)
        with contextlib.suppress(CallError):
            # The giver needs the store to end the activation, and then waits while this node starts the next.
            await self._calls.call(self._giver, request, seconds=2 * START_TIMEOUT)

    async def _wait_for_end(self, seconds: float) -> None:
        """Wait until the job's activation on this node has ended, for at most `seconds`."""
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(seconds):
                await self._invitation.has_ended.wait()

    # ---- step 4: the start ----

    async def start(self, job: YieldedJob) -> bool:
        """Start the job, whose activation on the giver has ended. On False, the giver takes it back."""
        host = self._host
        me = host.pins.identity  # None if the cluster has declared this node lost, which has ended its pins.
        if me is None or self.apply(MoveEvent.START_REQUESTED) is not MoveAction.START_ON_TAKER:
            return False
        if job.is_awaited:
            await self._wait_for_handle()
        # Starting a job that already has its slot usually counts as a crash of its last node. This is only a move.
        with self._handovers.without_crash(self._invitation.key, job, me):
            if not host.invitations.allow_start(self._invitation):
                return False  # The pin was released during the wait, or this node has begun to leave.
            with contextlib.suppress(TimeoutError):
                async with asyncio.timeout(START_TIMEOUT):
                    if await self._handovers.start(self._actor_class, self._key, job):
                        return True

        # The start has failed or timed out. An activation that it has left here would keep the job from other nodes.
        self.on_start_failed()
        if self.apply(MoveEvent.START_FAILED) is MoveAction.END_ACTIVATION:
            self._actor_class.cells[self._key].retire("moved")
        return False

    async def _wait_for_handle(self) -> None:
        """Wait briefly until the handle that awaits the job's result has asked again, now on this node.

        Otherwise the job could fail before that request arrives, and be logged as a failure that nobody has handled.
        """
        deadline = monotonic() + HANDLE_TIMEOUT
        while monotonic() < deadline:
            cell = self._actor_class.cells.get(self._key)
            if cell is not None and any(map(waits_for_result, cell.queue or ())):
                return
            await asyncio.sleep(HANDLE_POLL_INTERVAL)

    # ---- step 5: the return ----

    async def _release_when_ended(self) -> None:
        """Release the pin as soon as the job has no activation here, and this node is not erasing it."""
        while True:
            # Without the pin, the job's owner could start it again in the middle of an erasure.
            await self._handovers.wait_for_erasure(self._actor_class, self._key)
            action = self.apply(MoveEvent.READY_TO_RELEASE)
            if action is not MoveAction.WAIT_FOR_END:
                break
            await self._watch_activation()
        if action is MoveAction.RELEASE_PIN:
            self._host.invitations.withdraw(self._invitation)

    async def _watch_activation(self) -> None:
        """Return when the job's activation has ended. End it once the job has no attempt to make here.

        It usually ends by itself, after a second without a call. But a caller that polls the job's status or waits for
        its retry would keep it active, and so pinned, without a limit.
        """
        was_inactive = False
        while True:
            await self._wait_for_end(INACTIVE_CHECK_INTERVAL)
            if self.phase is not MovePhase.ACTIVE:
                return
            cell = self._actor_class.cells[self._key]
            is_inactive = not must_stay_on_taker(cell)
            # Two checks in a row leave the job time to answer its handles, and to deliver the jobs that it enqueues.
            if was_inactive and is_inactive and self.apply(MoveEvent.JOB_INACTIVE) is MoveAction.END_ACTIVATION:
                self._host.lingering.retire(cell)
            was_inactive = is_inactive

    def _on_deactivated(self, cell: Cell) -> None:
        """Decide whether the job's owner on the ring must load it, while the ending cell still shows what is left."""
        if self.apply(MoveEvent.DEACTIVATED) is not MoveAction.RETURN_AFTER_RELEASE:
            return
        # A node that has joined meanwhile may have counted the job as retrying, before it has heard of the pin.
        has_new_view = self._host.view_number != self._first_view
        is_erased = cell.life.reason == "stopped"
        must_be_loaded = (has_work_left(cell) or has_new_view) and not is_erased
        # Until the release, the owner would only send the job's messages back here.
        self._host.pins.after_release(self._invitation.key, partial(self._return_to_owner, tells_owner=must_be_loaded))

    def _return_to_owner(self, *, tells_owner: bool) -> None:
        """Forget the released job. With `tells_owner`, have its owner load it now, and not only at a later poll."""
        self._handovers.forget(self._actor_class, self._key)
        classes = self._host.classes
        class_name = self._actor_class.name
        owner = classes.owner_or_none(self._actor_class, self._key)
        if tells_owner and owner is not None and self._calls.can_call(owner, rpc.RETURN_JOB):
            self._calls.post(owner, rpc.RETURN_JOB(class_name, classes.blob(class_name), self._key))
