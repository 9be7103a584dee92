"""Generated stories of blocking code that calls actors with `own_node`, and the model that they must agree with.

An *errand* is a list of steps, which a job, a task, an isolated object or a thread performs. Each step writes its
number to a `Logbook` actor. The errand then ends in its own way. A story runs several at once, while nodes come and go.

The promise: the steps of each attempt arrive once and in order, the code gets the right replies, and an errand that has
ended makes no further call and leaves none open. The same stories run in the simulator and with real processes.
"""

from __future__ import annotations

import asyncio
import contextlib
import os
import time
from collections import Counter, defaultdict
from collections.abc import AsyncIterator, Callable
from dataclasses import dataclass, field
from functools import partial
from random import Random
from typing import Any, NamedTuple

from ringcast import (
    Actor,
    CallError,
    CallTimeout,
    Node,
    RunCancelled,
    Unreachable,
    WorkerLost,
    handler,
    job,
    own_node,
    using,
)

TIMEOUT = 2.0
"""The time limit of the errands that end with a timeout."""

LARGE = 100_000
"""A value of so many bytes goes through a file."""

STEPS = ("tell", "tell", "ask", "large", "stream", "peek", "fail")

ENDINGS = {
    "job": ("return", "raise", "crash", "cancel", "timeout"),
    "task": ("return", "raise", "crash", "cancel", "timeout"),
    "object": ("return", "raise", "crash", "timeout"),
    "thread": ("return", "raise"),
}
"""The ways in which an errand can end in each place."""

EXPECTED_ERRORS: dict[str, tuple[type[BaseException], ...]] = {
    "raise": (KeyError,),
    "crash": (WorkerLost,),
    "cancel": (RunCancelled, asyncio.CancelledError),
    "timeout": (CallTimeout, TimeoutError),
}


class Errand(NamedTuple):
    id: int
    place: str
    steps: list[str]
    ending: str


@dataclass
class Observed:
    """What the actors have seen. All nodes of a story run in this process."""

    attempts: Counter[int] = field(default_factory=Counter[int])
    steps: dict[tuple[int, int], list[int]] = field(default_factory=lambda: defaultdict(list))
    """The numbers of the steps that have arrived, by errand and attempt."""
    beats: Counter[int] = field(default_factory=Counter[int])
    """The calls of each errand that waits for its timeout or its cancellation."""
    open_streams: Counter[int] = field(default_factory=Counter[int])


observed = Observed()


class Logbook(Actor, name="errands.Logbook"):
    async def begin(self, errand: int) -> int:
        observed.attempts[errand] += 1
        return observed.attempts[errand]

    async def note(self, errand: int, attempt: int, step: int, padding: bytes = b"") -> tuple[int, bytes]:
        observed.steps[errand, attempt].append(step)
        return step, padding

    async def refuse(self, errand: int, attempt: int, step: int) -> None:
        observed.steps[errand, attempt].append(step)
        raise LookupError(step)

    async def three(self, errand: int, attempt: int, step: int) -> AsyncIterator[int]:
        observed.steps[errand, attempt].append(step)
        for offset in range(3):
            yield step + offset

    async def beat(self, errand: int) -> None:
        observed.beats[errand] += 1


class Feed(Actor, name="errands.Feed"):
    @handler(background=True)
    async def endless(self, errand: int) -> AsyncIterator[int]:
        observed.open_streams[errand] += 1
        try:
            while True:
                yield errand
        finally:
            observed.open_streams[errand] -= 1


def perform(fields: list[Any]) -> list[object]:
    """Be the blocking code of an errand, and return the replies that it has got."""
    errand = Errand(*fields)
    node = own_node()
    logbook = node.ref(Logbook, errand.id % 3)
    attempt = node.call(logbook.begin, errand.id)
    replies = [_take_step(kind, logbook, errand.id, attempt, step) for step, kind in enumerate(errand.steps)]
    if errand.ending == "raise":
        raise KeyError(errand.id)
    if errand.ending == "crash":
        os._exit(1)
    if errand.ending in ("cancel", "timeout"):
        with contextlib.closing(node.stream(node.ref(Feed, errand.id).endless, errand.id)) as kept_open:
            next(kept_open)
            while True:
                node.call(logbook.beat, errand.id)
                time.sleep(0.02)
    return replies


def _take_step(kind: str, logbook: Logbook, errand: int, attempt: int, step: int) -> object:
    node = own_node()
    if kind == "tell":
        return node.tell(logbook.note, errand, attempt, step)
    if kind == "stream":
        return sum(node.stream(logbook.three, errand, attempt, step))
    if kind == "peek":
        return next(node.stream(logbook.three, errand, attempt, step))
    if kind == "fail":
        try:
            return node.call(logbook.refuse, errand, attempt, step)
        except LookupError as error:
            return -error.args[0]
    number, padding = node.call(logbook.note, errand, attempt, step, bytes(LARGE if kind == "large" else 0))
    return number + len(padding)


