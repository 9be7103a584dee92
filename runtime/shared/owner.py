"""Runs the protocol of `roll_call` between a keyed actor, the `Owner`, and each member's `OwnerLink` to it.

Names are hashed into `SHARDS` shards with one owner each. A new name therefore costs no roll call and leaves nothing
behind. A member sends its requests with an ask, whose reply carries its notices. Other notices, and the roll call, are
node calls made outside the owner's turns, so no handler waits.
"""

import asyncio
import contextlib
import contextvars
import math
import zlib
from collections.abc import Callable, Coroutine
from typing import Any, ClassVar, cast

from ringcast._timing.clock import monotonic
from ringcast.errors import NOT_SENT, CallError, NodeStopped, RingcastError

from ...actors.actor import Actor, actor_type
from ...actors.ref import ActorRef
from ...discovery.member import Member, View
from ..activation.context.activation_context import cell_of
from ..flow.wakeup import Signal
from ..routing.node_calls import TryAgain
from ..transport import rpc
from .catalog import built_in_class
from .roll_call import MemberState, Rules
from .shared import Shared, SharedObjectService, shared_of

SHARDS = 16
"""The number of owners for each kind of object. All members must agree on it."""

RETRY = 0.1
"""Seconds before a failed call is repeated."""

_INTERRUPTED = object()


def shard_of(name: str) -> int:
    """Return the key of the owner of a name."""
    return zlib.crc32(name.encode()) % SHARDS


class Owner[R: Rules](Actor, name="ringcast:Owner", idle_after=None):
    """The owner of one shard. Its key is the shard's number."""

    def __init__(self, service: type[OwnedService[Any]], rules: Callable[[int], R]) -> None:
        """Start the roll call."""
        self._cell = cell_of(self)
        self._shared = shared_of(self)
        self._service = self._shared.service(service)
        self._rules = rules(self.context.epoch)
        self._view_number = 0
        self._tasks: dict[object, asyncio.Task[None]] = {}
        self._timer: asyncio.TimerHandle | None = None
        self._timer_due = math.inf
        self._service.owners[self._cell.key] = self
        self._follow_view()

    async def on_stop(self, reason: str) -> None:
        """Stop sending."""
        if self._service.owners.get(self._cell.key) is self:
            del self._service.owners[self._cell.key]
        for task in self._tasks.values():
            task.cancel()
        if self._timer is not None:
            self._timer.cancel()

    async def exchange(self, node: str, incarnation: int, view_number: int, packet: list[Any]) -> list[Any] | None:
        """Take a member's requests and return its notices, or None if it has to ask again."""
        rules = self._rules
        # Under the member's newer view the shard may have another owner, which only the member's retry activates.
        if view_number > self._view_number or not rules.receive(node, incarnation, packet, monotonic()):
            return None
        rules.notified.pop(node, None)
        self._act()
        return rules.packet_for(node)

    def _follow_view(self) -> None:
        number = self._cell.host.view_number
        if self._cell.life.is_ending or number < self._rules.epoch >> 32:
            return  # an activation can begin just before the event loop has installed its view
        members = {member.id: member.incarnation for member in self._service.members}
        for node, incarnation in self._rules.members.items():
            if members.get(node) != incarnation and (task := self._tasks.pop((node, incarnation), None)) is not None:
                task.cancel()
        self._view_number = number
        self._rules.set_members(members, monotonic())
        for member in self._rules.missing.items():
            self._start(member, self._serve, *member)
        self._act()

    def _act(self) -> None:
        """Carry out what the rules have decided."""
        rules = self._rules
        for node in rules.notified:
            member = node, rules.members[node]
            self._start(member, self._serve, *member)
        if rules.deadline < self._timer_due:
            if self._timer is not None:
                self._timer.cancel()
            self._timer_due = rules.deadline
            self._timer = self._cell.host.loop.call_later(max(rules.deadline - monotonic(), 0.001), self._tick)

    def _tick(self) -> None:
        self._timer_due = math.inf
        self._rules.tick(monotonic())
        self._act()

    def _start(self, job: object, work: Callable[..., Coroutine[Any, Any, None]], *args: Any) -> None:
        """Run `work` in the background, unless the same job is running."""
        if not self._cell.life.is_ending and (job not in self._tasks or self._tasks[job].done()):
            self._tasks[job] = self._cell.host.background(work(*args))

    async def _serve(self, node: str, incarnation: int) -> None:
        """Get a member's report and send it its notices. Only a view without the member ends the attempts."""
        rules = self._rules
        if node not in rules.channels:
            answer = await self._call(node, rpc.ROLL_CALL(incarnation, self._cell.key, rules.epoch))
            rules.answered(node, incarnation, answer, monotonic())
            self._act()
        while node in rules.notified:
            del rules.notified[node]
            packet = rules.packet_for(node)
            reply = await self._call(node, rpc.NOTIFY(incarnation, self._cell.key, packet))
            rules.receive(node, incarnation, reply, monotonic())
            self._act()

    async def _call(self, node: str, request: rpc.RpcRequest[list[Any] | None]) -> list[Any]:
        async def attempt() -> list[Any] | TryAgain:
            with contextlib.suppress(RingcastError):
                if (reply := await self._shared.call(node, type(self._service), request)) is not None:
                    return reply
            if all(member.id != node for member in self._service.members):  # the node turned out to be limited
                self._follow_view()
            return TryAgain()

        return await self._shared.node_calls.repeat(attempt, RETRY, wait=asyncio.sleep)


