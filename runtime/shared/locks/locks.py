"""Locks and semaphores: waits for a place, and cancels the holder's block when its node's lease ends.

A view without a member is decided only after that member's lease has ended. So a block is cancelled before the owner
can give its place to another task. `lock_rules` decides who gets a place.
"""

import asyncio
import math
from dataclasses import dataclass
from functools import partial
from typing import Any

from ringcast._timing.clock import monotonic
from ringcast.errors import CallError, ConfigError, LockLost, RingcastError, StoreError

from ....actors.durable import DurableActor
from ....actors.turn import BetweenSteps, running_turn
from ....discovery.features import SHARED, WITH_STORE
from ....discovery.member import View, first_view_number, founded_at
from ...flow.wakeup import Signal
from ..owner import RETRY, OwnedService, Owner, OwnerLink, shard_of
from ..shared import Shared
from .lock_rules import LockRules, LockState, Ticket

WAKE_CHECK = 0.1
"""Seconds between checks of the lease while a place is held. Timers stand still in sleep, and the lease does not."""


@dataclass
class LastClaim:
    """The highest claim that a shard's owners have used."""

    claim: int = 0


class Fences(DurableActor[LastClaim], name="ringcast:Fences"):
    """Keeps the fences of one shard growing across restarts of the whole cluster."""

    async def claim(self, above: int) -> int:
        """Store and return a claim that exceeds `above` and all earlier claims."""
        self.state.claim = max(self.state.claim, above) + 1
        return self.state.claim


class LockOwner(Owner[LockRules], name="ringcast:Locks"):
    """The owner of one shard of locks."""

    def __init__(self) -> None:
        """Start the roll call."""
        super().__init__(Locks, LockRules)

    def _follow_view(self) -> None:
        view = self._cell.host.view
        if view is not None and view.number and not self._rules.members:  # the view of a node that stands by has 0
            first_view = first_view_number(view.lineage)
            if first_view is not None:
                self._rules.begin_at(founded_at(view.lineage), first_view)
        super()._follow_view()

    def _act(self) -> None:
        super()._act()
        if self._rules.needs_stored_claim:
            self._start("claim", self._claim)

    async def _claim(self) -> None:
        rules = self._rules
        fences = self._shared.ref(Fences, self._cell.key)
        end = monotonic() + self._service.peers.config.store_timeout
        while rules.needs_stored_claim:
            try:
                rules.claimed(await fences.claim(rules.claim))
            except ConfigError as error:
                rules.claim_failed(ConfigError(f"a lock with durable=True needs a store: {error}"))
            except RingcastError as error:
                if isinstance(error, CallError) or (isinstance(error, StoreError) and monotonic() < end):
                    await asyncio.sleep(RETRY)
                else:
                    rules.claim_failed(error)
        self._act()


