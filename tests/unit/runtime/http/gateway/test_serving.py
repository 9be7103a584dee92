"""The gateway in operation: its errors, quiet streams, probes, prefixes and stops."""

import asyncio
import json
import logging
import traceback
from collections.abc import AsyncIterator
from typing import Any

import pytest
import uvicorn
from pydantic import validate_call
from starlette.exceptions import HTTPException
from starlette.routing import Mount, Router
from starlette.types import Receive, Scope, Send

from ringcast import MAYBE_EXECUTED, NOT_SENT, Actor, Client, DurableActor, Node, StoreError, handler, tell
from ringcast.http import gateway, operations
from ringcast.logger import recent_warnings
from ringcast.runtime.codec.state_format import StateForm
from ringcast.runtime.http.gateway import events
from ringcast.runtime.http.gateway.problems import problem_of
from ringcast.runtime.http.ports import listen
from tests.unit.runtime.http.gateway.shop import TELL, Cart, Depot, browser, problem, shop_gateway
from tests.unit.runtime.places import LOCAL, REMOTE, Place, a_place, eventually, gates, raised


def look_up(text: str) -> int:
    return {"tea": 1}[text]


class Clerk(Actor, expose=True):
    async def find(self, text: str) -> int:
        return look_up(text)

    @validate_call
    async def count(self, number: int) -> int:
        return number

    async def divide(self) -> float:
        return 1 / 0

    async def refuse(self) -> None:
        raise HTTPException(404, "no such order", {"X-Why": "gone"})

    @handler(read_only=True)
    async def news(self) -> AsyncIterator[int]:
        await gates.passing("news")
        yield 1

    async def broken(self) -> AsyncIterator[int]:
        yield look_up("rice")


class Ledger(DurableActor[list[int]], expose=True):
    async def add(self) -> None:
        self.state.append(1)


def functions(record: logging.LogRecord) -> list[str]:
    assert record.exc_info
    return [frame.name for frame in traceback.extract_tb(record.exc_info[2])]


async def test_a_bug_is_logged_with_the_handlers_frames(place: Place, caplog: pytest.LogCaptureFixture) -> None:
    async with browser(app=gateway(place.node, [Clerk], authenticate=None)) as web:
        assert "look_up" not in problem(await web.post("/Clerk/a/find", json={"text": "x"}), 500, "EXECUTED")
        assert "look_up" not in (await web.post("/Clerk/a/broken")).text
        await web.post("/Clerk/a/find", json={"text": "x"}, headers=TELL)
        await eventually(lambda: len(caplog.records) == 3, 30)
        assert [functions(one)[-2:] for one in caplog.records] == [
            [name, "look_up"] for name in ("find", "broken", "find")
        ]
        await web.post("/Clerk/a/divide")
    failed = [(one.why.split(": ")[1], one.times) for one in recent_warnings(place.node.id) if "HTTP" in one.event]
    assert failed == [("ZeroDivisionError", 1), ("KeyError", 1), ("KeyError", 1)]


async def test_what_is_withheld_from_a_client_is_logged_once(here: Place, caplog: pytest.LogCaptureFixture) -> None:
    async with Client([here.node.address], cluster=here.node.cluster) as client:
        clerk = client.ref(Clerk, "a")
        for _ in range(3):
            await tell(clerk.find, "x")
            assert "look_up" not in str(vars(await raised(clerk.find("x"))))
    logged = {one.event: (one.why, one.times) for one in recent_warnings(here.node.id)}
    assert logged["a client's call failed"] == logged["a client's tell failed"] == ("Clerk.find: KeyError: 'x'", 1)
    assert [functions(one)[-1] for one in caplog.records] == ["look_up"]


async def test_the_log_names_a_decorated_handler_and_not_its_wrapper(here: Place) -> None:
    async with Client([here.node.address], cluster=here.node.cluster) as client:
        count: Any = client.ref(Clerk, "a").count
        assert await count("7") == 7
        assert "valid integer" in str(await raised(count("seven")))
    [why] = (one.why for one in recent_warnings(here.node.id) if one.event == "a client's call failed")
    assert why.startswith("Clerk.count: ValidationError")


