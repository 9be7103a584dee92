"""A shop without routes of its own, and the requests that every kind of gateway must answer alike."""

from __future__ import annotations

import asyncio
import json
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from dataclasses import dataclass
from datetime import date
from typing import Annotated, Any, Literal

import httpx
from pydantic import BaseModel, Field
from starlette.requests import Request

from ringcast import Actor, ActorName, Client, DurableActor, Labels, Node, handler
from ringcast.http import gateway
from ringcast.runtime.http.gateway.standalone import GatewayServer
from ringcast.runtime.http.ports import listen
from tests.unit.runtime.places import gates

TELL = {"Prefer": "respond-async"}


class OutOfStock(Exception):
    pass


class Address(BaseModel):
    town: str


@dataclass
class Parcel:
    to: Address
    day: date
    label: bytes


class Cart(Actor, expose=True):
    """One person's <cart>."""

    def __init__(self) -> None:
        self._count = 0

    async def add(self, item: str, n: Annotated[int, Field(gt=0)] = 1) -> int:
        """Add <script>items</script>."""
        if item == "saffron":
            raise OutOfStock("no saffron")
        self._count += n
        return self._count

    async def ship(self, parcel: Parcel, /) -> Parcel:
        assert isinstance(parcel.to, Address)
        return parcel

    async def note(self, value: Any = None) -> None:
        pass

    async def crash(self) -> None:
        raise KeyError("a secret")

    async def order(self) -> None:
        await self.context.ref(Depot, 1).ping()

    @handler(read_only=True)
    async def who(self) -> list[str]:
        assert self.context.caller is not None
        return [self.context.caller.name, str(self.context.key)]

    @handler(read_only=True)
    async def find(self, tags: list[str], size: Literal[1, 2] = 1, *, near: Address | None = None) -> str:
        return f"{tags} {size} {near}"

    @handler(read_only=True)
    async def lines(self, n: int, fails: bool = False) -> AsyncIterator[str]:
        for number in range(n):
            yield f"line\n{number}"
        if fails:
            raise OutOfStock("no more")

    @handler(read_only=True)
    async def flood(self) -> AsyncIterator[str]:
        try:
            while True:
                gates.seen.append(1)
                yield "x" * 100_000
        finally:
            gates.mark("closed")

    @handler(read_only=True)
    async def feed(self) -> AsyncIterator[int]:
        try:
            yield 1
            await asyncio.Event().wait()
        finally:
            gates.mark("closed")

    @handler(expose=False)
    async def wipe(self, lock: asyncio.Lock) -> None:
        pass


class Till(Actor, expose=True, mailbox=1):
    @handler(cancellable=True)
    async def wait(self) -> None:
        await gates.passing("till")


class Stock(DurableActor[int], expose=True):
    def initial_state(self) -> int:
        return 0

    async def take(self, n: int) -> tuple[Any, int]:
        self.state += n
        return self.context.key, self.state


class Depot(Actor, expose=True, placement=Labels(on="mars")):
    async def ping(self) -> None:
        pass


async def user_of(request: Request) -> str | None:
    return request.headers.get("user") or None


def may(user: str, actor: ActorName, method: str) -> bool | str:
    return (actor.key != "vault" and not gates.has_entered("revoked")) or f"not for {user}"


def shop_gateway(caller: Node | Client) -> Any:
    classes = [Cart, Till, Stock, Depot]
    return gateway(caller, classes, authenticate=user_of, authorize=may, keys={Stock: int}, errors={OutOfStock: 409})


def browser(url: str = "http://test", app: Any = None, **transport: Any) -> httpx.AsyncClient:
    direct = None if app is None else httpx.ASGITransport(app, **transport)
    return httpx.AsyncClient(
        base_url=url, transport=direct, headers={"user": "ann"}, timeout=40, verify=False, trust_env=False
    )


