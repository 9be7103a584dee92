"""An actor with a small mailbox and a stream, for overload scenarios."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator

from ringcast import Actor

from .ledger import begin, handled

__all__ = ["PLACES", "Desk"]

PLACES = 8


class Desk(Actor, mailbox=PLACES):
    """Serves one caller at a time."""

    async def note(self, number: int, pause: float) -> None:
        begin(self)
        handled(number)
        await asyncio.sleep(pause)

    async def serve(self, pause: float) -> str:
        effect = begin(self)
        await asyncio.sleep(pause)
        return effect

    async def hand_out(self, count: int) -> AsyncIterator[int]:
        """Stream numbers at the reader's pace, holding the actor's turn."""
        begin(self)
        for number in range(count):
            yield number