def expected_replies(errand: Errand) -> list[object]:
    """Return what `perform` must return."""
    replies: list[object] = []
    for step, kind in enumerate(errand.steps):
        by_kind = {"tell": None, "stream": 3 * step + 3, "fail": -step, "large": step + LARGE}
        replies.append(by_kind.get(kind, step))
    return replies


@job(name="errands.patient", tries=1)
def patient_job(fields: list[Any]) -> list[object]:
    return perform(fields)


@job(name="errands.timed", tries=1, timeout=TIMEOUT)
def timed_job(fields: list[Any]) -> list[object]:
    return perform(fields)


def _perform_in_object(_object: object, fields: list[Any]) -> list[object]:
    return perform(fields)


class Messenger(Actor, name="errands.Messenger"):
    async def in_object(self, fields: list[Any]) -> list[object]:
        limit = TIMEOUT if Errand(*fields).ending == "timeout" else None
        isolated = await self.context.isolate(object, call_timeout=limit)
        replies = await isolated.call(_perform_in_object, fields)
        await isolated.aclose()
        return replies

    async def in_thread(self, fields: list[Any]) -> list[object]:
        return await asyncio.to_thread(perform, fields)


def draw_errands(rng: Random, count: int, *, may_crash: bool) -> list[Errand]:
    """Begin a story. A simulated worker runs in this process, so it cannot crash."""
    global observed
    observed = Observed()
    errands: list[Errand] = []
    for id in range(count):
        place = rng.choice(list(ENDINGS))
        endings = [ending for ending in ENDINGS[place] if may_crash or ending != "crash"]
        errands.append(Errand(id, place, rng.choices(STEPS, k=rng.randrange(1, 20)), rng.choice(endings)))
    return errands


class Outcome(NamedTuple):
    """The result or the exception of an errand, and its number of beats when its caller has got that."""

    value: object
    beats: int


async def until(condition: Callable[[], object]) -> None:
    async with asyncio.timeout(90):
        while not condition():  # noqa: ASYNC110
            await asyncio.sleep(0.02)


async def run_errand(node: Node, errand: Errand) -> Outcome:
    """Have a node run an errand to its end."""
    fields = list(errand)
    work: asyncio.Future[Any]
    cancel: Callable[[], Any] | None = None
    if errand.place == "job":
        run = await node.enqueue(timed_job if errand.ending == "timeout" else patient_job, fields)
        work = asyncio.ensure_future(run.result())
        cancel = run.cancel
    elif errand.place == "task":
        work = node.tasks(retries=0, timeout=TIMEOUT if errand.ending == "timeout" else None).submit(perform, fields)
    else:
        messenger = using(node.ref(Messenger, errand.id), timeout=90)
        method = messenger.in_object if errand.place == "object" else messenger.in_thread
        work = asyncio.ensure_future(method(fields))

    if errand.ending == "cancel":
        await until(lambda: observed.beats[errand.id] or work.done())
        if cancel is None:
            work.cancel()
        else:
            with contextlib.suppress(CallError):
                await cancel()
    (value,) = await asyncio.gather(work, return_exceptions=True)
    return Outcome(value, observed.beats[errand.id])


async def check(errands: list[Errand], outcomes: list[Outcome], *, has_lost_nodes: bool) -> None:
    """Compare a story with the model. The loss of a node may fail any call, and drops the tells that it has held."""
    if not has_lost_nodes:
        await until(lambda: not any(observed.open_streams.values()))
        for errand, outcome in zip(errands, outcomes, strict=True):
            if errand.ending != "timeout" and not _was_moved(errand, outcome):
                await until(partial(_has_all_steps, errand))
    await asyncio.sleep(1.5)  # A cancelled task has a second before it is killed.
    beats = observed.beats.copy()
    await asyncio.sleep(0.3)
    assert observed.beats == beats, "an errand still calls after its end"

    for errand, outcome in zip(errands, outcomes, strict=True):
        for attempt in range(1, observed.attempts[errand.id] + 1):
            steps = observed.steps[errand.id, attempt]
            expected = sorted(set(steps)) if has_lost_nodes else list(range(len(steps)))
            assert steps == expected, (errand, attempt)

        if _was_moved(errand, outcome) or (has_lost_nodes and isinstance(outcome.value, CallError)):
            continue
        if errand.ending == "return":
            assert outcome.value == expected_replies(errand), (errand, outcome)
        else:
            assert isinstance(outcome.value, EXPECTED_ERRORS[errand.ending]), (errand, outcome)
        if errand.ending == "timeout":  # One call may have been on its way.
            assert beats[errand.id] <= outcome.beats + 1, (errand, outcome)


def _was_moved(errand: Errand, outcome: Outcome) -> bool:
    """Return whether the errand's handler was cancelled, because its actor belongs to another node now."""
    is_cut_off = isinstance(outcome.value, Unreachable) and "its activation is ending" in str(outcome.value)
    return errand.place in ("object", "thread") and is_cut_off


def _has_all_steps(errand: Errand) -> bool:
    return len(observed.steps[errand.id, observed.attempts[errand.id]]) >= len(errand.steps)
