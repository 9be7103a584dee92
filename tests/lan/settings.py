"""The actors of `lone_story`. Both answer from memory, so a missing restart shows as a wrong value."""

import time

from ringcast import Actor


class Setting(Actor, name="lan.Setting"):
    async def on_start(self) -> None:
        self._value: int | None = await self.context.last_checkpoint(None)

    async def save(self, value: int | None) -> None:
        self._value = value
        if value is None:
            await self.context.clear_checkpoint()
        else:
            await self.context.checkpoint(value)

    async def value(self) -> int | None:
        return self._value

    async def unix_time(self) -> float:
        return time.time()


class Stopwatch(Actor, name="lan.Stopwatch"):
    """The README's counter, with quicker ticks, so that more of them fall into a merge."""

    async def on_start(self) -> None:
        self._count = await self.context.last_checkpoint(0)
        self.context.every(0.3, self.advance)

    async def advance(self, steps: int = 1) -> int:
        self._count += steps
        await self.context.checkpoint(self._count)
        return self._count
