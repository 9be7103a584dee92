"""Background calls with idempotency keys, which are repeated after their durable actor has gone idle."""

from __future__ import annotations

import asyncio
from random import Random

from ringcast import DurableActor, Node, handler, using

from ..record import Question, record
from .actors import TIRELESS
from .operations import attempt

IDLE_AFTER = 0.2


class Oracle(DurableActor[int], name="swarm.Oracle", idle_after=IDLE_AFTER, supervision=TIRELESS):
    @handler(background=True)
    async def answer(self, id: int, seconds: float) -> int:
        """Return the number of this run of the call."""
        question = record.questions[id]
        question.runs += 1
        number = question.runs
        await asyncio.sleep(seconds)
        record.worked()
        return number


async def ask_twice(node: Node, rng: Random) -> None:
    question = Question()
    record.questions[question.id] = question
    oracle = using(node.ref(Oracle, rng.randrange(20)), idempotency_key=f"question-{question.id}")
    seconds = rng.choice([0, 0.05, 0.5])
    with attempt(question):
        question.replies.append(await oracle.answer(question.id, seconds))
        await asyncio.sleep(rng.choice([0, 5 * IDLE_AFTER, 15 * IDLE_AFTER]))
        question.replies.append(await oracle.answer(question.id, seconds))
