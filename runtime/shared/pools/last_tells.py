"""Has a leaving node wait for the tells that are on their way to its actors of ``per_node`` pools.

Those actors end with their node, and a tell cannot be returned to its sender. A member stops choosing them once its
view shows the node as leaving. So the node asks each member whether it has that view, and has sent all that it had
queued for them. The answer follows those tells on the connection.
"""

import asyncio
import contextlib
from typing import TYPE_CHECKING, Any

from ringcast.errors import RingcastError

from ...supervision.spawn_state import spawn_state_of
from ...transport import rpc
from .replicas import replica_of

if TYPE_CHECKING:
    from ...activation.cell import Cell
    from .service import Pools

ANSWER_TIMEOUT = 2.0
"""Seconds after which a silent member no longer delays the leave."""

ASK_INTERVAL = 0.02
"""Seconds between the questions to a member that has more to send."""


class LastTells:
    """One node's part, both as the node that leaves and as a sender."""

    def __init__(self, pools: Pools) -> None:
        self._pools = pools
        self._host = pools.host
        self._questions: list[asyncio.Task[None]] | None = None
        pools.serve(rpc.HAS_SENT_TELLS, self._has_sent)

    def have_arrived(self) -> bool:
        """Return whether the members have sent their last tells to this leaving node. The first call asks them."""
        host = self._host
        me = host.members.get(host.node_id)
        if me is None or not me.leaving:  # The others do not know of the leave, and would never stop.
            return True
        if self._questions is None:
            actors = [[cell.actor_class.name, cell.key] for cell in host.walk() if self._ends_with_node(cell)]
            others = [member.id for member in self._pools.shared.members if member.id != me.id]
            self._questions = [host.background(self._wait_for(node, actors)) for node in others]
        return all(question.done() for question in self._questions)

    def _ends_with_node(self, cell: Cell) -> bool:
        state = spawn_state_of(cell)
        return state is not None and state.pool is not None and replica_of(self._pools.shared, cell) is not None

    async def _wait_for(self, node: str, actors: list[list[Any]]) -> None:
        with contextlib.suppress(RingcastError, TimeoutError):
            while True:
                async with asyncio.timeout(ANSWER_TIMEOUT):
                    if await self._pools.call(node, rpc.HAS_SENT_TELLS(self._host.node_id, actors)):
                        return
                await asyncio.sleep(ASK_INTERVAL)

    async def _has_sent(self, node: str, actors: list[list[Any]]) -> bool:
        """Return whether this node knows that another is leaving, and has nothing left to send to these actors."""
        member = self._host.members.get(node)
        if member is not None and not member.leaving:
            return False
        routes = self._pools.shared.router.routes
        return not any(routes.has_unsent(type_name, key) for type_name, key in actors)