class OwnerLink[S: MemberState]:
    """Sends a member's requests to the owner of one shard, with one ask under way at a time."""

    def __init__(self, service: OwnedService[S], shard: int, state: S) -> None:
        self.state = state
        self.changed = Signal()
        """Fires when an ask has ended or notices have arrived."""
        self._service = service
        cls = built_in_class(service.owner_class)
        self.ref = cast("ActorRef", service.shared.ref(cls, shard))
        self._message = actor_type(cls).messages["exchange"]
        self._is_asking = False
        self._call: asyncio.Future[Any] | None = None
        self._incarnation = 0
        """This node's incarnation when it last asked."""
        self._must_ask = False
        self.retry: asyncio.TimerHandle | None = None
        """The timer of the next attempt, while the owner is unavailable."""

    def contact(self) -> None:
        """Ask the owner even if there are no requests. This activates a new owner."""
        self._must_ask = True
        self.resume()

    def resume(self) -> None:
        """Send now, without waiting for a retry that is scheduled."""
        if self.retry is not None:
            self.retry.cancel()
            self.retry = None
        self.flush()

    def flush(self) -> asyncio.Future[Any] | None:
        """Send this member's requests. If that starts an ask, return it.

        A task that awaits the ask resumes right after the reply has been applied, one loop iteration earlier than
        through a signal. It must ignore the outcome, which the link handles. A cancelled ask is repeated.
        """
        state = self.state
        service = self._service
        host = service.host
        if self._is_asking or self.retry or host.ended or not (state.channel.unacknowledged or self._must_ask):
            return None
        self._is_asking = True
        self._must_ask = False
        self._incarnation = service.peers.incarnation
        args = host.node_id, self._incarnation, host.view_number, state.channel.packet(state.epoch)
        context = contextvars.Context()  # empty, because the ask does not belong to the caller's turn
        try:
            call = context.run(service.shared.router.ask, self.ref, self._message, args, {})
        except RingcastError as error:
            self._ended(None, error)
            return None
        if isinstance(call, tuple):
            self._ended(call[0], None)
            return None
        self._call = call
        call.add_done_callback(self._on_done, context=context)
        return call

    def interrupt(self) -> None:
        """Wake the task that awaits the current ask, and repeat the ask."""
        if self._call is not None and not self._call.done():
            self._call.set_result(_INTERRUPTED)

    def _on_done(self, call: asyncio.Future[Any]) -> None:
        self._call = None
        if not call.cancelled():
            error = call.exception()
            reply = call.result() if error is None else None
            if reply is not _INTERRUPTED:
                self._ended(reply, error)
                return
        self._is_asking = False
        self.contact()

    def _ended(self, reply: list[Any] | None, error: BaseException | None) -> None:
        state = self.state
        service = self._service
        host = service.host
        is_same_incarnation = self._incarnation == service.peers.incarnation
        is_taken = reply is not None and is_same_incarnation and state.receive(reply, monotonic())
        self._is_asking = False
        self.changed()
        if is_taken:
            if state.channel.unacknowledged or self._must_ask:
                self.flush()
        elif host.ended is None:
            self._must_ask = True  # the reply may have carried notices
            self.retry = host.loop.call_later(RETRY, self.resume)
            if error is not None and not isinstance(error, CallError):
                service.fail(self.state, error)
            elif host.is_leaving and self.owner is None:
                service.fail(
                    self.state,
                    service.stopped(
                        f"node {host.node_id} is the last to leave its cluster, "
                        "so no node is left to serve this shared object; finish using it before the node stops"
                    ),
                )

    @property
    def owner(self) -> str | None:
        """The id of the owner's node under the current view."""
        classes = self._service.host.classes
        return classes.owner_or_none(classes.named(self.ref._type_name), self.ref._key)


