"""The route in the guide to agents follows the AG-UI protocol."""

from __future__ import annotations

import json
from pathlib import Path
from typing import Any

import pytest

from ringcast import DurableActor, RunHandle, current_run, handler
from ringcast._agents.approvals import Approver, Question
from ringcast.testing import cluster, simulated

GUIDE = Path(__file__).parents[3] / "docs/guides/agents.md"


class CarefulChat(DurableActor[int], name="route.CarefulChat"):
    @handler(resumable=True, overlap="queue")
    async def answer(self, question: str) -> bool:
        run = current_run()
        assert run is not None
        [decision] = await Approver(600, True, "ag-ui").ask(run, [Question("sure", question)])
        return decision.approved


async def post(chat: CarefulChat, run_id: str, questions: list[str], *resume: object) -> list[Any]:
    route: dict[str, Any] = {}
    exec(GUIDE.read_text(encoding="utf-8").partition("# ag_ui_route.py")[2].partition("```")[0], route)
    messages = [{"id": question, "role": "user", "content": question} for question in questions]
    request = {"threadId": "thread", "runId": run_id, "messages": messages, "resume": resume}
    return [json.loads(line.removeprefix("data:")) async for line in route["respond"](chat, request)]


@pytest.mark.parametrize(
    ("payload", "is_approved"),
    [({"approved": True, "comment": "Fine."}, True), ({"approved": "no"}, False), (None, False)],
)
@simulated
async def test_ids_are_echoed_and_an_answer_may_have_a_comment(payload: object, is_approved: bool) -> None:
    async with cluster(1, hosts=[__name__]) as c:
        chat = c.ref(CarefulChat, "ann")
        first = await post(chat, "first", ["Pay?"])
        [interrupt] = first[-1]["outcome"]["interrupts"]
        assert interrupt["responseSchema"]["required"] == ["approved"]

        second = await post(chat, "second", ["Pay?"], {"interruptId": "sure", "status": "resolved", "payload": payload})
        assert [event["runId"] for event in first + second] == ["first", "first", "second", "second"]
        assert {event["threadId"] for event in first + second} == {"thread"}
        assert await RunHandle(chat.answer, "Pay?").result() is is_approved


@simulated
async def test_a_new_question_is_refused_until_the_interrupt_is_answered() -> None:
    async with cluster(1, hosts=[__name__]) as c:
        chat = c.ref(CarefulChat, "ann")
        questions = ["Pay?"]
        await post(chat, "first", questions)
        for question in ("Hello?", "Anybody?"):
            questions.append(question)
            assert [event["type"] for event in await post(chat, question, questions)] == ["RUN_ERROR"]
            assert await RunHandle(chat.answer, question).status() is None

        events = await post(chat, "last", questions, {"interruptId": "sure", "status": "cancelled"})
        assert events[-1]["outcome"]["interrupts"][0]["message"] == "Anybody?"
