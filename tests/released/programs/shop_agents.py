"""The agents of shop.py: all of inboxes.py and assistants.py, and one agent of OpenAI's SDK that runs twice at once in a run."""

from __future__ import annotations

import inboxes  # first, because it switches the libraries' tracing off

import asyncio
from typing import Any
from unittest import mock

import agents
import assistants
from openai.types.responses import ResponseOutputMessage, ResponseOutputText
from shop_checks import PATIENCE, READS, STEP, becomes, same

from ringcast import DurableActor, Node, RunHandle, handler, start, using
from ringcast.openai_agents import durable


class Echo(assistants.Scripted):
    async def get_response(self, system_instructions: Any, input: Any, *args: Any, **options: Any) -> agents.ModelResponse:
        question = input[0]["content"]
        await asyncio.sleep(0.5 * (question == "slow" and not READS))
        text = ResponseOutputText(type="output_text", text=f"{question} in {STEP}", annotations=[])
        item = ResponseOutputMessage(type="message", id="m", role="assistant", status="completed", content=[text])
        return agents.ModelResponse([item], agents.Usage(requests=1), None)


echo = durable(agents.Agent("echo", model=Echo()))


class Panel(DurableActor[bool], name="shop.Panel"):
    async def go(self) -> None:
        self.state = True

    @handler(resumable=True)
    async def ask(self) -> list[str]:
        results = await asyncio.gather(*(agents.Runner.run(echo, question) for question in ("slow", "quick")))
        await self.context.until(lambda: self.state, name="wait")
        return [one.final_output for one in (*results, await agents.Runner.run(echo, "last"))]


async def past(node: Node) -> None:
    run = await start(using(node.ref(Panel, 1), idempotency_key="k").ask)
    await becomes(run.status, "waiting", "the status of a run with two agents")
    with mock.patch("os._exit"):  # shop.py crashes later
        await inboxes.past(node)


async def read(node: Node) -> None:
    await inboxes.read(node)
    await node.ref(Panel, 1).go()
    answers = await RunHandle(node.ref(Panel, 1).ask, "k").result(PATIENCE)
    same(answers, ["slow in past", "quick in past", "last in read"], "the answers of an agent that has run twice at once")