class Hold:
    """A place that a task holds."""

    __slots__ = ("_cancelling", "_link", "_locks", "_task", "_ticket", "why_lost")

    def __init__(self, locks: Locks, link: OwnerLink[LockState], ticket: Ticket, task: asyncio.Task[Any]) -> None:
        """Tie a granted ticket to its task and to the node's lease."""
        self._locks = locks
        self._link = link
        self._ticket = ticket
        self._task = task
        self._cancelling: int | None = None
        self.why_lost: str | None = None
        locks.holds.setdefault((task, ticket.request[1]), []).append(self)
        locks.watch_lease()
        task.add_done_callback(self._task_ended)

    def lose(self, why: str) -> None:
        """Cancel the block. The place is kept until the block has ended."""
        if self.why_lost is None:
            self.why_lost = why
            self._cancelling = self._task.cancelling()
            self._task.cancel()

    def _task_ended(self, task: object) -> None:
        self.why_lost = "the task that took it has ended"
        self._release()

    def _release(self) -> asyncio.Future[Any] | None:
        """Give up the place, and return the result of `OwnerLink.flush`. Safe to repeat."""
        self._link.state.release(self._ticket)
        ask = self._link.flush()  # first, so that the owner works while this node cleans up
        locks = self._locks
        key = (self._task, self._ticket.request[1])
        holds = locks.holds.get(key)
        if holds and self in holds:
            holds.remove(self)
            if not holds:
                del locks.holds[key]
            locks.released()
        return ask

    async def end(self, what: str, error: BaseException | None) -> None:
        """Release the place after a block that ended with `error`, and raise `LockLost` if it was lost before."""
        ask = self._release()
        link = self._link
        host = self._locks.host
        self._task.remove_done_callback(self._task_ended)
        is_cancelled_by_loss = self._cancelling is not None and self._task.uncancel() <= self._cancelling
        if self.why_lost is not None or not host.gate.is_open:
            if error is None or (is_cancelled_by_loss and isinstance(error, asyncio.CancelledError)):
                raise LockLost(
                    f"{what} was lost on node {host.node_id}: {self.why_lost or _NO_LEASE}. Another task may hold it "
                    f"now; enter it again to continue"
                ) from error
        elif error is None or isinstance(error, Exception):
            # Wait until the owner knows, so that the receiver of this task's next message finds the lock free.
            channel = link.state.channel
            end = channel.end
            if ask is not None:
                try:  # noqa: SIM105 (`suppress` costs three calls)
                    await ask
                except Exception:
                    pass  # the link handles it
            while channel.first < end and link.retry is None and host.ended is None:
                await link.changed.wait()


_NO_LEASE = "the node's lease has ended, because it was frozen or cut off from the majority or the store"


class Locks(OwnedService[LockState]):
    """The locks that one node holds or awaits."""

    name = "locks"
    owner_class = "ringcast:Locks"

    def __init__(self, shared: Shared) -> None:
        super().__init__(shared, LockState)
        self.holds: dict[tuple[asyncio.Task[Any], str], list[Hold]] = {}
        self.released = Signal()
        self.closed: str | None = None
        """Why no lock may be taken any more."""
        self._lease_timer: asyncio.TimerHandle | None = None
        self._look_for_store()

    def _look_for_store(self) -> None:
        self.has_store = any(member.features[SHARED] == WITH_STORE for member in self.shared.members)

    def view_changed(self, view: View) -> None:
        """Also note whether the cluster has a store."""
        self._look_for_store()
        super().view_changed(view)

    def watch_lease(self) -> None:
        """Check the lease when it is due to end, and after `WAKE_CHECK` at the latest."""
        if self._lease_timer is None:
            seconds = min(self.host.lease_watch.lease_left, WAKE_CHECK)
            self._lease_timer = self.host.loop.call_later(seconds, self._check_lease)

    def _check_lease(self) -> None:
        self._lease_timer = None
        if not self.host.gate.is_open:
            self._lose_all(_NO_LEASE)
        elif self.holds:
            self.watch_lease()

    def _lose_all(self, why: str) -> None:
        for holds in self.holds.values():
            for hold in holds:
                hold.lose(why)

    def fenced(self) -> None:
        """Cancel the holders. Waiters queue again when the node has rejoined."""
        self._lose_all("the node was declared lost")
        super().fenced()

    async def leave(self) -> None:
        """Cancel the holders, and wait until their blocks have ended."""
        self.stop(f"node {self.host.node_id} is leaving its cluster")
        while self.holds:
            await self.released.wait()

    def stop(self, why: str) -> None:
        """Cancel the holders and fail the waiters."""
        self.closed = why
        self._lose_all(why)
        super().stop(why)

    def fail(self, state: LockState, error: BaseException) -> None:
        """Refuse the tickets. This does not affect tasks that have entered."""
        for ticket in state.tickets.values():
            ticket.refuse(error)

    def snapshot(self) -> list[dict[str, Any]]:
        """Return the locks and semaphores that tasks of this node hold or await."""
        rows: dict[str, dict[str, Any]] = {}
        for link in self.links.values():
            common = {"owner": link.owner, "held": 0, "waiting": 0}
            for ticket in link.state.tickets.values():
                _, key, places, *_ = ticket.request
                kind, _, name = key.partition(" ")
                row = rows.setdefault(key, {"name": name, "kind": kind, "places": places, **common})
                row["held" if ticket.fence else "waiting"] += 1
        return list(rows.values())


