"""`ForwardedTells`: finds the forwarded tells of clients and HTTP users for which no answer will come.

A gateway waits for such a tell without a deadline, and counts it against its limits. The answer normally returns on the
connection that carried the tell, so it is lost only if that connection ends. After forwarding, the tell and its answer
can be lost unseen: with the forwarding node, or because the new owner cannot connect in time.

So the gateway asks the members which of its tells they hold, and fails one that none holds twice in a row. Once is not
enough, because a tell may pass from one member to another between their answers. A member that does not say, such as
one of release 0.2, may hold any tell.
"""

from __future__ import annotations

import asyncio
from collections.abc import Iterable
from typing import TYPE_CHECKING
from weakref import WeakValueDictionary

from ringcast.errors import MAYBE_EXECUTED, RingcastError, Unreachable

from ..flow.slices import TASK, Job
from ..links.sealed_calls import SealedReplies
from ..transport import verbs

if TYPE_CHECKING:
    from ..activation.background import Background
    from ..activation.envelope import Envelope
    from ..links.calls import Call
    from .node_calls import NodeCalls

SEARCH_EVERY = 5.0
"""Seconds before each search. Most forwarded tells are answered before the first."""


class ForwardedTells:
    """The forwarded tells that one node holds, and those that it waits for as a gateway."""

    def __init__(self, host: Background, calls: dict[int, Call], system: NodeCalls) -> None:
        """Start with none. `calls` are the node's pending calls, by number."""
        self._host, self._calls, self._system = host, calls, system
        self._held: WeakValueDictionary[tuple[str, int], SealedReplies] = WeakValueDictionary()
        """Sinks by gateway and call number. An entry goes with its message, whichever queue has that last."""
        self._awaited: set[int] = set()
        """Call numbers. The search runs while there are any."""
        system.serve(verbs.HELD_TELLS, self._held_for)

    def hold(self, envelope: Envelope) -> None:
        """Note a message that is forwarded to or from this node, if it is a tell for which a gateway waits."""
        if isinstance(sink := envelope.sink, SealedReplies) and sink.is_told:
            self._held[sink.peer, envelope.number] = sink

    async def _held_for(self, gateway: str) -> list[int]:
        """Return the numbers of a gateway's tells that this node has yet to answer or to pass on."""
        return [number for (peer, number), sink in self._held.items() if peer == gateway and not sink.is_answered]

    def watch(self, call: Call) -> None:
        """Search for a call of this node that was forwarded, if it is a tell, until it ends."""
        if call.is_told and self._host.ended is None:
            is_searching = bool(self._awaited)
            self._awaited.add(call.number)
            if not is_searching:
                self._host.background(self._search())

    async def _search(self) -> None:
        missed: set[int] = set()
        while self._awaited:
            await asyncio.sleep(SEARCH_EVERY)
            numbers = self._calls.keys() & self._awaited
            links = (self._calls[number].link for number in numbers)
            likely = {self._host.node_id if link is None else link.peer for link in links}
            numbers = await self._not_held(numbers, likely & self._host.kinds.members.keys())
            numbers = await self._not_held(numbers, {self._host.node_id, *self._host.kinds.members} - likely)
            self._host.run_in_slices(self._lose(numbers & missed))
            missed = numbers
            self._awaited = self._calls.keys() & self._awaited

    async def _not_held(self, numbers: set[int], nodes: Iterable[str]) -> set[int]:
        """Return the pending tells among `numbers` that each of `nodes` says it does not hold."""
        for node in sorted(nodes):
            if not numbers:
                break
            try:
                held = set(await self._system.call(node, verbs.HELD_TELLS(self._host.node_id)))
            except (RingcastError, TypeError):  # a limited node may answer anything
                return set()
            numbers = self._calls.keys() & (numbers - held)
        return numbers

    def _lose(self, numbers: set[int]) -> Job:
        for number in sorted(numbers):
            if (call := self._calls.pop(number, None)) is not None:
                actor, method, node = call.route.name, call.message.name, self._host.node_id
                why = (
                    f"{actor}.{method} may have been lost while its actor moved: no member has the message, and no "
                    f"answer came to node {node}; send it again if it may run twice"
                )
                call.fail(Unreachable(why, certainty=MAYBE_EXECUTED, actor=actor, method=method, node=node))
            yield TASK
