"""Calls through the gateway to running nodes."""

import asyncio

import pytest
from starlette.routing import Mount, Router

from ringcast import Client, Node, tell
from ringcast.runtime.http.gateway import events
from ringcast.runtime.transport.frames import WINDOW
from tests.unit.runtime.http.gateway.shop import (
    TELL,
    Till,
    browser,
    check_errors,
    check_requests,
    problem,
    served,
    shop_gateway,
)
from tests.unit.runtime.places import LOCAL, REMOTE, Place, a_place, eventually, gates, new_cluster
from tests.unit.runtime.recorded_spans import Recording


async def test_the_shop_mounted_on_a_node(place: Place) -> None:
    async with browser("http://test/actors", Router([Mount("/actors", shop_gateway(place.node))])) as web:
        await check_requests(web, "ann")
        await check_errors(web)
        problem(await web.post("/Cart/ann/note", content=f'{{"value": {"[" * 100}{"]" * 100}}}'), 422)
        for count, status in ((5000, 204), (260_000, 413)):
            assert (await web.post("/Cart/ann/note", json={"value": [1] * count})).status_code == status
        assert (await web.get("/openapi.json")).json()["servers"] == [{"url": "/actors"}]
    assert [letter.method for letter in place.node.dead_letters] == ["crash"]
    await eventually(lambda: place.node.stats()["calls_pending"] == 0, 30)


async def test_the_shop_through_a_client(here: Place) -> None:
    async with (
        Client([here.node.address], cluster=here.node.cluster) as client,
        browser(app=shop_gateway(client)) as web,
    ):
        await check_requests(web, client.name)
        await check_errors(web)


async def test_a_full_mailbox_and_a_full_gateway_answer_503() -> None:
    async with a_place(LOCAL, client_calls=3) as here, browser(app=shop_gateway(here.node)) as web:
        for _ in range(2):
            assert (await web.post("/Till/1/wait", headers=TELL)).status_code == 202
            await gates.entered("till", 30)
        for prefer in ("wait=0.02", "respond-async, wait=0.02"):
            problem(await web.post("/Till/1/wait", headers={"Prefer": prefer}), 503)
        assert (await web.post("/Till/2/wait", headers=TELL)).status_code == 202
        problem(await web.post("/Cart/1/note"), 503)
        gates.let_go("till")
        await eventually(lambda: here.node.stats()["calls_pending"] == 0, 30)
        await asyncio.sleep(0)
        assert (await web.post("/Cart/1/note")).status_code == 204


async def test_remote_tells_are_accepted_before_they_run_until_the_credit_is_used(there: Place) -> None:
    async with browser(app=shop_gateway(there.node)) as web:
        assert (await web.post("/Till/1/wait", headers=TELL)).status_code == 202
        await gates.entered("till", 30)
        for _ in range(WINDOW - 1):
            await tell(there.node.ref(Till, "1").wait)
        problem(await web.post("/Till/1/wait", headers={"Prefer": "respond-async, wait=0.02"}), 503)
        gates.let_go("till")
        await eventually(lambda: there.node.stats()["calls_pending"] == 0, 30)


async def test_an_owner_that_goes_away_answers_502() -> None:
    async with a_place(REMOTE, drain_timeout=0.05) as there, browser(app=shop_gateway(there.node)) as web:
        waiting = asyncio.create_task(web.post("/Till/1/wait"))
        await gates.entered("till", 30)
        await there.owner.leave()
        problem(await waiting, 502, "MAYBE_EXECUTED")


async def test_the_nodes_own_hook_sees_the_user_in_each_run() -> None:
    node = Node(
        cluster=new_cluster(), discovery=[], authorize=lambda who, _, __: (who.name, who.signed_by) == ("ann", "http")
    )
    async with browser(app=shop_gateway(node)) as web:
        for _ in range(2):
            problem(await web.post("/Cart/1/note"), 503)
            async with node.lifespan(None):
                await node._instance.reports.report()  # starts the timing of calls
                assert (await web.post("/Cart/1/note")).status_code == 204
                problem(await web.post("/Cart/1/note", headers={"user": "bob"}), 403)


async def test_readers_that_stall_leave_or_lose_their_right(there: Place, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(events, "RECHECK", 0.02)
    async with served(there.node) as web:
        assert (await web.get("/readyz", headers={"user": ""})).status_code == 200
        async with web.stream("GET", "/Cart/1/flood"):
            counts = [0]
            while counts[-5:] != [counts[-1] or -1] * 5:  # until the buffers are full
                assert (await web.post("/Cart/1/note")).status_code == 204
                counts.append(len(gates.seen))
                assert counts[-1] < 1000
            assert not gates.has_entered("closed")
        await gates.entered("closed", 20)
        for is_revoked in (False, True):
            gates.clear()
            async with web.stream("GET", "/Cart/1/feed") as feed:
                lines = feed.aiter_lines()
                assert await anext(lines) == "data: 1"
                if is_revoked:
                    gates.mark("revoked")
                    assert '"status": 403' in "".join([line async for line in lines])
            await gates.entered("closed", 20)
        assert there.node.stats()["calls_pending"] == 0


async def test_a_requests_trace_goes_on_in_the_actor(monkeypatch: pytest.MonkeyPatch) -> None:
    spans = Recording(monkeypatch)
    async with a_place(REMOTE, tracing=True) as there, browser(app=shop_gateway(there.node)) as web:
        await web.post("/Cart/1/note")
        with spans.span("request") as request:
            await web.post("/Cart/1/note", headers=TELL)
        ids = request.get_span_context()
        await web.post("/Cart/1/note", headers={"traceparent": f"00-{ids.trace_id:032x}-{ids.span_id:016x}-01"})
    paths = sorted(" ".join(name.split()[0] for name in spans.path(span)) for span in spans.named())
    assert paths == ["CONSUMER", "request", "request CLIENT", "request CLIENT SERVER", "request PRODUCER"]
