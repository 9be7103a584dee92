"""Targets of the ordinary calls that have ``isolated=True``. The checks of all other targets apply to them."""

from __future__ import annotations

from collections.abc import AsyncIterator
from contextlib import aclosing
from typing import Any, cast

from ringcast import handler

from .actors import Item, Plain, Reply


class Apart(Plain, isolated=True):
    """Has the handlers of `Plain`, without the options that an isolated class may not have."""

    @handler(expose=True)
    async def work_until_cancelled(self, id: int, seconds: float, payload: bytes) -> Reply:
        return await self._turn(id, seconds, payload)

    @handler(expose=True)
    async def feed(self, id: int, count: int, gap: float, size: int) -> AsyncIterator[Item]:
        async with aclosing(cast("Any", super().feed(id, count, gap, size))) as items:
            async for item in items:
                yield item


class ApartSleepy(Apart, idle_after=0.2, mailbox=20): ...
