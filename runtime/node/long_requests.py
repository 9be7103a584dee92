"""`LongRequests`: lets the work of an operator's request take longer than one exchange on the control channel.

A request with a ``token`` is carried out in the background. Until that ends the answer has ``is_pending``, and the
command asks for the ``outcome`` of its token. So a lost answer neither stops the work nor makes it happen twice.
"""

import asyncio
from collections.abc import Awaitable, Callable
from dataclasses import dataclass
from typing import Any

from ringcast.errors import RingcastError

from ..activation.host import Host

ANSWER_WITHIN = 0.5
"""Seconds that one exchange waits for the work."""

KEPT = 60.0
"""Seconds for which an outcome can be fetched."""

Answer = dict[str, Any]
OnProgress = Callable[[int], None]
"""Takes the number of things that have just been dealt with."""


@dataclass(slots=True)
class _Work:
    outcome: asyncio.Future[Answer | Exception]
    task: asyncio.Task[None] | None = None
    done: int = 0

    def advance(self, count: int) -> None:
        self.done += count


class LongRequests:
    """The requests that one node is working on, or has recently finished."""

    def __init__(self, host: Host) -> None:
        self._host = host
        self._by_token: dict[str, _Work] = {}

    async def begin(self, token: str, carry_out: Callable[[OnProgress], Awaitable[Answer]]) -> Answer:
        """Start the work for a token unless that is known, and answer as `outcome` does."""
        if token not in self._by_token:
            self.start(token, carry_out)
        return await self.outcome(token)

    def start(self, token: str, carry_out: Callable[[OnProgress], Awaitable[Answer]]) -> None:
        """Start the work for a token. It takes over from earlier work for that token, which is cancelled."""
        earlier = self._by_token.get(token)
        if earlier is not None and earlier.task is not None:
            earlier.task.cancel()
        work = self._by_token[token] = _Work(self._host.loop.create_future())
        work.task = self._host.background(self._run(token, work, carry_out))

    async def _run(self, token: str, work: _Work, carry_out: Callable[[OnProgress], Awaitable[Answer]]) -> None:
        try:
            work.outcome.set_result(await carry_out(work.advance))
        except Exception as error:  # It is for the operator, and no failure of the node.
            work.outcome.set_result(error)
        finally:
            self._host.loop.call_later(KEPT, self._forget, token, work)

    def _forget(self, token: str, work: _Work) -> None:
        if self._by_token.get(token) is work:
            del self._by_token[token]

    async def outcome(self, token: str) -> Answer:
        """Return the answer of a token's work or raise its error, or else say how much of it is ``done``."""
        work = self._by_token.get(token)
        if work is None:
            raise RingcastError(f"node {self._host.node_id} has no record of the request; repeat the command")
        await asyncio.wait([work.outcome], timeout=ANSWER_WITHIN)
        if not work.outcome.done():
            return {"is_pending": True, "done": work.done}
        outcome = work.outcome.result()
        if isinstance(outcome, Exception):
            raise outcome
        return outcome
