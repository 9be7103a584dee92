"""Batches and tells for a pool whose actors start slowly, and sometimes fail."""

from __future__ import annotations

import asyncio
from random import Random

from ringcast import Actor, Fatal, Node, batched, props, tell

from ..record import Computation, record
from .operations import attempt


class Predictor(Actor, name="swarm.Predictor"):
    async def on_start(self) -> None:
        await asyncio.sleep(0.6)

    async def predict(self, ids: list[int]) -> list[int]:
        for id in ids:
            record.predictions[id].runs.append(record.now)
        await asyncio.sleep(record.predictions[ids[0]].seconds)
        if ids[0] % 13 == 0:
            raise Fatal("Planned")
        return ids

    async def learn(self, id: int) -> None:
        record.predictions[id].runs.append(record.now)
        await asyncio.sleep(record.predictions[id].seconds)


async def predict(node: Node, rng: Random) -> None:
    pool = await node.pool(props(Predictor), per_node=1, name="predictors")
    predict_one = batched(pool.predict, size=2, concurrency=3)

    async def request() -> None:
        prediction = Computation(seconds=rng.choice([0, 0.1]), retries=0)
        record.predictions[prediction.id] = prediction
        with attempt(prediction, Fatal):
            prediction.result = await predict_one(prediction.id)

    await asyncio.gather(*(request() for _ in range(rng.choice([1, 8]))))

    # The asks have shown which actors are loading, so some of these tells move. None may run twice.
    for _ in range(6):
        lesson = Computation(seconds=0.15, retries=0)
        record.predictions[lesson.id] = lesson
        with attempt(lesson):
            await tell(pool.learn, lesson.id)
            lesson.result = lesson.id
