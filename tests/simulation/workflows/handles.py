"""Drives runs through their handles, beside the drawn workflows, and holds them against a model.

The promises: runs take turns as their `overlap` says, a follower has each item once, and `node.runs` lists each run
under the status that its handle gives.
"""

from __future__ import annotations

import asyncio
import contextlib
import itertools
from collections.abc import Awaitable, Callable, Iterator
from functools import partial
from random import Random
from typing import Any, get_args

from ringcast import DurableActor, NodeStopped, RingcastError, RunHandle, UnknownRun, start, using
from ringcast.testing import Cluster, ProcessGone
from ringcast.types import Overlap, RunStatus
from tests.simulation.workflows.actors import Declined, Desk

Violation = tuple[str, str]
Page = dict[str, list[Any]]

CALLS = 6
"""The calls of each kind of `overlap`."""


async def insist[T](call: Callable[[], Awaitable[T]]) -> T:
    """Repeat a call until a node that lives has answered it."""
    while True:
        try:
            return await call()
        except UnknownRun:
            raise
        except RingcastError, ProcessGone:
            await asyncio.sleep(0.1)


async def followed(handle: Callable[[], RunHandle[Any]]) -> Page:
    """Return a run's items by step, with the restarts applied. If its own node goes, the follower takes another."""
    page: Page = {}
    position = None
    while True:
        with contextlib.suppress(NodeStopped, ProcessGone):
            async for event in handle().follow(position):
                page[event.step] = [] if event.is_restart else [*page.get(event.step, ()), event.item]
                position = event.position
            return page
        await asyncio.sleep(0.1)


async def listed(c: Cluster, cls: type[DurableActor[Any]]) -> tuple[list[tuple[Any, str, str]], list[Violation]]:
    """Return the key, the id and the status of a class's runs, and whether pages and statuses agree with that."""
    whole = [one async for one in c.runs(cls)]
    paged = whole[:0]
    while page := [one async for one in c.runs(cls, after=paged[-1].cursor if paged else None, limit=7)]:
        paged += page
    is_sound = paged == whole and all(
        round(a.began * 1e6) >= round(b.began * 1e6) for a, b in itertools.pairwise(whole)
    )
    for status in get_args(RunStatus):
        is_sound &= [one async for one in c.runs(cls, status)] == [one for one in whole if one.status == status]
    return [(one.key, one.id, one.status) for one in whole], [] if is_sound else [("listing-torn", cls.__name__)]


class Line:
    """The calls of one handler of one `Desk`."""

    def __init__(self, c: Cluster, overlap: Overlap, rng: Random, *, cancels: bool) -> None:
        self.c, self.overlap, self.rng, self.cancels = c, overlap, rng, cancels
        self.ids: dict[str, str] = {}
        """By key, the id of the run that `start` has given, in the order of the calls."""
        self.failing, self.cancelled = set[str](), set[str]()
        self.outcomes: dict[str, str] = {}

    def _method(self, key: str | None = None) -> Any:
        return getattr(using(self.c.ref(Desk, self.overlap), idempotency_key=key), self.overlap)

    async def play(self) -> None:
        """Start the runs one after the other, cancel some, and fetch all outcomes."""
        for number in range(CALLS):
            await self._call(f"{self.overlap}-{number}")
        for id in dict.fromkeys(self.ids.values()):
            self.outcomes[id] = await insist(partial(self._outcome, id))

    async def _call(self, key: str) -> None:
        rng = self.rng
        seconds, fails = rng.choice([0, 0.5, 3, 9]), rng.random() < 0.25
        self.ids[key] = (await insist(lambda: start(self._method(key), key, seconds, fails))).id
        self.failing |= {key} if fails else set[str]()
        await asyncio.sleep(rng.choice([0, 0, 0.5, 2, 6]))
        if self.cancels and rng.random() < 0.3:
            self.cancelled.add(id := rng.choice(list(self.ids.values())))
            await insist(lambda: RunHandle(self._method(), id).cancel())

    async def _outcome(self, id: str) -> str:
        run: RunHandle[str] = RunHandle(self._method(), id)
        with contextlib.suppress(Declined, RingcastError):
            if await run.result() != id:
                return "the result of another run"
        status = await run.status()
        return status if status in ("done", "failed", "cancelled") else await self._outcome(id)

    def violations(self, marks: list[str]) -> Iterator[Violation]:
        """Hold the outcomes, and the marks that the runs have left in the state, against the handler's option."""
        runs, begun = list(dict.fromkeys(self.ids.values())), [mark[1:] for mark in marks if mark[0] == "+"]
        if list(self.outcomes) != runs or len(self.ids) < CALLS:
            yield "line-stopped", self.overlap
            return
        for id, status in self.outcomes.items():
            may_be_cancelled = id in self.cancelled or (self.overlap == "replace" and id != runs[-1])
            if status != ("failed" if id in self.failing else "done") and not (
                may_be_cancelled and status == "cancelled"
            ):
                yield "wrong-outcome", f"{id}: {status}"
            if status != "cancelled" and (marks.count(f"+{id}"), marks.count(f"-{id}")) != (1, 1):
                yield "run-not-once", f"{id}: {marks}"
        if any(key != id for key, id in self.ids.items()) and self.overlap != "skip":
            yield "run-joined", str(self.ids)
        is_in_turns = all(mark[1:] == before[1:] for before, mark in itertools.pairwise(marks) if mark[0] == "-")
        if self.overlap != "allow" and not (is_in_turns and begun == [id for id in runs if id in begun]):
            yield "runs-overlap", str(marks)
