"""Finds the other holders of checkpoints, and repeats a call until each has answered or has been removed.

A member announces that it is a holder, but a limited node could lie about that. So nothing is sent to a member, or
taken from it, before its link has shown a certificate without limits.
"""

from collections.abc import Callable
from functools import partial
from typing import TYPE_CHECKING

from ringcast._timing.delays import delays
from ringcast.errors import CallError, CallTimeout, Unreachable

from ...discovery.features import CHECKPOINTS, HOLDER
from ..routing.node_calls import FIRST_RETRY, LAST_RETRY
from ..transport import rpc

if TYPE_CHECKING:
    from ...discovery.member import Identity, Member, View
    from ..activation.host_services import HostServices
    from ..routing.node_calls import NodeCalls


_TRANSIENT_ERRORS = (Unreachable, CallTimeout)

CONNECT_TIMEOUT = 1.0
"""Seconds after which a member that has not answered its first call is checked again."""


class CheckpointHolders:
    """The holders, as one node sees them.

    Attributes:
        includes_me: Whether this node is one.
        others: The other members that announce it, including those that are leaving; none unless this node is one.
    """

    def __init__(self, host: HostServices, calls: NodeCalls) -> None:
        self.includes_me = False
        self.others: dict[Identity, Member] = {}
        self._host = host
        self._calls = calls
        self._fences = 0

    def view_changed(self, view: View) -> None:
        """Replace `others` by a new dict."""
        here = self._host.node_id
        holders = [member for member in view.members if member.features.get(CHECKPOINTS) == HOLDER]
        self.includes_me = any(member.id == here for member in holders)
        self.others = {member.identity: member for member in holders if self.includes_me and member.id != here}

    def fenced(self) -> None:
        """End the retries of all calls. A fenced activation's claim must not reach the cluster that the node joins."""
        self._fences += 1

    async def call[R](self, holder: Identity, request: rpc.RpcRequest[R]) -> R | None:
        """Return a holder's answer, or None once it is removed or this node is fenced. Raise if it refuses."""
        fences = self._fences
        return await self._calls.repeat(
            partial(self._call_once, holder, request),
            delays(FIRST_RETRY, LAST_RETRY),
            while_=lambda: self._fences == fences and self._is_holder(holder),
            despite=_TRANSIENT_ERRORS,
        )

    async def call_all[R](
        self, request: rpc.RpcRequest[R], on_wait: Callable[[str], None] = lambda node: None
    ) -> list[R]:
        """Return the answers of the other holders, including those that join meanwhile. No answer may be None.

        `on_wait` is called with the id of each holder before its answer is awaited.

        Raises:
            CallError: If a holder refuses, or this node is fenced.
        """
        answers: list[R] = []
        fences = self._fences
        asked: set[Identity] = set()
        while holders := [holder for holder in self.others if holder not in asked]:
            asked.update(holders)
            # Usually all are connected and answer at once. Only the others need the retries of `call`.
            connected = [holder for holder in holders if self._calls.peers.is_up(holder[0]) and self._is_holder(holder)]
            outcomes = await self._calls.call_each([node for node, _ in connected], request, on_wait)
            for holder in holders:
                outcome = outcomes.get(holder[0])
                if self._fences == fences and (outcome is None or isinstance(outcome, _TRANSIENT_ERRORS)):
                    on_wait(holder[0])
                    outcome = await self.call(holder, request)
                if self._fences != fences:
                    node = self._host.node_id
                    raise Unreachable(
                        f"node {node} was declared lost while it waited for other members; "
                        "retry after it has rejoined the cluster",
                        node=node,
                    )
                if outcome is None or not self._is_holder(holder):
                    continue
                if isinstance(outcome, CallError):
                    raise outcome
                answers.append(outcome)
        return answers

    async def _call_once[R](self, holder: Identity, request: rpc.RpcRequest[R]) -> R | None:
        node, _ = holder
        if not self._calls.peers.is_up(node):
            await self._calls.call(node, rpc.LOAD(), seconds=CONNECT_TIMEOUT)  # connects, and gives nothing away
        if not self._is_holder(holder):
            return None
        answer = await self._calls.call(node, request)
        return answer if self._is_holder(holder) else None

    def _is_holder(self, holder: Identity) -> bool:
        node, _ = holder
        peers = self._calls.peers
        return holder in self.others and not peers.is_limited(node) and not peers.has_expired_certificate(node)
