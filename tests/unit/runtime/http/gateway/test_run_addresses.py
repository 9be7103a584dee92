"""A run has an address at the gateway, for its status, its events and its cancellation."""

from __future__ import annotations

import asyncio
import hashlib
import json
import threading
from collections.abc import AsyncIterator
from contextlib import AsyncExitStack

import httpx
import pytest
import pytest_asyncio

from ringcast import Client, DurableActor, Node, NodeConfig, handler, start, using
from ringcast.http import gateway
from ringcast.runtime.http.gateway import runs
from tests.unit.runtime.http.gateway.shop import TELL, OutOfStock, browser, problem, user_of
from tests.unit.runtime.places import gates, new_cluster

EVENTS = {"Accept": "text/event-stream"}
SLY = "a\n\ndata: <b>\r\nevent: end"


class Chat(DurableActor[int], name="addresses.Chat", expose=True):
    @handler(resumable=True)
    async def answer(self, question: str) -> str:
        async def think() -> str:
            gates.seen.append(question)
            self.context.emit(SLY)
            if gates.seen.count(question) == 1:
                raise OutOfStock("no words")
            await gates.passing(question)
            self.context.emit({"n": 2})
            return question.upper()

        return await self.context.step(SLY, think, tries=1 if question == "fail" else 2, retry_if=lambda _: 0)

    @handler(resumable=True)
    async def quick(self) -> str:
        return "private"

    @handler(resumable=True)
    async def report(self, kind: str) -> object:
        if kind == "parent":
            return await self.context.step("child", self.context.ref(Chat, "child").report, "lock")
        await self.context.step("count", self._count)
        return {"private": threading.Lock()} if kind == "lock" else bytes(NodeConfig().max_state_bytes)

    def _count(self) -> None:
        self.state += 1

    async def count(self) -> int:
        return self.state

    async def plain(self) -> None:
        pass


@pytest.fixture(autouse=True)
def _waits_for_the_address(monkeypatch: pytest.MonkeyPatch) -> None:  # pyright: ignore[reportUnusedFunction]
    monkeypatch.setattr(runs, "ADDRESS_WAIT", 60.0)


@pytest_asyncio.fixture(params=["node", "client"])
async def caller(request: pytest.FixtureRequest) -> AsyncIterator[Node | Client]:
    async with AsyncExitStack() as stack:
        config = NodeConfig(task_slots=0, drain_timeout=0.5)
        node = Node(cluster=new_cluster(), discovery=[], store="memory:", hosts=[__name__], config=config)
        caller: Node | Client = await stack.enter_async_context(node)
        if request.param == "client":
            caller = await stack.enter_async_context(Client(node.address, cluster=node.cluster))
        yield caller


@pytest_asyncio.fixture
async def web(caller: Node | Client) -> AsyncIterator[httpx.AsyncClient]:
    app = gateway(caller, [Chat], authenticate=user_of, authorize=None, errors={OutOfStock: 409})
    async with browser(app=app, root_path="/api") as web:
        yield web


async def started(web: httpx.AsyncClient, question: str, **headers: str) -> str:
    response = await web.post("/api/Chat/a%20b/runs/c/answer", json={"question": question}, headers=TELL | headers)
    assert (response.status_code, response.json()["address"]) == (202, response.headers["location"])
    return response.headers["location"]


def events_in(response: httpx.Response) -> list[dict[str, str]]:
    blocks = response.text.removesuffix("\n\n").split("\n\n")
    return [{name: value for name, _, value in (line.partition(": ") for line in one.splitlines())} for one in blocks]


async def test_a_run_is_started_awaited_and_followed(web: httpx.AsyncClient) -> None:
    address = await started(web, "why", **{"Idempotency-Key": "k"})
    assert address == await started(web, "why", **{"Idempotency-Key": "k"})
    id = address.rpartition("/")[2]
    for prefer in ("wait=0", "wait=0.01"):
        assert (await web.get(address, headers={"Prefer": prefer})).json() == {"id": id, "status": "running"}
    await gates.entered("why")
    gates.let_go("why")
    assert (await web.get(address, headers={"Prefer": "wait=30"})).json() == {
        "id": id,
        "status": "done",
        "result": "WHY",
    }
    events = events_in(await web.get(address, headers=EVENTS))
    assert [(one.get("event"), json.loads(one["data"])) for one in events] == [
        (None, {"step": SLY, "item": SLY}),
        ("restart", {"step": SLY}),
        (None, {"step": SLY, "item": SLY}),
        (None, {"step": SLY, "item": {"n": 2}}),
        ("end", None),
    ]
    assert events_in(await web.get(address, headers=EVENTS | {"Last-Event-ID": events[1]["id"]})) == events[2:]
    assert events_in(await web.get(address, headers=EVENTS, params={"after": events[3]["id"]})) == events[4:]
    problem(await web.delete(address), 409)


