"""The actors of the story. Each says once a second that it is at work, so that the story sees how often it runs."""

from __future__ import annotations

import itertools
from collections.abc import Callable
from dataclasses import dataclass, field

from ringcast import Actor, ChildSpec, Supervisor, props


@dataclass
class Witness:
    """Hears of every start and tick, by the name that the story has for the actor and a number for its activation."""

    on_start: Callable[[str], None] = lambda name: None
    on_tick: Callable[[str, int], None] = lambda name, activation: None
    numbers: itertools.count[int] = field(default_factory=itertools.count)


witness = Witness()


class Ticking(Actor, name="lan.Ticking"):
    def __init__(self, name: str = "") -> None:
        self._name = name
        self._number = next(witness.numbers)

    async def on_start(self) -> None:
        witness.on_start(self._name)
        self.context.every(1, self.tick)

    async def tick(self) -> None:
        witness.on_tick(self._name, self._number)


class Sampler(Ticking, name="lan.Sampler"):
    """A keyed actor that ticks from its start until its stop."""

    async def on_start(self) -> None:
        self._name = str(self.context.key)
        await super().on_start()

    async def start(self) -> None:
        await self.context.keep_running()


class Tree(Supervisor, name="lan.Tree"):
    def children(self) -> list[ChildSpec]:
        return [ChildSpec(props(Ticking, f"tree/{name}"), name=name) for name in ("first", "second")]
