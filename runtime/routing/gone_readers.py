"""Stops the streams of this node's actors whose readers had given up before the stream began.

A stream ends with its reader's connection, or when the reader takes no item in time. But a request may wait in a
mailbox, or be forwarded, while that connection ends. If its time limit is far away, nothing would end the stream that
then begins. So this node asks the reader's node once whether it still waits. From then on the connection tells.
"""

import asyncio
from collections import defaultdict
from typing import TYPE_CHECKING, NamedTuple

from ringcast.errors import CallTimeout, RingcastError, Unreachable

from ..transport import rpc
from .forwarded_calls import FAR, SEARCH_EVERY

if TYPE_CHECKING:
    from ..activation.host import Host
    from ..activation.messages.envelope import ReplyTarget
    from ..links.calls import OutstandingCall
    from .node_calls import NodeCalls


class _Stream(NamedTuple):
    """A running stream: where its items go, and the number that the reader's node has given its call."""

    reply_to: ReplyTarget
    number: int


class GoneReaders:
    """Both ends of the RPC method `AWAITED_CALLS`, which asks a node whether it still waits for some calls."""

    def __init__(self, host: Host, calls: dict[int, OutstandingCall], node_calls: NodeCalls) -> None:
        """Serve the RPC method. `calls` are this node's own outstanding calls, by number."""
        self._host = host
        self._calls = calls
        self._node_calls = node_calls
        self._unchecked: defaultdict[str, list[_Stream]] = defaultdict(list)
        """The streams about which no answer has come yet, by the reader's node. Each entry has a task that asks."""
        node_calls.serve(rpc.AWAITED_CALLS, self._awaited_calls)

    async def _awaited_calls(self, numbers: list[int]) -> list[int]:
        """Return those of the given call numbers for which this node still waits."""
        return [number for number in numbers if number in self._calls]

    def watch(self, reply_to: ReplyTarget, number: int, limit: float) -> None:
        """Record that a stream begins, whose reader has `limit` seconds for each item. A short limit suffices."""
        if limit > FAR and self._host.ended is None:
            if reply_to.peer not in self._unchecked:
                self._host.background(self._check_periodically(reply_to.peer))
            self._unchecked[reply_to.peer].append(_Stream(reply_to, number))

    async def _check_periodically(self, node: str) -> None:
        """Ask a node every few seconds about its streams that are still running, until all have been checked."""
        # The open streams of this node, by reply target and call number.
        running = self._host.outflows
        while self._unchecked[node]:
            await asyncio.sleep(SEARCH_EVERY)
            streams = [stream for stream in self._unchecked[node] if stream.number in running.get(stream.reply_to, ())]
            self._unchecked[node] = []
            if streams and not await self._stop_unread(node, streams):
                self._unchecked[node] += streams
        del self._unchecked[node]

    async def _stop_unread(self, node: str, streams: list[_Stream]) -> bool:
        """Stop the streams for which `node` does not wait, which are all if it has left. Return False to ask again."""
        awaited: set[int] = set()
        if node in self._host.members:
            request = rpc.AWAITED_CALLS([stream.number for stream in streams])
            try:
                awaited = set(await self._node_calls.call(node, request))
            except Unreachable, CallTimeout:
                return False
            except RingcastError, TypeError:
                return True  # it will never say: one of the two is a limited node
        for stream in streams:
            if stream.number not in awaited:
                self._host.stop_stream(stream.reply_to, stream.number)
        return True
