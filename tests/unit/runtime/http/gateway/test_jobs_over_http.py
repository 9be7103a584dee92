"""Users of a gateway choose the key and the idempotency key of a job. Neither lets them reach another's job."""

import json
from collections.abc import AsyncIterator
from contextlib import AsyncExitStack

import httpx
import pytest
import pytest_asyncio

from ringcast import Client, Node, NodeConfig, current_job, job
from ringcast.http import gateway
from ringcast.runtime.http.gateway import runs
from tests.unit.runtime.http.gateway.shop import TELL, OutOfStock, browser, problem, user_of
from tests.unit.runtime.http.gateway.test_run_addresses import EVENTS, events_in
from tests.unit.runtime.places import gates, new_cluster
from tests.unit.runtime.recorded_spans import Recording

WAIT = {"Prefer": "wait=30"}
KEY = {"Idempotency-Key": "k"}

each_kind_of_key = pytest.mark.parametrize("key", ["ann", "a" * 32, "key-" + "a" * 32])


@job(name="http_shout", expose=True)
async def shout(word: str) -> str:
    running = current_job()
    assert running is not None
    gates.seen.append(word)
    running.emit(word)
    if word == "fail":
        raise OutOfStock("no words")
    if word == "held":
        await gates.passing(word)
    return word.upper()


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
async def web(caller: Node | Client, monkeypatch: pytest.MonkeyPatch) -> AsyncIterator[httpx.AsyncClient]:
    monkeypatch.setattr(runs, "ADDRESS_WAIT", 60.0)
    app = gateway(caller, [shout.actor_class], authenticate=user_of, authorize=None, errors={OutOfStock: 409})
    async with browser(app=app) as web:
        yield web


async def post(web: httpx.AsyncClient, key: str, word: str, headers: dict[str, str] | None = None) -> httpx.Response:
    return await web.post(f"/http_shout/{key}/run", json={"word": word}, headers=headers)


async def started(web: httpx.AsyncClient, key: str, word: str, headers: dict[str, str] | None = None) -> str:
    response = await post(web, key, word, TELL | (headers or {}))
    assert response.status_code == 202, response.text
    return response.headers["location"]


@each_kind_of_key
async def test_each_request_without_an_idempotency_key_is_a_job_of_its_own(web: httpx.AsyncClient, key: str) -> None:
    assert [(await post(web, key, word)).json() for word in "ab"] == ["A", "B"]
    addresses = [await started(web, key, word) for word in "cd"]
    assert [(await web.get(address, headers=WAIT)).json()["result"] for address in addresses] == ["C", "D"]
    assert problem(await post(web, key, "fail"), 409, "EXECUTED") == "no words"


@each_kind_of_key
async def test_an_idempotency_key_counts_for_one_user_and_one_key(web: httpx.AsyncClient, key: str) -> None:
    assert [(await post(web, key, "a", KEY)).json() for _ in range(2)] == ["A", "A"]
    problem(await post(web, key, "other", KEY), 422)
    assert (await post(web, key, "b", KEY | {"user": "bob"})).json() == "B"
    assert (await post(web, "elsewhere", "c", KEY)).json() == "C"
    assert gates.seen == ["a", "b", "c"]


@each_kind_of_key
@pytest.mark.parametrize("headers", [{}, KEY], ids=["once", "repeatable"])
async def test_a_job_is_started_awaited_and_followed(web: httpx.AsyncClient, key: str, headers: dict[str, str]) -> None:
    address = await started(web, key, "held", headers)
    if headers:
        assert await started(web, key, "held", headers) == address
    id = address.rpartition("/")[2]
    await gates.entered("held")
    assert (await web.get(address)).json() == {"id": id, "status": "running"}
    gates.let_go("held")
    assert (await web.get(address, headers=WAIT)).json() == {"id": id, "status": "done", "result": "HELD"}
    events = events_in(await web.get(address, headers=EVENTS))
    assert [json.loads(one["data"]) for one in events] == [{"step": "run", "item": "held"}, None]
    problem(await web.delete(address), 409)


async def test_a_job_fails_or_is_cancelled(web: httpx.AsyncClient) -> None:
    failed = await started(web, "ann", "fail")
    stopped = await started(web, "ann", "held", KEY)
    assert (await web.delete(stopped)).status_code == 202
    shown = [(await web.get(address, headers=WAIT)).json() for address in (failed, stopped)]
    assert [(one["status"], one["error"]["status"]) for one in shown] == [("failed", 409), ("cancelled", 409)]


@each_kind_of_key
async def test_only_the_whole_address_finds_a_job(web: httpx.AsyncClient, key: str) -> None:
    address = await started(web, key, "held", KEY)
    base, _, id = address.rpartition("/")
    computable = id[:-32]
    for made_up in ("k", key, "0" * 32, computable, computable + "0" * 32):
        problem(await web.get(f"{base}/{made_up}", headers={"user": "bob"}), 404)
        problem(await web.delete(f"{base}/{made_up}", headers={"user": "bob"}), 404)


async def test_an_address_counts_only_under_its_own_key(web: httpx.AsyncClient) -> None:
    """``authorize`` decides by the key, so a user must not reach a job through a key that is open to them."""
    for headers in ({}, KEY):
        address = await started(web, "ann", "a", headers)
        assert (await web.get(address, headers=WAIT)).status_code == 200
        problem(await web.get(address.replace("/ann/", "/bob/")), 404)


async def test_a_user_neither_takes_nor_joins_the_key_of_the_application(
    web: httpx.AsyncClient, caller: Node | Client
) -> None:
    keyed = shout.using(idempotency_key="order 7")
    id = keyed._new_id(caller._job_key_owner)
    assert (await post(web, id, "before", {"Idempotency-Key": id})).json() == "BEFORE"
    run = await caller.enqueue(keyed, "own")
    assert (run.id, await run.result()) == (id, "OWN")
    assert (await post(web, id, "after", {"Idempotency-Key": id, "user": "bob"})).json() == "AFTER"
    assert (await web.get(f"/http_shout/{id}/run/runs/{id}")).json()["result"] == "OWN"
    problem(await web.get(f"/http_shout/bob/run/runs/{id}"), 404)


async def test_a_requests_trace_leads_into_its_job(monkeypatch: pytest.MonkeyPatch) -> None:
    spans = Recording(monkeypatch)
    trace_id = "7" * 32
    async with Node(discovery=[], store="memory:", hosts=[__name__], config=NodeConfig(tracing=True)) as node:
        app = gateway(node, [shout.actor_class], authenticate=user_of, authorize=None)
        async with browser(app=app) as web:
            assert (await post(web, "ann", "a", {"traceparent": f"00-{trace_id}-{'1' * 16}-01"})).json() == "A"
    assert gates.seen == ["a"]
    of_job = [span for span in spans.named() if "http_shout" in span.name]
    assert {f"{span.context.trace_id:032x}" for span in of_job} == {trace_id}
