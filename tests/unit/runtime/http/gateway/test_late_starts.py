"""``Prefer: respond-async`` at a resumable handler does not wait for a busy actor, and the run begins all the same."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncGenerator
from contextlib import AsyncExitStack, asynccontextmanager

import httpx
import pytest

from ringcast import Client, DurableActor, Node, NodeConfig, handler, tell, using
from ringcast.http import gateway
from ringcast.runtime.http.gateway import runs
from tests.unit.runtime.http.gateway.shop import TELL, browser, user_of
from tests.unit.runtime.places import gates, new_cluster

pytestmark = pytest.mark.parametrize("through", ["node", "client"])


class Desk(DurableActor[list[str]], name="late.Desk", expose=True, mailbox=3):
    async def hold(self) -> None:
        await gates.passing("hold")

    @handler(resumable=True)
    async def file(self, paper: str) -> None:
        await self.context.step("file", self._file, paper)

    async def _file(self, paper: str) -> None:
        self.state.append(paper)

    async def filed(self, count: int) -> list[str]:
        return self.state if len(self.state) >= count else []


@pytest.fixture(autouse=True)
def _gives_up_soon(monkeypatch: pytest.MonkeyPatch) -> None:  # pyright: ignore[reportUnusedFunction]
    monkeypatch.setattr(runs, "ADDRESS_WAIT", 0.02)


@asynccontextmanager
async def busy_desk(
    through: str, ask_timeout: float = 30.0
) -> AsyncGenerator[tuple[Node, Node | Client, httpx.AsyncClient]]:
    config = NodeConfig(task_slots=0, ask_timeout=ask_timeout)
    async with AsyncExitStack() as stack:
        node = Node(cluster=new_cluster(), discovery=[], store="memory:", hosts=[__name__], config=config)
        caller: Node | Client = await stack.enter_async_context(node)
        if through == "client":
            caller = await stack.enter_async_context(Client(node.address, cluster=node.cluster))
        web = await stack.enter_async_context(
            browser(app=gateway(caller, [Desk], authenticate=user_of, authorize=None))
        )
        await tell(node.ref(Desk, "a").hold)
        await gates.entered("hold")
        yield node, caller, web


async def post(web: httpx.AsyncClient, paper: str, **headers: str) -> httpx.Response:
    return await web.post("/Desk/a/file", json={"paper": paper}, headers=TELL | headers)


async def filed(node: Node, count: int) -> list[str]:
    gates.let_go("hold")
    while not (found := await using(node.ref(Desk, "a"), timeout=30).filed(count)):  # noqa: ASYNC110
        await asyncio.sleep(0.01)
    return found


async def test_a_busy_actor_gets_its_runs_in_order_however_long_they_wait(through: str) -> None:
    async with busy_desk(through, ask_timeout=0.1) as (node, _, web):
        for paper in "ab":
            response = await post(web, paper)
            assert (response.status_code, response.content, response.headers.get("location")) == (202, b"", None)
        await asyncio.sleep(0.3)
        assert await filed(node, 2) == ["a", "b"]


async def test_a_start_outlasts_its_gateway(through: str) -> None:
    async with busy_desk(through) as (node, caller, web):
        assert (await post(web, "a")).status_code == 202
        if isinstance(caller, Client):
            await caller.close()
            await asyncio.sleep(0.05)
        assert await filed(node, 1) == ["a"]


async def test_a_start_waits_for_room_in_the_mailbox(through: str) -> None:
    async with busy_desk(through) as (node, _, web):
        assert [(await post(web, paper)).status_code for paper in "abc"] == [202] * 3
        last = asyncio.ensure_future(post(web, "d"))
        await asyncio.sleep(0.1)
        gates.let_go("hold")
        assert (await last).status_code == 202
        assert await filed(node, 4) == list("abcd")


async def test_a_start_whose_own_limit_runs_out_later_is_a_dead_letter(through: str) -> None:
    async with busy_desk(through) as (node, caller, web):
        assert (await post(web, "late", Prefer="respond-async, wait=0.5")).status_code == 202
        while not list(caller.dead_letters):  # noqa: ASYNC110
            await asyncio.sleep(0.02)
        assert (await post(web, "a")).status_code == 202
        assert await filed(node, 1) == ["a"]


async def test_with_an_idempotency_key_the_answer_waits_for_the_address(through: str) -> None:
    async with busy_desk(through) as (_, _, web):
        waiting = asyncio.ensure_future(post(web, "a", **{"Idempotency-Key": "k"}))
        await asyncio.sleep(0.1)
        assert not waiting.done()
        gates.let_go("hold")
        assert (await waiting).json()["address"].startswith("/Desk/a/file/runs/")
