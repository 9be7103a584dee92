"""A user of the gateway sees and answers only the approvals that are exposed."""

from __future__ import annotations

import asyncio

import httpx

from ringcast import ActorName, Decision, DurableActor, Node, NodeConfig, handler, start, using
from ringcast.http import gateway
from tests.unit.runtime.places import WAIT_LIMIT, new_cluster

SLY = "a/b?c=<d>"


class Order(DurableActor[int], name="gateway approvals.Order", expose=True):
    @handler(resumable=True)
    async def refund(self) -> list[Decision]:
        own = self.context.approval(SLY, {"cents": 950}, expose=True)
        return list(await asyncio.gather(own, self.context.approval("boss", "secret")))


async def test_a_user_confirms_what_is_exposed_under_their_own_name() -> None:
    operations: set[str | None] = set()

    def authorize(who: str, actor: ActorName, method: str) -> bool:
        operations.add(actor.run_verb)
        return True

    config = NodeConfig(task_slots=0, drain_timeout=0.5)
    async with Node(cluster=new_cluster(), discovery=[], store="memory:", hosts=[__name__], config=config) as node:
        run = await start(using(node.ref(Order, "a"), idempotency_key="r").refund)
        async with asyncio.timeout(WAIT_LIMIT):
            while len(await run.approvals()) < 2:  # noqa: ASYNC110
                await asyncio.sleep(0.01)
        app = httpx.ASGITransport(gateway(node, [Order], authenticate=lambda request: "ann", authorize=authorize))
        async with httpx.AsyncClient(transport=app, base_url="http://shop") as web:
            address = "/Order/a/refund/runs/r"
            [shown] = (await web.get(address, params={"approvals": "true"})).json()
            assert (shown["name"], shown["request"], shown["deadline"]) == (SLY, {"cents": 950}, None)
            attempts: list[tuple[dict[str, str], bytes, int]] = [
                ({"approve": "boss"}, b"", 409),
                ({"approve": SLY, "deny": SLY}, b"", 422),
                ({"approve": SLY}, b"{", 422),
                ({"approve": SLY}, b'"' + b"x" * 70_000 + b'"', 413),
                ({}, b"", 405),
                ({"approve": SLY, "asked": "nan"}, b"", 422),
                ({"approve": SLY, "asked": "17"}, b"", 409),
                ({"approve": SLY, "asked": str(shown["asked"])}, b'{"cents": 900}', 204),
                ({"approve": SLY}, b'{"cents": 900}', 204),
                ({"approve": SLY}, b'{"cents": 900}', 204),
                ({"deny": SLY}, b"", 409),
            ]
            paths = (await web.get("/openapi.json")).json()["paths"]
            assert not [path for path in paths if "?" in path]  # OpenAPI allows no query there
            assert "GET ?approvals=true" in (await web.get("/docs")).text
            listing = paths["/Order/{key}/refund/runs/{id}"]["get"]["x-approvals"]["responses"]["200"]
            assert listing["content"]["application/json"]["schema"]["items"]["required"] == list(shown)
            answering = paths["/Order/{key}/refund/runs/{id}"]["post"]
            for query, body, status in attempts:
                assert str(status) in answering["responses"]
                assert query.keys() <= {parameter["name"] for parameter in answering["parameters"]}
                assert (await web.post(address, params=query, content=body)).status_code == status, query
        await run.deny("boss")
        assert await run.result() == [Decision(True, {"cents": 900}, "ann"), Decision(False)]
        assert operations == {"approvals", "approve", "deny"}