class OwnedService[S: MemberState](SharedObjectService):
    """A service whose names have owners."""

    owner_class: ClassVar[str]
    """The wire name of its subclass of `Owner`."""

    def __init__(self, shared: Shared, state: Callable[[], S]) -> None:
        """Start with no links. `state` creates the state for one shard."""
        super().__init__(shared)
        self.peers = shared.node_calls.peers
        self.owners: dict[int, Owner[Any]] = {}
        self.links: dict[int, OwnerLink[S]] = {}
        self._new_state = state
        self.serve(rpc.ROLL_CALL, self._roll_call)
        self.serve(rpc.NOTIFY, self._notify)

    @property
    def members(self) -> list[Member]:
        """The members that an owner includes in its roll call."""
        return self.shared.members

    def link(self, shard: int) -> OwnerLink[S]:
        """Return the link to the owner of a shard."""
        link = self.links.get(shard)
        if link is None:
            link = self.links[shard] = OwnerLink(self, shard, self._new_state())
        return link

    async def _roll_call(self, incarnation: int, shard: int, epoch: int) -> list[Any] | None:
        return self.link(shard).state.answer(epoch, monotonic()) if incarnation == self.peers.incarnation else None

    async def _notify(self, incarnation: int, shard: int, packet: list[Any]) -> list[Any] | None:
        link = self.link(shard)
        state = link.state
        if incarnation != self.peers.incarnation or not state.receive(packet, monotonic()):
            return None
        link.changed()
        # A leaving node retires its owners, and an immediate ask would keep activating them again.
        if link.retry is not None and not self.host.is_leaving:
            self.host.loop.call_soon(link.resume)
        return state.channel.packet(state.epoch)  # carries the requests that the notices have caused

    def view_changed(self, view: View) -> None:
        """Pass the view to the owners here, and activate the new owners of the shards in use."""
        for owner in list(self.owners.values()):
            owner._follow_view()
        for link in list(self.links.values()):
            if link.state.is_in_use:
                link.contact()

    def fenced(self) -> None:
        """Reset this member's state in every shard."""
        for link in self.links.values():
            link.state.fenced()

    def stop(self, why: str) -> None:
        """Fail the waiting callers."""
        for link in self.links.values():
            self.fail(link.state, self.stopped(why))
            link.changed()

    def stopped(self, why: str) -> NodeStopped:
        """Return the error for callers of a node that stops."""
        return NodeStopped(why, certainty=NOT_SENT, node=self.host.node_id)

    def fail(self, state: S, error: BaseException) -> None:
        """Raise `error` in the callers that wait for the owner of `state`'s shard."""
        raise NotImplementedError
