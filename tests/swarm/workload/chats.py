"""A durable actor whose background handlers take turns between its ordinary calls, and are interrupted."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator
from random import Random

from ringcast import Node, handler

from ..record import Answer, record
from .actors import Saved
from .operations import attempt

CHATS = range(2)


class SavedChat(Saved):
    @handler(background=True, timeout=20)
    async def answer(self, id: int) -> None:
        await self._answer(id)

    @handler(background=True, timeout=20)
    async def stream_answer(self, id: int) -> AsyncIterator[int]:
        yield id
        await self._answer(id)

    async def interrupt(self) -> None:
        waiting = [one for one in record.answers.values() if one.life is self._life and one.is_waiting]
        self.context.cancel(self.answer)
        self.context.cancel(self.stream_answer)
        for answer in waiting:
            answer.is_interrupted = True

    @handler(read_only=True)
    async def marks(self) -> list[str]:
        return self.state.marks

    async def _answer(self, id: int) -> None:
        answer = record.answers[id]
        answer.life = self._life
        await self._mark(answer, "began")
        answer.is_waiting = True
        try:
            await asyncio.sleep(answer.seconds)
            answer.is_complete = True
        finally:
            answer.is_waiting = False
            await self._mark(answer, "ended")

    async def _mark(self, answer: Answer, what: str) -> None:
        life = self._life
        async with self.context.turn():
            answer.has_shared_a_turn |= bool(life.writers or life.readers)
            life.writers += 1
            try:
                self.state.marks.append(f"{answer.id} {what}")
                if "slow" in record.on:
                    await asyncio.sleep(0.01)
            finally:
                life.writers -= 1
        record.worked()


async def chat(node: Node, rng: Random) -> None:
    ref = node.ref(SavedChat, key := rng.choice(CHATS))
    if rng.random() < 0.15:
        await ref.interrupt()
        return
    answer = Answer(key=key, seconds=rng.choice([0, 0.2, 1.0, 3.0]), is_stream=rng.random() < 0.5)
    record.answers[answer.id] = answer
    with attempt(answer):
        if answer.is_stream:
            async for _ in ref.stream_answer(answer.id):
                pass
        else:
            await ref.answer(answer.id)
