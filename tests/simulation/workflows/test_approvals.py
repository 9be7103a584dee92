"""Each approval gets at most one decision, and the workflow acts on exactly the answer whose sender heard no refusal.

Generated approvers answer around the deadlines, while nodes are killed or leave, the store fails, and runs are
cancelled or erased. Afterwards the listing must have exactly the approvals that still wait.
"""

from __future__ import annotations

import asyncio
import contextlib
import random
from collections import defaultdict
from typing import Any

import pytest

from ringcast import ApprovalClosed, CallError, Decision, DurableActor, RunHandle, StoreError, handler, start, using
from ringcast.testing import cluster, simulated

pytestmark = pytest.mark.slow

RUNS = 8

decisions: defaultdict[tuple[int, str], set[Decision]] = defaultdict(set)
"""All decisions that any execution has got, by the actor's key and the approval's name."""


class Claim(DurableActor[int], name="simulated approvals.Claim"):
    @handler(resumable=True, keep=3600)
    async def settle(self, rounds: list[dict[str, float | None]]) -> None:
        context = self.context

        async def ask(name: str, seconds: float | None) -> None:
            decision = await context.approval(name, context.key, timeout=seconds)
            decisions[context.key, name].add(decision)

        for timeouts in rounds:
            await asyncio.gather(*(ask(name, seconds) for name, seconds in timeouts.items()))


@pytest.mark.parametrize("seed", [pytest.param(0, marks=pytest.mark.thorough), *range(1, 12)])
@simulated
async def test_the_first_answer_wins_under_faults(seed: int) -> None:
    rng = random.Random(seed)
    decisions.clear()
    programs = [
        [{f"{round}.{place}": rng.choice([None, 4.0, 12.0]) for place in range(rng.randint(1, 3))} for round in (0, 1)]
        for _ in range(RUNS)
    ]
    accepted = defaultdict[tuple[int, str], set[Decision]](set)
    refused = set[Decision]()
    ended = set[int]()

    async with cluster(3, replay=seed % 3 == 2) as c:
        front = await c.add(hosts=[])
        await c.settled()

        def handle(key: int) -> RunHandle[None]:
            return RunHandle(front.ref(Claim, key).settle, "run")

        async def answer(key: int, name: str, number: int) -> None:
            decision = Decision(rng.random() < 0.5, f"{key} {name} {number}", f"clerk {number}")
            await asyncio.sleep(rng.choice([rng.uniform(0, 30), 4.0, 12.0]))
            try:
                await (handle(key).approve if decision else handle(key).deny)(name, decision.value, by=decision.by)
            except ApprovalClosed:
                refused.add(decision)
            except CallError, StoreError:
                pass  # it may or may not have been saved
            else:
                accepted[key, name].add(decision)

        async def end(key: int) -> None:
            await asyncio.sleep(rng.uniform(0, 20))
            ended.add(key)
            with contextlib.suppress(CallError, StoreError):
                await (c.erase(c.ref(Claim, key)) if key % 2 else handle(key).cancel())

        async def disturb() -> None:
            await asyncio.sleep(rng.uniform(0, 5))
            await c.degrade_store(delay=0.2, refuses=0.1, unanswered=0.05)
            await asyncio.sleep(rng.uniform(0, 8))
            await c.heal_store()
            await rng.choice([c.kill, c.leave])(rng.randrange(3))

        for key, rounds in enumerate(programs):
            await start(using(front.ref(Claim, key), idempotency_key="run").settle, rounds)
        names = [(key, name) for key, rounds in enumerate(programs) for timeouts in rounds for name in timeouts]
        answers = [answer(key, name, number) for key, name in names for number in range(rng.randint(0, 3))]
        await asyncio.gather(*answers, end(0), end(1), disturb())
        await asyncio.sleep(120)

        assert accepted, "the trial has tried something"
        for key, name in names:
            got = decisions[key, name]
            assert len(got | accepted[key, name]) <= 1, (key, name)
            assert key in ended or accepted[key, name] <= got, (key, name)
            assert key in ended or not got & refused, (key, name)

        waiting: set[Any] = set()
        for key, rounds in enumerate(programs):
            undecided = ([name for name in timeouts if not decisions[key, name]] for timeouts in rounds)
            if await handle(key).status() == "waiting":
                waiting |= {(key, name) for name in next(filter(None, undecided))}
            else:
                assert key in ended or not any(undecided)
        assert {(one.key, one.name) async for one in c.approvals(Claim)} == waiting
