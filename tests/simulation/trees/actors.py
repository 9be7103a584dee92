"""The actors of generated trees. They write what happens to them on the `Stage`, which all simulated nodes share."""

from __future__ import annotations

import asyncio
import time
from dataclasses import dataclass, field
from typing import Any

from ringcast import Actor, Backoff, ChildSpec, OneForAll, OneForOne, RestForOne, Supervisor, props
from ringcast.testing import Cluster

from .model import Line, Release

NAMESPACE = "tests.trees.actors"
"""Names of classes decide where actors run. They are fixed, so that a seed plays the same wherever this file is."""

QUICK = Backoff(first=0.01, limit=0.01)


@dataclass(frozen=True, slots=True)
class Settings:
    """A child's one argument beside its path: what a release may change, next to what changes by itself."""

    word: str
    at: float = 0.0


@dataclass(frozen=True, slots=True, eq=False)
class Life:
    """One activation."""

    path: str
    cls: str
    word: str
    node: str


@dataclass(slots=True)
class Stage:
    """What the actors of one run see, and what they have done since the last check."""

    cluster: Cluster
    releases: dict[str, Release] = field(default_factory=dict[str, Release])
    live: dict[str, Life] = field(default_factory=dict[str, Life])
    starts: list[str] = field(default_factory=list[str])
    notices: list[str] = field(default_factory=list[str])
    twins: list[str] = field(default_factory=list[str])
    events: list[tuple[str, str]] = field(default_factory=list[tuple[str, str]])
    """The path and a description of each start, stop and notice of the whole run, in order."""
    changed_at: float = 0.0
    live_when_watcher_started: dict[str, Life] = field(default_factory=dict[str, Life])


STAGES: list[Stage] = []


def spec_of(path: str, line: Line) -> ChildSpec:
    settings = Settings(line.word, time.time() if line.has_time else 0.0)
    return ChildSpec(props(CLASSES[line.cls], f"{path}/{line.name}", settings), line.name, line.restart)


class Part(Actor, name=f"{NAMESPACE}:Part"):
    def __init__(self, path: str = "top", settings: Settings | None = None) -> None:
        self._stage = STAGES[-1]
        self._life = Life(path, type(self).__name__, settings.word if settings else "", self._stage.cluster.here().name)

    async def on_start(self) -> None:
        stage, life = self._stage, self._life
        stage.events.append((life.path, f"starts as {life.cls}({life.word})"))
        if life.word == "broken":
            raise ConnectionError(life.path)
        if life.path in stage.live:
            stage.twins.append(f"{life} starts beside {stage.live[life.path]}")
        stage.live[life.path], stage.changed_at = life, stage.cluster.now
        stage.starts.append(life.path)
        await asyncio.sleep(len(life.word) % 2 * 0.01)

    async def on_stop(self, reason: str) -> None:
        stage, life = self._stage, self._life
        await asyncio.sleep(ord(life.path[-1]) % 3 * 0.01)
        stage.events.append((life.path, f"stops: {reason}"))
        if stage.live.get(life.path) is life:
            del stage.live[life.path]
        stage.changed_at = stage.cluster.now

    async def fail(self) -> None:
        raise LookupError("told to")

    async def finish(self) -> None:
        await self.context.stop(self.context.me)


class Leaf(Part, name=f"{NAMESPACE}:Leaf"):
    pass


class OtherLeaf(Part, name=f"{NAMESPACE}:OtherLeaf"):
    pass


class One(Part, Supervisor, supervision=OneForOne(1000, backoff=QUICK), name=f"{NAMESPACE}:One"):
    def children(self) -> list[ChildSpec]:
        path = self._life.path
        return [spec_of(path, line) for line in self._stage.releases[self._life.node].get(path, ())]

    async def names(self) -> list[str]:
        return list(self.context.children)


class All(One, supervision=OneForAll(1000, backoff=QUICK), name=f"{NAMESPACE}:All"):
    pass


class Rest(One, supervision=RestForOne(1000, backoff=QUICK), name=f"{NAMESPACE}:Rest"):
    pass


class AllOnLoss(One, supervision=OneForAll(1000, backoff=QUICK, restart_on_loss=True), name=f"{NAMESPACE}:AllOnLoss"):
    pass


class RestOnLoss(
    One, supervision=RestForOne(1000, backoff=QUICK, restart_on_loss=True), name=f"{NAMESPACE}:RestOnLoss"
):
    pass


CLASSES: dict[str, Any] = {cls.__name__: cls for cls in (Leaf, OtherLeaf, One, All, Rest, AllOnLoss, RestOnLoss)}


class Edition(Actor, name=f"{NAMESPACE}:Edition"):
    """Each node spawns it by name as it starts, with its own release as the argument."""

    def __init__(self, release: str) -> None:
        self._release = release

    async def release(self) -> str:
        return self._release


class Watcher(Actor, name=f"{NAMESPACE}:Watcher"):
    """Watches the actors of the tree, and moves with the nodes as they do."""

    def __init__(self) -> None:
        STAGES[-1].live_when_watcher_started = dict(STAGES[-1].live)

    async def watch(self, refs: list[Any]) -> None:
        await asyncio.gather(*map(self.context.watch, refs))

    async def on_terminated(self, ref: Any, reason: str) -> None:
        path = ref._key[1].removeprefix("/")
        STAGES[-1].notices.append(path)
        STAGES[-1].events.append((path, f"is reported to its watcher: {reason}"))
