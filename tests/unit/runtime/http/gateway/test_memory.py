"""Many large requests at once neither fill the gateway's memory nor block its event loop for all of them together."""

from __future__ import annotations

import asyncio
import gc
import time
import weakref
from collections.abc import AsyncIterator, Iterator
from pathlib import Path
from typing import Any

import pytest
from pydantic import BaseModel
from starlette.requests import Request

from ringcast import Actor, NodeConfig
from ringcast.http import gateway
from ringcast.runtime.flow.time_quota import BURST
from ringcast.runtime.http.gateway import client_backend, uploads
from tests.unit.runtime.http.gateway.shop import browser, problem, user_of
from tests.unit.runtime.outside import outside
from tests.unit.runtime.places import eventually

validated: list[weakref.ref[Parcel]] = []
events: list[str] = []
gates: list[asyncio.Event] = []


class Parcel(BaseModel):
    content: Any

    def model_post_init(self, context: Any, /) -> None:
        validated.append(weakref.ref(self))
        events.append("validated")


class CostlyParcel(Parcel):
    def model_post_init(self, context: Any, /) -> None:
        super().model_post_init(context)
        until = time.thread_time() + 2 * BURST
        while time.thread_time() < until:
            pass


class Depot(Actor, expose=True):
    async def weigh(self, parcel: CostlyParcel) -> None:
        events.append("taken")

    async def take(self, parcel: Parcel) -> None:
        events.append("taken")

    async def hold(self, parcel: Parcel) -> None:
        gates.append(gate := asyncio.Event())
        await gate.wait()


@pytest.fixture(autouse=True)
def without_collections() -> Iterator[None]:
    for seen in (validated, events, gates):
        seen.clear()
    gc.disable()
    yield
    gc.enable()


async def in_two_parts(may_end: asyncio.Event) -> AsyncIterator[bytes]:
    yield b'{"parcel": '
    await may_end.wait()
    yield b'{"content": 1}}'


async def test_the_large_bodies_of_all_users_have_one_limit(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(uploads, "LARGE_BODY", 5)
    monkeypatch.setattr(uploads, "MAX_BODY", 30)
    may_end = asyncio.Event()
    async with outside(tmp_path, remote=False) as out:
        app = gateway(out.gateway, [Depot], authenticate=user_of, authorize=None, max_body=30)
        async with browser(app=app) as web:
            posts = [
                asyncio.create_task(web.post("/Depot/1/take", content=in_two_parts(may_end), headers={"user": f"u{n}"}))
                for n in range(20)
            ]
            await eventually(lambda: sum(post.done() for post in posts) == 4)
            assert all("too many large bodies" in problem(post.result(), 503) for post in posts if post.done())
            may_end.set()
            assert {response.status_code for response in await asyncio.gather(*posts)} == {204, 503}
            assert app.uploads.large_bytes == 0


async def test_a_stalled_body_gives_up_its_place(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(uploads, "LARGE_BODY", 5)
    monkeypatch.setattr(uploads, "SILENCE", 0.01)
    async with outside(tmp_path, remote=False) as out:
        app = gateway(out.gateway, [Depot], authenticate=None)
        async with browser(app=app) as web:
            posts = [
                web.post("/Depot/1/take", content=in_two_parts(asyncio.Event())) for _ in range(uploads.PLACES + 1)
            ]
            assert {response.status_code for response in await asyncio.gather(*posts)} == {408}


@pytest.mark.parametrize("on", ["node", "client"])
async def test_calls_in_progress_count_by_their_memory(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, on: str
) -> None:
    monkeypatch.setattr(client_backend, "IN_FLIGHT_BYTES", 100_000)
    body = {"parcel": {"content": [[]] * 2000}}  # 2 KB packed, and 130 KB decoded
    config = NodeConfig(in_flight_bytes=100_000)
    async with outside(tmp_path, remote=False, config=config) as out, out.client() as client:
        app = gateway(out.gateway if on == "node" else client, [Depot], authenticate=user_of, authorize=lambda *_: True)
        async with browser(app=app) as web:
            first = asyncio.create_task(web.post("/Depot/1/hold", json=body, headers={"user": "ann"}))
            await eventually(lambda: bool(gates))
            problem(await web.post("/Depot/2/take", json=body, headers={"user": "ann"}), 503)
            await eventually(lambda: validated[-1]() is None)
            if on == "node":
                assert validated[0]() is None, "only the actor has the arguments"
            gates[0].set()
            assert (await first).status_code == 204
            assert (await web.post("/Depot/2/take", json=body, headers={"user": "ann"})).status_code == 204


@pytest.mark.parametrize("user", [None, "ann"])
async def test_a_body_that_authenticate_has_read_is_not_kept(tmp_path: Path, user: str | None) -> None:
    requests: list[weakref.ref[Request]] = []

    async def by_signature(request: Request) -> str | None:
        requests.append(weakref.ref(request))
        await request.body()
        return user

    async with outside(tmp_path, remote=False) as out:
        app = gateway(out.gateway, [Depot], authenticate=by_signature, authorize=None)
        async with browser(app=app) as web:
            post = asyncio.create_task(web.post("/Depot/1/hold", json={"parcel": {"content": 1}}))
            await eventually(lambda: post.done() or bool(gates))
            assert requests[0]() is None
            for gate in gates:
                gate.set()
            assert (await post).status_code == (204 if user else 401)


async def test_the_loop_runs_between_the_large_validations_of_different_users(tmp_path: Path) -> None:
    async def tick() -> None:
        while True:
            events.append("tick")
            await asyncio.sleep(0)

    body = {"parcel": {"content": "x" * uploads.QUICK_BODY}}
    async with outside(tmp_path, remote=False) as out:
        app = gateway(out.gateway, [Depot], authenticate=user_of, authorize=None)
        async with browser(app=app) as web:
            ticking = asyncio.create_task(tick())
            await asyncio.gather(*(web.post("/Depot/1/take", json=body, headers={"user": f"u{n}"}) for n in range(5)))
            ticking.cancel()
    order = " ".join(event for event in events if event != "taken")
    assert order.count("validated") == 5
    assert "validated validated" not in order


async def test_a_users_calls_run_while_its_later_requests_wait_for_their_share(tmp_path: Path) -> None:
    async with outside(tmp_path, remote=False) as out:
        app = gateway(out.gateway, [Depot], authenticate=None)
        async with browser(app=app) as web:
            await asyncio.gather(*(web.post("/Depot/1/weigh", json={"parcel": {"content": 1}}) for _ in range(8)))
    assert events[:10].count("taken") >= 3, events