class Semaphore:
    """The result of `Node.lock` and `Node.semaphore`."""

    def __init__(
        self, shared: Shared, kind: str, name: str, places: int, timeout: float | None, durable: bool | None
    ) -> None:
        """Describe the lock; this sends nothing. With ``durable=None`` it never waits for the store."""
        self._shared = shared
        self._places = places
        self._timeout = timeout
        self._is_durable = durable
        self._key = f"{kind} {name}"
        self._what = f"{kind} {name!r}"
        self._shard = shard_of(name)
        self._is_lock = kind == "lock"
        self._holds: dict[object, list[Hold]] = {}

    def __repr__(self) -> str:
        """Show the kind and the name."""
        return f"<{self._what}>"

    async def __aenter__(self) -> int:
        """Wait for a place and return its fence."""
        if type(turn := running_turn()) is not BetweenSteps:
            return await self._enter()
        try:
            enter = partial(self._enter, asyncio.current_task())
            fence: int = await turn.steps.locks.take(self._what, enter, is_lock=self._is_lock)
        except BaseException as error:
            await turn.steps.locks.release(self._what, partial(self._leave, error), has_entered=False)
            raise
        return fence

    async def _enter(self, holder: asyncio.Task[Any] | None = None) -> int:
        self._shared.require_member(self._what)
        locks = self._shared.service(Locks)
        task = holder or asyncio.current_task()
        assert task is not None
        if locks.closed is not None:
            raise locks.stopped(f"{self._what}: {locks.closed}")
        if len(locks.holds.get((task, self._key), ())) >= self._places:
            raise RuntimeError(f"this task already holds {self._what}, and would wait for itself: it is not reentrant")
        link = locks.link(self._shard)
        timeout = self._timeout
        end = math.inf if timeout is None else monotonic() + (timeout or self._shared.router.ask_timeout)
        is_durable = self._is_durable is not None and (self._is_durable or locks.has_store)
        ticket = link.state.take(self._key, self._places, is_durable, timeout == 0, link.interrupt)
        try:
            if (ask := link.flush()) is not None:
                timer = None if end == math.inf else locks.host.loop.call_later(end - monotonic(), link.interrupt)
                try:
                    await ask
                except Exception:
                    pass  # the link handles it
                finally:
                    if timer is not None:
                        timer.cancel()
            while ticket.is_refused or not (ticket.fence and locks.host.gate.is_open):
                if ticket.is_refused or monotonic() >= end:
                    raise ticket.error or TimeoutError(
                        f"{self._what} was not free within {timeout} s; its owner is node {link.owner}"
                    )
                ticket.on_decided = decided = Signal()
                await decided.wait(min(end, monotonic() + RETRY) if ticket.fence else end)
        except BaseException:
            link.state.release(ticket)
            link.flush()
            raise
        self._holds.setdefault(task, []).append(Hold(locks, link, ticket, task))
        return ticket.fence

    async def __aexit__(self, kind: object, error: BaseException | None, traceback: object) -> None:
        """Release the place."""
        if type(turn := running_turn()) is BetweenSteps:
            await turn.steps.locks.release(self._what, partial(self._leave, error))
        else:
            await self._leave(error)

    async def _leave(self, error: BaseException | None) -> None:
        task: object = asyncio.current_task()
        if task not in self._holds:  # such as an async generator that another task closes
            if len(self._holds) != 1:
                raise RuntimeError(f"{self._what} must be released by the task that took it")
            [task] = self._holds
        hold = self._holds[task].pop()
        if not self._holds[task]:
            del self._holds[task]
        await hold.end(self._what, error)
