"""Plays a generated supervision tree, and records what its actors and their watcher have seen.

The story is that of `tests.simulation.trees`, without the steps in which faults overlap, because a race decides
their outcome.
"""

from __future__ import annotations

import re
from collections.abc import Callable
from random import Random

from ringcast.testing import Cluster, Quality, cluster, run
from tests.released.generated.comparison import Effects
from tests.simulation.trees.actors import STAGES, Watcher
from tests.simulation.trees.model import Kid, Tree
from tests.simulation.trees.story import CALM, CONFIG, QUIET, Story


class RecordedStory(Story):
    """A story that writes down the effects of each step in `lines`."""

    def __init__(self, c: Cluster, rng: Random, lines: list[str]) -> None:
        super().__init__(c, rng, lines)
        self._lines = lines

    async def tell(self) -> None:
        """Use the tree, replace nodes in one of three ways, and use the tree again."""
        await self._ref("top")
        await self._heal(Tree.begin)
        await self._use(3)
        await self._rng.choice((self._roll, self._roll_back, self._replace))()
        await self._use(2)
        self._lines += sorted(f"{life.path} runs as {life.cls}({life.word})" for life in self._stage.live.values())

    async def _check_name(self, kid: Kid) -> None:
        """Leave out the calls that only this checkout refuses. They have upgrade steps."""

    async def _heal(self, event: Callable[[Tree], None], quiet: float = QUIET, *, is_rough: bool = False) -> None:
        try:
            await super()._heal(event, quiet, is_rough=is_rough)
        finally:
            self._lines += describe(self._stage.events, has_lost_node=quiet != QUIET)
            self._stage.events.clear()


def describe(events: list[tuple[str, str]], *, has_lost_node: bool) -> list[str]:
    """Return the events of one step as lines, in their order wherever a race does not decide that.

    A supervisor stops and starts its children one after the other, so siblings are listed together. After the loss of
    a node, siblings may be on their way to different nodes, so only each actor's own events have an order. Notices
    travel beside all that, and are sorted.

    A watch must be registered anew after such a move. If a new release removes its target before that, the true reason
    is gone, and the notice says "lost". Each watch has this race, so no timing of the release need match them all.
    """
    if has_lost_node:
        events = [(path, re.sub("watcher: (stopped|lost)", "watcher: stopped or lost", what)) for path, what in events]

    def group(event: tuple[str, str]) -> tuple[bool, str]:
        path, what = event
        if what.startswith("is reported"):
            return True, path
        return False, path if has_lost_node else path.rpartition("/")[0]

    return [f"  {path} {what}" for path, what in sorted(events, key=group)]


def record(seed: int, timing: int) -> Effects:
    """Play the tree of a seed. Each `timing` has a network of another speed, and so decides races in its own way.

    The simulation's seed stays, because it gives the nodes their ids, and these decide where each actor runs.
    """
    rng = Random(seed)
    lines: list[str] = []
    # Some races go one way only on a fast network, so the odd timings are close to timing 0, or faster than it.
    slowness = timing / 20 if timing % 2 else 1 + timing // 2

    async def main() -> None:
        async with cluster(2, config=CONFIG, hosts=[Watcher.__module__]) as c:
            c.sim.network.quality = Quality(jitter=0.0002 * slowness)
            await RecordedStory(c, rng, lines).tell()

    try:
        run(main, seed, profile=CALM)
    except AssertionError as error:
        lines.append(f"the tree departs from its model: {error}")
    finally:
        STAGES.clear()
    return {"tree": lines}
