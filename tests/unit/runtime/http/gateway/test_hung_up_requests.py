"""A request for a workflow starts its run although its caller hangs up, unless `authorize` refuses it meanwhile."""

from __future__ import annotations

import asyncio
import time
from typing import Any

import httpx
import pytest
from starlette.responses import PlainTextResponse

from ringcast import ConfigError, DurableActor, Node, handler, tell
from ringcast.http import gateway
from ringcast.runtime.activation.messages.call_errors import timed_out
from ringcast.runtime.durable.workflows.lifecycle import waiting_callers
from ringcast.runtime.simulation.simulation import SECRET
from ringcast.security.credential import issue
from ringcast.security.secret import Secret
from ringcast.testing import cluster, simulated


class Order(DurableActor[list[str]], name="hung-up.Order", expose=True, mailbox=100):
    async def be_busy(self, seconds: float) -> None:
        await asyncio.sleep(seconds)

    def _note(self, text: str) -> None:
        self.state.append(text)

    @handler(resumable=True)
    async def paid(self) -> None:
        await self.context.step("note", self._note, "paid")
        raise ConnectionError("the carrier is down")

    @handler(resumable=True)
    async def wait(self) -> str:
        await self.context.sleep(5, name="wait")
        return "done"

    @handler(resumable=True)
    async def fail_late(self) -> None:
        await self.context.step("note", self._note, "begun")
        await self.context.sleep(3, name="wait")
        raise ConnectionError("the carrier is down")


async def post(app: Any, path: str, *, hangs_up: bool) -> httpx.Response:
    async def hanging_up(scope: Any, receive: Any, send: Any) -> None:
        async def request_only() -> Any:
            return await receive() if messages.pop() else {"type": "http.disconnect"}

        messages = [False, True, True]
        await app(scope, request_only, send)
        await PlainTextResponse("gone")(scope, receive, send)

    transport = httpx.ASGITransport(hanging_up if hangs_up else app)
    async with httpx.AsyncClient(transport=transport, base_url="http://localhost") as web:
        return await web.post(path, json={})


@pytest.mark.parametrize(("nodes", "ahead"), [(1, 0), (1, 90), (1, 100), (2, 0)])
@simulated()
async def test_a_queued_request_starts_its_run_and_its_failure_is_put_aside(nodes: int, ahead: int) -> None:
    async with cluster(nodes) as c:
        order = c.ref(Order, "a")
        await tell(order.be_busy, 10)
        for _ in range(ahead):
            await tell(order.be_busy, 0)
        serving = next((node for node in c.running if node is not c.owner(order)), c.running[0])
        await serving.run(lambda node: post(gateway(node, [Order], authenticate=None), "/Order/a/paid", hangs_up=True))
        await asyncio.sleep(15)
        assert await c.read(order) == ["paid"]
        assert sum(node.stats()["messages_put_aside"] for node in c.running) == 1


@simulated(tls=True)
async def test_so_does_one_at_the_gateway_of_a_client() -> None:
    credential = issue(Secret.parse(SECRET, "secret"), "simulated", "client", "web", now=time.time(), ttl=600)
    async with cluster(1) as c:
        client = await c.client(credential=credential)
        await tell(c.ref(Order, "a").be_busy, 10)
        await client.run(lambda own: post(gateway(own, [Order], authenticate=None), "/Order/a/paid", hangs_up=True))
        await asyncio.sleep(15)
        assert await c.read(c.ref(Order, "a")) == ["paid"]
        assert c.running[0].stats()["messages_put_aside"] == 1

        # A run that has begun is not started again.
        await client.run(
            lambda own: post(gateway(own, [Order], authenticate=None), "/Order/b/fail_late", hangs_up=True)
        )
        await asyncio.sleep(5)
        assert await c.read(c.ref(Order, "b")) == ["begun"]
        assert c.running[0].stats()["messages_put_aside"] == 2
        assert "dead letter" not in [entry.event for entry in c.sim.log]


@simulated(tls=True)
async def test_the_gateway_of_a_client_knows_that_a_run_has_begun(monkeypatch: pytest.MonkeyPatch) -> None:
    def report(*args: Any) -> Exception:
        error = timed_out(*args)
        error.place = "under way"  # The gateway does not go by these words.
        return error

    monkeypatch.setattr(waiting_callers, "timed_out", report)
    async with cluster(1) as c:
        client = await c.client()
        await client.run(
            lambda own: post(gateway(own, [Order], authenticate=None), "/Order/a/fail_late", hangs_up=True)
        )
        await asyncio.sleep(5)
        assert await c.read(c.ref(Order, "a")) == ["begun"]
        assert not list(client.dead_letters)


@simulated(tls=True)
async def test_the_gateway_of_a_client_withdraws_a_refused_request() -> None:
    def authorize(*_: object) -> bool:
        return asyncio.get_running_loop().time() < began + 2

    credential = issue(Secret.parse(SECRET, "secret"), "simulated", "client", "web", now=time.time(), ttl=600)
    async with cluster(1) as c:
        client = await c.client(credential=credential)
        began = asyncio.get_running_loop().time()
        await tell(c.ref(Order, "a").be_busy, 5)
        refused = await client.run(
            lambda own: post(
                gateway(own, [Order], authenticate=None, authorize=authorize), "/Order/a/paid", hangs_up=False
            )
        )
        assert refused.status_code == 403
        await asyncio.sleep(6)
        assert not await c.read(c.ref(Order, "a"))


@simulated()
async def test_a_request_gives_up_on_a_mailbox_that_stays_full() -> None:
    async with cluster(1) as c:
        order = c.ref(Order, "a")
        for seconds in (60, *[0] * 100):
            await tell(order.be_busy, seconds)
        await c.node(0).run(
            lambda node: post(gateway(node, [Order], authenticate=None), "/Order/a/paid", hangs_up=True)
        )
        await asyncio.sleep(70)
        assert not await c.read(order)
        assert [entry.event for entry in c.sim.log if entry.level == "warning"].count("dead letter") == 1


@pytest.mark.parametrize("whose_hook", ["gateway", "node"])
@simulated()
async def test_a_queued_request_whose_user_loses_the_right_starts_nothing(whose_hook: str) -> None:
    def authorize(*_: object) -> bool:
        return asyncio.get_running_loop().time() < began + 2

    async def browse(node: Node) -> httpx.Response:
        app = gateway(node, [Order], authenticate=None, authorize=authorize if whose_hook == "gateway" else None)
        return await post(app, "/Order/a/paid", hangs_up=False)

    async with cluster(1, authorize=authorize if whose_hook == "node" else None) as c:
        began = asyncio.get_running_loop().time()
        await tell(c.ref(Order, "a").be_busy, 20)
        assert (await c.node(0).run(browse)).status_code == 403
        await asyncio.sleep(25)
        assert not await c.read(c.ref(Order, "a"))


@pytest.mark.parametrize(("authorize_once", "status"), [(True, 200), (False, 403)])
@simulated()
async def test_a_hook_that_uses_up_a_ticket_can_be_asked_only_once(authorize_once: bool, status: int) -> None:
    tickets = [False, True]

    def use_ticket(*_: object) -> bool:
        return tickets.pop()

    async def browse(node: Node) -> httpx.Response:
        with pytest.raises(ConfigError, match="authorize_once"):
            gateway(node, [Order], authenticate=None, authorize_once="no")  # type: ignore[arg-type]
        app = gateway(node, [Order], authenticate=None, authorize=use_ticket, authorize_once=authorize_once)
        return await post(app, "/Order/a/wait", hangs_up=False)

    async with cluster(1) as c:
        assert (await c.node(0).run(browse)).status_code == status
