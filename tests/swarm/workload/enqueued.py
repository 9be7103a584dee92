"""Transactions of the application that add rows to a table and send messages, and then commit or do not."""

from __future__ import annotations

import asyncio
from random import Random

from ringcast import DurableActor, Node, current_run, handler

from ...fake_tables import FakeSession
from ..record import Enqueued, record
from .actors import TIRELESS, Planned, call_id, carry_id
from .operations import attempt

REGISTERS = range(3)


class Register(DurableActor[list[int]], name="swarm.EnqueuedRegister", idle_after=0.5, supervision=TIRELESS):
    async def enter(self, id: int) -> None:
        message = record.enqueued[id]
        record.worked()
        message.carried.append(call_id.get())
        message.seen_ids.append(self.context.message_id)
        self.state.append(id)
        if message.refusals:
            message.refusals -= 1
            raise Planned(id)

    @handler(resumable=True)
    async def enter_in_a_run(self, id: int) -> None:
        run = current_run()
        assert run is not None
        record.enqueued[id].carried.append(call_id.get())
        record.enqueued[id].seen_ids.append(run.id)
        await self.context.step("enter", self._enter, id)

    async def _enter(self, id: int) -> None:
        record.worked()
        self.state.append(id)


async def _send(node: Node, session: FakeSession[int], rng: Random) -> Enqueued:
    message = Enqueued(key=rng.choice(REGISTERS), begins_run=rng.random() < 0.2, refusals=rng.choice([0, 0, 0, 1]))
    record.enqueued[message.id] = message
    carry_id(message)
    register = node.ref(Register, message.key)
    with attempt(message):
        method = register.enter_in_a_run if message.begins_run else register.enter
        message.message_id = await node.send(session, method, message.id)
        session.add(message.id)
    return message


async def transact(node: Node, rng: Random) -> None:
    """Send a few messages in one transaction, which takes a while, so that transactions commit out of order."""
    session = record.orders()
    began = next(record.steps)
    messages = [await _send(node, session, rng) for _ in range(rng.choice([1, 1, 4]))]
    await asyncio.sleep(rng.choice([0, 0.01, 0.5]))
    if rng.random() < 0.8:
        await session.commit()
        record.worked()
        for message in messages:
            message.transaction = began, next(record.steps)
    await session.close()


async def read_registers(node: Node) -> None:
    record.survey.registers = {key: await node.read(node.ref(Register, key)) or [] for key in REGISTERS}
