"""`ForwardedCalls`: ends the forwarded calls for which no answer will come, if no deadline ends them soon.

Those are streams, asks with a long timeout, and the tells of clients and HTTP users, for which a gateway waits. An
answer normally returns on the connection that carried the call, so it is lost only if that connection ends. After
forwarding, the call and its answer can be lost unseen: with the forwarding node, or because the new owner cannot
connect in time.

So the caller's node asks the members which of its calls they hold, and gives up one that none holds twice in a row.
Once is not enough, because a call may pass from one member to another between their answers. A member that does not
say may hold any call: release 0.3 speaks only of tells, and release 0.2 of nothing.
"""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import Callable, Iterable
from typing import TYPE_CHECKING, Any
from weakref import WeakValueDictionary

from ringcast.clock import monotonic
from ringcast.errors import RingcastError

from ..activation.messages.idempotency import callers_of
from ..flow.slices import TASK, Job
from ..links.sealed_calls import SealedReplies
from ..transport import rpc

if TYPE_CHECKING:
    from ..activation.host_services import HostServices
    from ..activation.messages.envelope import Envelope
    from ..links.calls import OutstandingCall
    from .node_calls import NodeCalls

SEARCH_EVERY = 5.0
"""Seconds before each search. Most forwarded calls are answered before the first."""

FAR = 60.0
"""Seconds to a deadline beyond which a call is searched for."""


class ForwardedCalls:
    """The forwarded calls that one node holds, and those that it waits for."""

    def __init__(
        self,
        host: HostServices,
        calls: dict[int, OutstandingCall],
        system: NodeCalls,
        give_up: Callable[[OutstandingCall], None],
    ) -> None:
        """Start with none. `calls` are the node's pending calls, by number, and `give_up` ends or repeats one."""
        self._host, self._calls, self._system, self._give_up = host, calls, system, give_up
        self._tells: WeakValueDictionary[tuple[str, int], SealedReplies] = WeakValueDictionary()
        """Sinks by gateway and call number. An entry goes with its message, whichever queue has that last."""
        self._awaited: set[int] = set()
        """Call numbers."""
        self._is_searching = False
        system.serve(rpc.HELD_TELLS, self._held_tells)
        system.serve(rpc.HELD_CALLS, self._held_calls)

    # ---- the members' side -----------------------------------------------------------------------

    def hold(self, envelope: Envelope) -> None:
        """Note a tell that is forwarded to or from this node. Release 0.3 asks for those without naming the actor."""
        if isinstance(sink := envelope.sink, SealedReplies) and sink.is_told:
            self._tells[sink.peer, envelope.number] = sink

    async def _held_tells(self, gateway: str) -> list[int]:
        """Return the numbers of a gateway's tells that this node has yet to answer or to pass on."""
        return [number for (peer, number), sink in self._tells.items() if peer == gateway and not sink.is_answered]

    async def _held_calls(self, caller: str, actors: list[tuple[str, Any]]) -> list[int]:
        """Return those, and the numbers of the node's calls that wait or run at some actors."""
        held, kinds = await self._held_tells(caller), self._host.kinds.by_name
        for name, key in actors:
            cell = kinds[name].cells.get(key) if name in kinds else None
            for envelope in () if cell is None else cell.calls():
                held += [number for sink, number in callers_of(envelope) if sink.peer == caller]
        return held

    # ---- the caller's side -----------------------------------------------------------------------

    def watch(self, call: OutstandingCall) -> None:
        """Search for a call of this node that was forwarded, until it ends or its holder is connected."""
        call.is_forwarded = True
        if call.deadline - monotonic() > FAR and self._host.ended is None:
            self._awaited.add(call.number)
            if not self._is_searching:
                self._is_searching = True
                self._host.background(self._search())

    async def _search(self) -> None:
        missed: set[int] = set()
        try:
            while self._awaited:
                await asyncio.sleep(SEARCH_EVERY)
                numbers, members = self._sent(self._awaited), self._host.kinds.members.keys()
                likely = {self._expected_at(number) for number in numbers}
                numbers = await self._not_held(numbers, likely & members)
                numbers = await self._not_held(numbers, {self._host.node_id, *members} - likely)
                self._awaited -= numbers & missed
                self._host.run_in_slices(self._lose(numbers & missed))
                missed = numbers - missed
                self._awaited = self._sent(self._awaited)
        finally:
            self._is_searching = False

    def _sent(self, numbers: set[int]) -> set[int]:
        """Return those of some calls that are pending, and do not wait here to be sent again."""
        return {number for number in self._calls.keys() & numbers if not self._calls[number].is_waiting}

    def _expected_at(self, number: int) -> str:
        link = self._calls[number].link
        return self._host.node_id if link is None else link.peer

    async def _not_held(self, numbers: set[int], nodes: Iterable[str]) -> set[int]:
        """Return the pending calls among `numbers` that each of `nodes` says it does not hold."""
        for node in sorted(nodes):
            if not (numbers := self._sent(numbers)):
                break
            held, unknown = await self._ask(node, numbers)
            # The connection that has brought this answer will bring the call's too, or end it.
            self._awaited -= {number for number in self._sent(held) if self._expected_at(number) == node}
            numbers -= held | unknown
        return self._sent(numbers)

    async def _ask(self, node: str, numbers: set[int]) -> tuple[set[int], set[int]]:
        """Return those of some calls that a node holds, and those of which it does not say."""
        me, kinds, calls = self._host.node_id, self._host.kinds, [self._calls[number] for number in sorted(numbers)]
        actors = list(dict.fromkeys((call.route.kind.name, kinds.wire_key(call.route.key)) for call in calls))
        with contextlib.suppress(RingcastError, TypeError):  # a limited node may answer anything
            return numbers.intersection(await self._system.call(node, rpc.HELD_CALLS(me, actors))), set()
        if tells := {call.number for call in calls if call.is_told}:
            with contextlib.suppress(RingcastError, TypeError):
                return tells.intersection(await self._system.call(node, rpc.HELD_TELLS(me))), numbers - tells
        return set(), set(numbers)

    def _lose(self, numbers: set[int]) -> Job:
        for number in sorted(numbers):
            if (call := self._calls.get(number)) is not None and not call.is_waiting:
                self._give_up(call)
            yield TASK
