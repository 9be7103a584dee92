"""`ErasedLines`: removes an erased actor from ``ringcast logs`` on all members, since it may have run on any."""

from typing import TYPE_CHECKING

from ...transport import rpc

if TYPE_CHECKING:
    from ...activation.host import Host
    from ...routing.node_calls import NodeCalls


class ErasedLines:
    """Both ends of `rpc.FORGET_LINES` on one node."""

    def __init__(self, host: Host, node_calls: NodeCalls) -> None:
        self._host = host
        self._node_calls = node_calls
        node_calls.serve(rpc.FORGET_LINES, self._answer)

    def forget(self, actor: str) -> None:
        """Drop an actor's lines here, and tell the others. A member that does not answer must not fail the erasure."""
        self._host.recent_log.forget(actor)
        for node in self._host.members:
            if node != self._host.node_id and self._node_calls.can_call(node, rpc.FORGET_LINES):
                self._node_calls.post(node, rpc.FORGET_LINES(actor), repeat_while=lambda: True)

    async def _answer(self, actor: str) -> None:
        self._host.recent_log.forget(actor)
