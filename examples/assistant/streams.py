"""An answer as server-sent events, in two forms: the events of AG-UI for the page, and its text alone."""

import json
from collections.abc import AsyncIterator
from contextlib import suppress

from ringcast import NodeStopped, RunHandle, UnknownRun, ag_ui


async def as_ag_ui(run: RunHandle[str]) -> AsyncIterator[str]:
    """Send the whole answer, with its tool calls and approvals. Any client of the protocol can read this."""
    with suppress(NodeStopped):  # the browser comes back, to another worker
        try:
            async for event in ag_ui.follow(run):
                yield f"data: {json.dumps(event)}\n\n"
        except UnknownRun:  # without a last event, the page would reconnect for ever
            expired = {"type": "RUN_ERROR", "message": "This answer is no longer kept."}
            yield f"data: {json.dumps(expired)}\n\n"


async def as_text(run: RunHandle[str], after: str | None) -> AsyncIterator[str]:
    """Send each piece of text with its step, behind a position. A piece of None says that its step begins again."""
    problem = ""
    results: list[str] = []
    try:
        async for event in run.follow(after=after):
            if event.is_restart or event.item["type"] == "TEXT_MESSAGE_CONTENT":
                piece = None if event.is_restart else event.item["delta"]
                yield f"id: {event.position}\ndata: {json.dumps([event.step, piece])}\n\n"
            elif event.item["type"] == "CUSTOM":  # what the tools of an unfinished answer have done, from chats.py
                results = event.item["value"]
        await run.result()
    except NodeStopped:
        return
    except Exception as error:
        is_stopped = await run.status() == "cancelled"
        problem = " ".join(["Stopped." if is_stopped else str(error).partition("\n")[0], *results])
    yield f"event: end\ndata: {json.dumps(problem)}\n\n"