@pytest.mark.parametrize(("kind", "why"), [("lock", "it cannot be encoded"), ("large", "it is too large")])
async def test_a_run_whose_result_cannot_be_stored_is_done(web: httpx.AsyncClient, kind: str, why: str) -> None:
    address = (await web.post("/api/Chat/a/report", json={"kind": kind}, headers=TELL)).headers["location"]
    for headers in ({"Prefer": "wait=30"}, {}):
        response = await web.get(address, headers=headers)
        shown = response.json()
        assert (shown["status"], "result" in shown, shown["error"]["certainty"]) == ("done", False, "EXECUTED")
        assert f"has completed, but its result could not be stored, because {why}." in shown["error"]["detail"]
        assert "private" not in response.text
    assert (await web.post("/api/Chat/a/count")).json() == 1


async def test_a_run_that_lacks_its_childs_result_is_not_said_to_have_completed(web: httpx.AsyncClient) -> None:
    address = (await web.post("/api/Chat/a/report", json={"kind": "parent"}, headers=TELL)).headers["location"]
    shown = (await web.get(address, headers={"Prefer": "wait=30"})).json()
    assert (shown["status"], "completed" in shown["error"]["detail"]) == ("failed", False)


async def test_a_run_fails_or_is_cancelled(web: httpx.AsyncClient) -> None:
    failed, stopped = await started(web, "fail"), await started(web, "stop")
    assert (await web.delete(stopped, params={"children": "true"})).status_code == 202
    shown = [(await web.get(address, headers={"Prefer": "wait=30"})).json() for address in (failed, stopped)]
    assert [(one["status"], one["error"]["status"], one["error"]["detail"]) for one in shown] == [
        ("failed", 409, "no words"),
        ("cancelled", 409, "The actor has cancelled the call."),
    ]


async def test_what_is_made_up_is_refused(web: httpx.AsyncClient) -> None:
    address = await started(web, "fail", **{"Idempotency-Key": "k"})
    assert address != await started(web, "fail", **{"Idempotency-Key": "k", "user": "bob"})
    base = address.rpartition("/")[0]
    for id in ("k", "0" * 32, "", "x" * 2000, "%00"):
        for response in (web.get(f"{base}/{id}"), web.get(f"{base}/{id}", headers=EVENTS), web.delete(f"{base}/{id}")):
            assert "no such run" in problem(await response, 404)
    assert "not the position" in problem(await web.get(address, headers=EVENTS | {"Last-Event-ID": "7"}), 422)
    problem(await web.get(address.replace("/c/", "/d/")), 404)
    problem(await web.get(address.replace("/answer/", "/plain/")), 404)
    problem(await web.delete(address, params={"children": "yes"}), 422)
    problem(await web.post(address), 405)
    problem(await web.get(address, headers={"user": ""}), 401)
    assert "/Chat/{key}/answer/runs/{id}" in (await web.get("/api/openapi.json")).json()["paths"]
    assert "Cancel a run" in (await web.get("/api/docs")).text


async def test_a_user_finds_no_run_by_the_key_of_another_user_or_of_an_ask(
    web: httpx.AsyncClient, caller: Node | Client
) -> None:
    await using(caller.ref(Chat, "a"), idempotency_key="asked").quick()
    await (await start(using(caller.ref(Chat, "a"), idempotency_key="started").quick)).result()
    await web.post("/api/Chat/a/quick", headers={"user": "eve", "Idempotency-Key": "k"} | TELL)
    stored = f"http {hashlib.sha256(ascii(('eve', 'k')).encode()).hexdigest()}"
    for id, status in [(stored, 404), ("asked", 404), ("started", 200)]:
        assert (await web.get(f"/api/Chat/a/quick/runs/{id}", headers={"user": "bob"})).status_code == status


async def test_the_events_of_a_run_that_does_not_succeed_end_with_its_status(web: httpx.AsyncClient) -> None:
    failing, stopped = await started(web, "fail"), await started(web, "stop")
    await gates.entered("stop")
    following = asyncio.ensure_future(web.get(stopped, headers=EVENTS))
    assert (await web.delete(f"{stopped}?force=true")).status_code == 202  # an unknown parameter is ignored
    for address, status, response in [
        (stopped, "cancelled", await following),
        (stopped, "cancelled", await web.get(stopped, headers=EVENTS)),
        (failing, "failed", await web.get(failing, headers=EVENTS)),
    ]:
        ending = [(one.get("event"), json.loads(one["data"])) for one in events_in(response)[-2:]]
        assert ending == [("status", {"id": address.rpartition("/")[2], "status": status}), ("end", None)]
