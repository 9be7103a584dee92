"""The agent, with one tool that calls another service and one that needs an approval and writes a table."""

from collections.abc import AsyncIterator
from datetime import timedelta
from typing import Any

from pydantic_ai import Agent, Tool

from ringcast import RunCancelled, current_run
from ringcast.pydantic_ai import RingcastDurability

from .models import chosen_model
from .refunds import Refunds


async def send_mail(text: str) -> str:
    """Send the user a mail."""
    print(f"mail: {text!r}", flush=True)  # stands for a service that takes no idempotency key, hence `once` below
    return "The mail was sent."


async def refund(cents: int) -> str:
    """Pay the user back."""
    run = current_run()
    assert run is not None
    refunds = run.context.ref(Refunds, run.context.key)
    before = await run.step(run.numbered("total"), refunds.total)
    try:
        # A step that is a handler of a durable actor takes effect exactly once, with the rows that it writes.
        total = await run.step(run.numbered("refund"), refunds.pay, cents)
    except RunCancelled:  # Stop may have cut off only the reply, and the user must then hear of the payment.
        total = await run.step(run.numbered("total"), refunds.total)
        if total == before:
            raise
    return f"I have refunded {cents} cents, and {total} in all."


async def open_agent() -> AsyncIterator[Agent]:
    """Provide one agent, and so one HTTP client, for all chats of the node."""
    tools: list[Tool[Any]] = [
        Tool(send_mail, metadata={"ringcast": {"once": True}}),
        Tool(refund, requires_approval=True, durable=False, sequential=True),  # it takes its own step
    ]
    durability = RingcastDurability[Any](approvals=timedelta(days=3), events="ag-ui")
    async with Agent(chosen_model(), name="assistant", tools=tools, capabilities=[durability]) as agent:
        yield agent
