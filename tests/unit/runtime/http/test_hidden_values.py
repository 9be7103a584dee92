"""Without ``dashboard_values``, no route of the operations port shows an application's values."""

from __future__ import annotations

import asyncio
import contextlib
import re
from collections.abc import AsyncIterator
from urllib.parse import urlencode

import pytest

from ringcast import Actor, After, DurableActor, Node, NodeConfig, current_job, handler, job, start, submit, tell
from ringcast.runtime.http.access import DashboardAccess
from ringcast.runtime.http.dashboard import dashboard_routes
from ringcast.stores import MemoryStore
from tests.unit.runtime.http.web_client import get
from tests.unit.runtime.places import new_cluster

MARKER = re.compile(r"secret-[a-z-]+")


def fail(value: str) -> None:
    hidden = "secret-line-of-a-traceback"
    raise ValueError("declined" if hidden else value)


class Clerk(Actor, name="hidden.Clerk"):
    async def work(self, value: str) -> None:
        self.attribute = "secret-attribute"
        await self.context.checkpoint("secret-checkpoint")
        await asyncio.sleep(3600)

    async def refuse(self, value: str) -> None:
        fail(value)


class Case(DurableActor[str], name="hidden.Case"):
    async def note(self, value: str) -> str:
        self.state = "secret-state"
        await self.context.remind("later", After(3600), self.note, "secret-reminder")
        await self.context.send(self.context.ref(Case, "other").refuse, "secret-sent-message")
        return "secret-reply"

    async def refuse(self, value: str) -> None:
        fail(value)

    async def _emit(self, value: str) -> str:
        self.context.emit("secret-emitted-item")
        return "secret-result-of-a-step"

    @handler(resumable=True, keep=3600)
    async def decide(self, value: str) -> str:
        await self.context.step("emit", self._emit, "secret-argument-of-a-step")
        await self.context.until(lambda: self.state, name="signal")
        await self.context.approval("first", "secret-answered-request")
        await self.context.approval("second", {"iban": "secret-pending-request"})
        return "secret-result"

    @handler(resumable=True, keep=3600)
    async def succeed(self, value: str) -> str:
        return "secret-result"

    @handler(resumable=True, keep=3600)
    async def retry(self, value: str) -> None:
        await self.context.step("fail", fail, value)


@job(name="hidden.export", tries=1)
async def export(value: str, *, fails: bool) -> str:
    attempt = current_job()
    assert attempt is not None
    attempt.emit("secret-progress")
    if fails:
        fail(value)
    return "secret-result-of-a-job"


@contextlib.asynccontextmanager
async def busy_node(*, shows_values: bool) -> AsyncIterator[Node]:
    """Give a node that has a marker in each kind of value."""
    config = NodeConfig(task_slots=0, drain_timeout=0.1, dashboard_values=shows_values)
    options = {"cluster": new_cluster(), "store": MemoryStore(), "http": "127.0.0.1:0", "config": config}
    async with Node(discovery=[], hosts=[__name__], **options) as node:  # type: ignore[arg-type]
        case = node.ref(Case, "one")
        await case.note("secret-argument-of-a-call")
        await (await start(case.succeed, "secret-argument")).result()
        deciding = await start(case.decide, "secret-argument")
        for name in ("first", "second"):
            while [one.name for one in await deciding.approvals()] != [name]:  # noqa: ASYNC110
                await asyncio.sleep(0.01)
            if name == "first":
                await deciding.approve(name, "secret-answer")

        await (await node.enqueue(export, "secret-argument-of-a-job", fails=False)).result()
        await node.enqueue(export.using(delay=3600), "secret-argument-of-a-job", fails=False)
        for run in await start(case.retry, "secret-argument"), await node.enqueue(export, "secret-job", fails=True):
            with pytest.raises(ValueError, match="declined"):
                await run.result()

        await node.queue("files", str, durable=True).put("secret-item-of-a-queue")
        await node.dict("prices", str).set("tea", "secret-value-of-a-dict")
        await tell(node.ref(Clerk, "failing").refuse, "secret-told-message")
        calls = [submit(node.ref(Clerk, "busy").work, f"secret-{kind}-message") for kind in ("running", "queued")]
        await asyncio.sleep(0.05)
        yield node
        for call in calls:
            call.cancel()


async def markers_on_all_routes(node: Node) -> set[str]:
    runs = (await get(node.http_address, "/api/runs")).json()["runs"]
    assert len(runs) == 6
    actors = ["Case one", "Case other", "Clerk busy", "Clerk failing"]
    paths = ["/", "/metrics", "/api/overview", "/api/events", "/api/runs", "/api/runs?status=failed&values=true"]
    paths += [f"/api/actor?{urlencode({'name': name})}" for name in actors]
    paths += [f"/api/runs?{urlencode({'id': run['id']})}" for run in runs]
    paths += [f"/api/runs?{urlencode(run | {'values': 'true'})}" for run in runs]

    routes = dashboard_routes(None, DashboardAccess(None, is_public=False), list)  # type: ignore[arg-type]
    assert {route.path for route in routes} - {path.partition("?")[0] for path in paths} == {"/session"}
    replies = [await get(node.http_address, path) for path in paths]
    assert {reply.status for reply in replies} == {200}
    return {marker for reply in replies for marker in MARKER.findall(reply.text)}


async def test_no_route_shows_a_value() -> None:
    async with busy_node(shows_values=False) as node:
        assert await markers_on_all_routes(node) == set()


async def test_with_the_option_the_values_of_runs_are_shown() -> None:
    async with busy_node(shows_values=True) as node:
        shown = await markers_on_all_routes(node)
    assert {"secret-argument", "secret-result", "secret-answered-request", "secret-pending-request"} <= shown
    assert shown.isdisjoint({"secret-attribute", "secret-queued-message", "secret-item-of-a-queue"})
