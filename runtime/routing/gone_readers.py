"""`GoneReaders`: ends the streams whose readers had given up before they began.

A stream ends with its reader's connection, or when the reader takes no item in time. But a request may wait in a
mailbox, or be forwarded, while that connection ends. If its time limit is far away, nothing would end the stream that
then begins. So the owner asks the reader's node once whether it still waits. From then on the connection tells.
"""

from __future__ import annotations

import asyncio
from collections import defaultdict
from typing import TYPE_CHECKING

from ringcast.errors import CallTimeout, RingcastError, Unreachable

from ..transport import rpc
from .forwarded_calls import FAR, SEARCH_EVERY

if TYPE_CHECKING:
    from ..activation.host import Host
    from ..activation.messages.envelope import Sink
    from ..links.calls import OutstandingCall
    from .node_calls import NodeCalls

_Stream = tuple["Sink", int]


class GoneReaders:
    """The streams on one node whose readers have not been asked yet."""

    def __init__(self, host: Host, calls: dict[int, OutstandingCall], system: NodeCalls) -> None:
        """Start with none. `calls` are the node's pending calls, by number."""
        self._host, self._calls, self._system = host, calls, system
        self._unasked: defaultdict[str, list[_Stream]] = defaultdict(list)
        system.serve(rpc.AWAITED_CALLS, self._awaited)

    async def _awaited(self, numbers: list[int]) -> list[int]:
        """Return those of some calls for which this node waits."""
        return [number for number in numbers if number in self._calls]

    def watch(self, sink: Sink, number: int, limit: float) -> None:
        """Note that a stream begins, whose reader has `limit` seconds for each item."""
        if limit > FAR and self._host.ended is None:
            if sink.peer not in self._unasked:
                self._host.background(self._keep_asking(sink.peer))
            self._unasked[sink.peer].append((sink, number))

    async def _keep_asking(self, node: str) -> None:
        flows = self._host.outflows
        while self._unasked[node]:
            await asyncio.sleep(SEARCH_EVERY)
            streams = [(sink, number) for sink, number in self._unasked[node] if number in flows.get(sink, ())]
            self._unasked[node] = []
            if streams and not await self._end_unread(node, streams):
                self._unasked[node] += streams
        del self._unasked[node]

    async def _end_unread(self, node: str, streams: list[_Stream]) -> bool:
        """Stop those of some streams that their readers' node does not wait for. Return False to ask again."""
        awaited: set[int] = set()
        if node in self._host.kinds.members:
            try:
                awaited = set(await self._system.call(node, rpc.AWAITED_CALLS([number for _, number in streams])))
            except (Unreachable, CallTimeout):
                return False
            except (RingcastError, TypeError):  # it runs an earlier release, or one of the two is limited
                return True
        for sink, number in streams:
            if number not in awaited:
                self._host.stop_stream(sink, number)
        return True
