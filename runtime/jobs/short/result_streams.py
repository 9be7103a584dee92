"""`ResultStreams`: answers the handles that wait for a short job's result, or passes them on to its actor."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncGenerator
from typing import TYPE_CHECKING

from ...activation.turns.streams import serve_stream, stream_turn

if TYPE_CHECKING:
    from ...activation.messages.envelope import Envelope
    from ...durable.durable_cell import DurableCell
    from .storage import SavedResult


class ResultStreams:
    """The ``result`` streams of one job. `RunStreams` describes their items."""

    def __init__(self, cell: DurableCell) -> None:
        self._cell = cell
        self._may_continue = asyncio.Event()
        self._result: SavedResult | None = None

    def release(self, result: SavedResult | None) -> None:
        """End the wait, because this result is saved. With None, the actor is there, or the activation ends."""
        if self._result is None:
            self._result = result
        self._may_continue.set()

    async def serve(self, request: Envelope) -> None:
        """Serve one stream until it ends. This runs as a side turn."""
        cell = self._cell
        assert request.reply_to is not None, "a stream is never told"
        try:
            await stream_turn(cell, request, self._answer)
        except asyncio.CancelledError:
            cell.host.report_aborted(cell, request, "was cancelled because its activation ended")
            raise
        except Exception as error:
            request.reply_to.fail(request.number, error)

    async def _answer(self, request: Envelope) -> None:
        cell = self._cell
        await self._may_continue.wait()
        if self._result is not None:
            await serve_stream(cell, request, _only([self._result.value]))
        elif cell.actor is not None and cell.life.is_serving:
            await cell.invoke(request)
        # Otherwise the stream ends without an item, and the handle asks the next activation.


async def _only(item: object) -> AsyncGenerator[object]:
    yield item