@asynccontextmanager
async def served(caller: Node) -> AsyncIterator[httpx.AsyncClient]:
    """Serve the shop on a real socket."""
    server, listener = GatewayServer(shop_gateway(caller)), listen("127.0.0.1", 0)
    serving = asyncio.create_task(server.serve([listener]))
    try:
        async with browser(f"http://127.0.0.1:{listener.getsockname()[1]}") as web:
            yield web
    finally:
        server.stop()
        await serving


def problem(response: httpx.Response, status: int, certainty: str = "NOT_SENT") -> str:
    """Check a problem document, and return its detail."""
    assert response.status_code == status, response.text
    assert response.headers["content-type"] == "application/problem+json"
    assert response.headers.get("retry-after") == ("1" if status == 503 else None)
    document = response.json()
    assert set(document) == {"type", "title", "status", "detail", "certainty"}
    assert (document["status"], document["certainty"]) == (status, certainty)
    return str(document["detail"])


async def check_requests(web: httpx.AsyncClient, caller: str) -> None:
    assert (await web.post("/Cart/ann/add", json={"item": "tea", "n": 2})).json() == 2
    assert (await web.post("/Cart/ann/add", json={"item": "tea"}, headers=TELL)).status_code == 202
    assert (await web.post("/Cart/ann/crash", headers=TELL)).status_code == 202  # and does not restart the actor
    assert (await web.post("/Cart/ann/add", json={"item": "tea"})).json() == 4
    assert (await web.post("/Cart/ann/note")).status_code == 204
    parcel = {"to": {"town": "Köln"}, "day": "2030-01-02", "label": "gIA="}
    assert (await web.post("/Cart/ann/ship", json={"parcel": parcel})).json() == parcel
    assert (await web.get("/Cart/a%2Fb%20%C3%BC/who")).json() == [caller, "a/b ü"]
    assert (await web.get("/Cart/ann/find?tags=1&size=2")).json() == "['1'] 2 None"
    assert (await web.get('/Cart/ann/find?tags=a&tags=&near={"town":"x"}')).json() == "['a', ''] 1 town='x'"
    for user, total in (("ann", 1), ("ann", 1), ("bob", 2)):
        taken = await web.post("/Stock/7/take", json={"n": 1}, headers={"Idempotency-Key": "k", "user": user})
        assert taken.json() == [7, total]
    problem(await web.post("/Stock/7/take", json={"n": 5}, headers={"Idempotency-Key": "k"}), 422)
    events = await web.get("/Cart/ann/lines?n=70", headers={"Accept": "text/event-stream"})
    assert events.headers["content-type"] == "text/event-stream"
    assert events.text == "".join(f'data: "line\\n{n}"\n\n' for n in range(70)) + "event: end\ndata: null\n\n"
    items, _, error = (await web.post("/Cart/ann/lines", json={"n": 1, "fails": True})).text.partition("event: error")
    assert (items.count("data:"), json.loads(error.removeprefix("\ndata:"))["status"]) == (1, 409)


async def check_errors(web: httpx.AsyncClient) -> None:
    assert problem(await web.post("/Cart/ann/add"), 422).startswith("item:")
    problem(await web.post("/Cart/ann/wipe"), 404)
    problem(await web.post("/Cart/ann/note", headers={"user": ""}), 401)
    assert problem(await web.post("/Cart/vault/note"), 403) == "not for ann"
    assert problem(await web.post("/Cart/ann/add", json={"item": "saffron"}), 409, "EXECUTED") == "no saffron"
    assert "secret" not in problem(await web.post("/Cart/ann/crash"), 500, "EXECUTED")
    problem(await web.post("/Depot/1/ping"), 503)
    problem(await web.post("/Cart/ann/order"), 502, "EXECUTED")  # only the handler's own call was not sent
    late = await web.post("/Till/1/wait", headers={"Prefer": "wait=0.05"})
    assert late.status_code == 504 or late.json()["certainty"] == "NOT_SENT"  # it may expire before its turn