async def test_a_handlers_http_exception_sets_the_status(place: Place) -> None:
    async with browser(app=gateway(place.node, [Clerk], authenticate=None)) as web:
        reply = await web.post("/Clerk/a/refuse")
    assert (problem(reply, 404, "EXECUTED"), reply.headers["x-why"]) == ("no such order", "gone")


def test_a_store_outage_is_503_if_a_retry_is_safe() -> None:
    cases = (NOT_SENT, False), (MAYBE_EXECUTED, True), (MAYBE_EXECUTED, False)
    found = [problem_of(StoreError("down", certainty=c), "a", "m", {}, is_repeatable=r).status for c, r in cases]
    assert found == [503, 503, 502]


async def test_state_that_does_not_load_is_no_outage(here: Place, monkeypatch: pytest.MonkeyPatch) -> None:
    async with browser(app=gateway(here.node, [Ledger], authenticate=None)) as web:
        assert (await web.post("/Ledger/a/add")).status_code == 204
        await here.node.stop(here.node.ref(Ledger, "a"))
        monkeypatch.setattr(StateForm, "_loaded", None)
        problem(await web.post("/Ledger/a/add"), 500)


@pytest.mark.parametrize("is_client", [False, True])
async def test_a_quiet_stream_outlives_the_time_limit_of_asks(is_client: bool) -> None:
    async with (
        a_place(LOCAL, ask_timeout=0.5) as here,
        Client([here.node.address], cluster=here.node.cluster, ask_timeout=0.5) as client,
        browser(app=gateway(client if is_client else here.node, [Clerk], authenticate=None)) as web,
    ):
        patient = asyncio.create_task(web.get("/Clerk/a/news"))
        await gates.entered("news", 30)
        assert '"status": 504' in (await web.get("/Clerk/a/news", headers={"Prefer": "wait=0.6"})).text
        gates.let_go("news")
        assert (await patient).text == "data: 1\n\nevent: end\ndata: null\n\n"


async def test_a_stream_lets_the_server_around_it_stop(here: Place, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(events, "RECHECK", 0.02)
    app = Router([Mount("/actors", shop_gateway(here.node))])
    server, listener = uvicorn.Server(uvicorn.Config(app, ws="none", log_config=None)), listen("127.0.0.1", 0)
    serving = asyncio.create_task(server.serve([listener]))
    async with browser(f"http://127.0.0.1:{listener.getsockname()[1]}/actors") as web:
        async with web.stream("GET", "/Cart/1/feed") as feed:
            server.should_exit = True
            assert b"shutting down" in await feed.aread()
        await serving


async def test_a_stopping_gateway_counts_no_delivered_tell_as_lost(there: Place) -> None:
    async with browser(app=shop_gateway(there.node)) as web:
        assert (await web.post("/Till/1/wait", headers=TELL)).status_code == 202
    await gates.entered("till", 30)
    await there.node.leave()
    await asyncio.sleep(0)
    gates.let_go("till")
    assert list(there.node.dead_letters) == []


async def test_a_gateway_is_ready_while_a_member_hosts_its_classes() -> None:
    assert not gateway(Node(discovery=[]), [Cart], authenticate=None).is_ready
    async with a_place(REMOTE) as there:
        carts, depots = gateway(there.node, [Cart], authenticate=None), gateway(there.node, [Depot], authenticate=None)
        assert (carts.is_ready, depots.is_ready) == (True, False)
        await there.owner.leave()
        await eventually(lambda: not carts.is_ready, 30)


@pytest.mark.parametrize("prefix", ["", "/api/v1"])
async def test_mounted_apps_behind_a_proxy_that_strips_or_keeps_its_prefix(here: Place, prefix: str) -> None:
    inner = Router([Mount("/actors", shop_gateway(here.node)), Mount("/ringcast", operations(here.node))])

    async def app(scope: Scope, receive: Receive, send: Send) -> None:
        await inner({**scope, "root_path": "/api/v1"}, receive, send)  # what `FastAPI(root_path=…)` does

    async with browser(f"http://test{prefix}", app) as web:
        assert (await web.post("/actors/Cart/1/note")).status_code == 204
        assert json.loads((await web.get("/actors/openapi.json")).text)["servers"] == [{"url": "/api/v1/actors"}]
        metrics = (await web.get("/ringcast/metrics")).text
    assert f'ringcast_gateway_responses_total{{node="{here.node.id}",status="204"}} 1.0' in metrics
