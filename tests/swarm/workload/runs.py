"""Resumable handlers, whose steps call out, wait, change their own actor and ask another."""

from __future__ import annotations

import asyncio
import contextlib
from random import Random
from typing import cast

from ringcast import (
    CallTimeout,
    Context,
    DurableActor,
    Node,
    NodeStopped,
    RingcastError,
    RunCancelled,
    StepInterrupted,
    handler,
    start,
    using,
)

from ..record import Errand, record
from .actors import TIRELESS, Planned
from .operations import attempt

STEPS = ("call", "flaky", "once", "turn", "other", "sleep", "until")
REGISTERS = range(2)
Marks = list[tuple[int, str]]
"""The id of a run, and what it has saved."""


class Register(DurableActor[Marks], name="swarm.Register", idle_after=0.5, supervision=TIRELESS):
    async def mark(self, id: int, name: str) -> None:
        self.state.append((id, name))
        record.worked()


class SharedRegister(Register, name="swarm.SharedRegister", shares_commit=True): ...


def register(origin: Node | Context, key: int) -> Register:
    return origin.ref(SharedRegister if "shares_commit" in record.on else Register, key)


class Runner(DurableActor[Marks], name="swarm.Runner", idle_after=0.5, supervision=TIRELESS):
    @handler(resumable=True)
    async def run(self, id: int) -> int:
        errand, context = record.errands[id], self.context
        try:
            await context.step("begin", self._mark, id, "begin")
            for group in errand.plan:
                await asyncio.gather(*(self._step(errand, name) for name in group))
            await context.step("end", self._mark, id, "end")
        except RunCancelled:
            await context.step("cancelled", self._mark, id, "cancelled")
        return id

    async def start(self, id: int) -> None:
        await self.context.send(self.run, id)

    async def signal(self, id: int) -> None:
        self._mark(id, "signal")

    async def abort(self, id: int) -> bool:
        """Return whether a run was cancelled before its last step."""
        return bool(self.context.cancel(self.run)) and (id, "end") not in self.state

    def _mark(self, id: int, name: str) -> None:
        self.state.append((id, name))
        record.worked()

    async def _step(self, errand: Errand, name: str) -> None:
        context, id, kind = self.context, errand.id, name.partition(" ")[0]
        if kind == "turn":
            await context.step(name, self._mark, id, name)
        elif kind == "other":
            await context.step(name, register(context, id % len(REGISTERS)).mark, id, name)
        elif kind == "sleep":
            await context.sleep(errand.seconds, name=name)
        elif kind == "until":
            await context.until(lambda: (id, "signal") in self.state, errand.seconds, name=name)
        else:
            try:
                await context.step(name, _call, context, errand, name, tries=3, once=kind == "once")
            except StepInterrupted:
                errand.interrupted.add(name)
        if name not in errand.passed:
            record.worked()  # A run that only waits makes progress too, and the checks must not begin before its end.
        errand.passed.add(name)


async def _call(context: Context, errand: Errand, name: str) -> None:
    ids = errand.calls.setdefault(name, [])
    ids.append(context.message_id)
    if name in errand.passed:
        errand.repeated.append(name)
    record.worked()
    context.emit(name)
    await asyncio.sleep(0.2 if "slow" in record.on else 0.01)
    if name.startswith("flaky") and len(ids) == 1:
        raise Planned(errand.id)


async def errand(node: Node, rng: Random) -> None:
    kinds = [rng.sample(STEPS, rng.choice([1, 1, 2])) for _ in range(rng.choice([1, 3, 5]))]
    made = Errand(
        plan=[[f"{kind} {number}" for kind in group] for number, group in enumerate(kinds)],
        seconds=rng.choice([0.1, 1.0, 4.0]),
    )
    is_aborted = rng.random() < 0.25
    made.key = f"own {made.id}" if is_aborted or rng.random() < 0.3 else f"common {made.id % 2}"
    record.errands[made.id], runner = made, node.ref(Runner, made.key)

    async def begin(is_sent: bool) -> None:
        with attempt(made):
            if is_sent:
                await runner.start(made.id)
            elif made.id % 2:
                run = await start(using(runner, idempotency_key=str(made.id)).run, made.id)
                with contextlib.suppress(CallTimeout, NodeStopped):  # these say nothing of the start
                    made.result = await run.result(timeout=5)
                if made.id % 4 == 1:
                    with contextlib.suppress(RingcastError):
                        status, value = await run.outcome()
                        if status == "done":
                            made.result = cast("int", value)
            else:
                made.result = await using(runner, idempotency_key=str(made.id)).run(made.id)
        if "dropped_parts" in record.on and not is_sent and made.result is not None:
            await asyncio.sleep(0.2)
            with contextlib.suppress(RingcastError):  # A second run would repeat its steps, which the checks find.
                made.result = await using(runner, idempotency_key=str(made.id)).run(made.id)

    async def meddle(pause: float) -> None:
        await asyncio.sleep(pause)
        if is_aborted:
            made.is_cancelled = await runner.abort(made.id)
        elif pause < 1:
            await runner.signal(made.id)

    outcomes = await asyncio.gather(begin(rng.random() < 0.5), meddle(rng.uniform(0, 2)), return_exceptions=True)
    for outcome in outcomes:
        if outcome is not None:
            raise outcome


async def read_marks(node: Node) -> None:
    """Read what the runs have saved, and activate none of their actors."""
    refs = [node.ref(Runner, key) for key in dict.fromkeys(errand.key for errand in record.errands.values())]
    for ref in (*refs, *(register(node, key) for key in REGISTERS)):
        for id, name in await node.read(ref) or ():
            record.errands[id].marks.append(name)
