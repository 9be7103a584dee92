"""Carried variables and cancelled calls, as a user of the HTTP gateway meets them."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator
from contextvars import ContextVar
from typing import Any

import httpx
from starlette.responses import PlainTextResponse

from ringcast import Actor, DurableActor, Node, handler
from ringcast.http import gateway
from ringcast.testing import cluster, simulated

request_id: ContextVar[str] = ContextVar("request_id", default="-")


class Desk(Actor, expose=True):
    async def request(self) -> str:
        await asyncio.sleep(1)
        return request_id.get()

    @handler(background=True, timeout=60)
    async def feed(self) -> AsyncIterator[str]:
        yield request_id.get()
        await asyncio.sleep(20)

    @handler(background=True, timeout=60)
    async def work(self) -> None:
        await asyncio.sleep(20)

    async def interrupt(self) -> int:
        return self.context.cancel(self.feed) + self.context.cancel(self.work)


@simulated
async def test_a_request_carries_variables_and_learns_that_its_actor_cancelled_it() -> None:
    async def browse(node: Node) -> None:
        app = gateway(node, [Desk], authenticate=lambda _: "ann", authorize=lambda _user, _actor, _method: True)
        async with httpx.AsyncClient(transport=httpx.ASGITransport(app), base_url="http://localhost") as web:
            for key in "abcd":
                request_id.set(f"r-{key}")
                calls = asyncio.gather(web.post(f"/Desk/{key}/feed", json={}), web.post(f"/Desk/{key}/work", json={}))
                assert (await web.post(f"/Desk/{key}/request", json={})).json() == f"r-{key}"
                await asyncio.sleep(1)
                assert (await web.post(f"/Desk/{key}/interrupt", json={})).json() == 2
                feed, work = await calls
                assert feed.text.startswith(f'data: "r-{key}"')
                assert "has cancelled the call" in feed.text
                assert (work.status_code, work.json()["detail"]) == (409, "The actor has cancelled the call.")

    async with cluster(2, carry=[request_id]) as nodes:
        await nodes.running[0].run(browse)


class Order(DurableActor[int], name="long-work.Order", expose=True):
    @handler(resumable=True)
    async def place(self) -> None:
        await self.context.sleep(5, name="packing")
        raise ConnectionError("the carrier is down")


@simulated
async def test_a_run_that_fails_after_its_browser_has_gone_is_put_aside() -> None:
    async def browse(node: Node) -> None:
        app = gateway(node, [Order], authenticate=lambda _: "ann", authorize=lambda _user, _actor, _method: True)
        async with httpx.AsyncClient(transport=httpx.ASGITransport(app), base_url="http://localhost") as web:
            assert (await web.post("/Order/stays/place", json={})).status_code == 500

        async def hanging_up(scope: Any, receive: Any, send: Any) -> None:
            async def request_only() -> Any:
                return await receive() if messages.pop() else {"type": "http.disconnect"}

            messages = [False, True, True]
            await app(scope, request_only, send)
            await PlainTextResponse("gone")(scope, receive, send)

        async with httpx.AsyncClient(transport=httpx.ASGITransport(hanging_up), base_url="http://localhost") as web:
            assert (await web.post("/Order/leaves/place", json={})).text == "gone"

    async with cluster(2) as nodes:
        await nodes.running[0].run(browse)
        await asyncio.sleep(10)
        assert sum(node.stats()["messages_put_aside"] for node in nodes.running) == 1
