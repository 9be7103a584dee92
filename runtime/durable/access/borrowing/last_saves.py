"""`LastSaves`: keeps a leaving lender until the borrowers that leave too have saved their work.

A borrower that stays can wait for the lender's return. On one that leaves, each job that ends without the store would
run again. The lender asks them, because the view shows a departure late, and never those of all members.
"""

import asyncio
from typing import Final

from ringcast._timing.clock import monotonic
from ringcast.errors import CallError

from .....discovery.features import BORROWS_STORE, LENDS_STORE, has_feature
from ....activation.host import Host
from ....routing.node_calls import NodeCalls
from ....transport import rpc

ASK_EVERY: Final = 0.1

ANSWER_TIMEOUT: Final = 2.0
"""Seconds after which a borrower counts as gone."""


class LastSaves:
    """Both sides of that wait."""

    def __init__(self, host: Host, node_calls: NodeCalls) -> None:
        self._host = host
        self._node_calls = node_calls
        node_calls.serve(rpc.HAS_LAST_SAVES, self._has_last_saves)

    async def wait_for_borrowers(self, deadline: float) -> None:
        """If this node is the last lender, wait for its leaving borrowers, until the monotonic time `deadline`."""
        members = self._host.members.values()
        lenders = [one for one in members if has_feature(one.features, LENDS_STORE)]
        others = [one for one in lenders if one.id != self._host.node_id]
        if len(others) == len(lenders) or not all(one.leaving for one in others):
            return
        borrowers = [one.id for one in members if one.store and has_feature(one.features, BORROWS_STORE)]
        # All are asked each time, because one may begin to leave while another is waited for.
        while monotonic() < deadline and any(await asyncio.gather(*map(self._is_needed_by, borrowers))):  # noqa: ASYNC110
            await asyncio.sleep(ASK_EVERY)

    async def _is_needed_by(self, borrower: str) -> bool:
        try:
            return await self._node_calls.call(borrower, rpc.HAS_LAST_SAVES(), seconds=ANSWER_TIMEOUT)
        except CallError:
            return False

    async def _has_last_saves(self) -> bool:
        """Return whether this node is leaving, and has a job or a running turn of a durable actor."""
        if not self._host.is_leaving:
            return False
        durable = (one for one in self._host.classes.by_name.values() if one.cells and one.is_durable)
        has_turns = any(cell.current or cell.side for one in durable for cell in one.cells.values())
        return has_turns or bool(self._host.job_attempts)
