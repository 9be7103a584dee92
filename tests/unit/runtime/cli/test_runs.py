"""Operators see runs in `ringcast state`, the status and the dashboard."""

from __future__ import annotations

import asyncio
import json
from collections.abc import AsyncIterator
from urllib.parse import quote

import pytest

from ringcast import Backoff, DurableActor, Node, OneForOne, handler, tell
from ringcast.runtime.reports import shared_result
from tests.unit.runtime.cli.beside_nodes import invoke
from tests.unit.runtime.http.web_client import get
from tests.unit.runtime.places import eventually, new_cluster

HOSTILE = "<img src=x onerror=alert(1)>"
reached: set[str] = set()


async def refuse() -> None:
    raise OSError("no carrier\x9b2J")


async def hang() -> None:
    reached.add("hang")
    await asyncio.sleep(3600)


class Parcel(DurableActor[int], name="seen.Parcel", supervision=OneForOne(backoff=Backoff(3600, limit=3600))):
    @handler(resumable=True)
    async def ship(self) -> None:
        context = self.context
        await context.step(HOSTILE, int)
        await asyncio.gather(
            context.step("carrier", refuse, tries=3),
            context.sleep(1e18, name="nap"),
            context.until(lambda: self.state, name="approval"),
            context.step("tool", hang, once=True),
        )

    @handler(resumable=True)
    async def lose(self) -> None:
        for number in range(25):
            await self.context.step(f"step {number}", int)
        await self.context.step("carrier", refuse)

    async def abort(self) -> None:
        self.context.cancel(self.ship)


@pytest.fixture
async def node(monkeypatch: pytest.MonkeyPatch) -> AsyncIterator[Node]:
    monkeypatch.setattr(shared_result, "KEPT", 0.0)
    reached.clear()
    options = {"discovery": [], "hosts": [__name__], "store": "memory:", "http": "127.0.0.1:0"}
    async with Node(cluster=new_cluster(), **options) as node:  # type: ignore[arg-type]
        yield node


async def said(node: Node, *words: str) -> str:
    return (await invoke(*words, f"--node={node.address}", f"--cluster={node.cluster}", "--timeout=30")).stdout


async def test_each_step_shows_with_its_tries_and_what_it_waits_for(node: Node) -> None:
    async def page() -> list[list[str]]:
        return list((await get(node.http_address, f"/api/actor?name={quote('Parcel a')}")).json()["lines"])

    assert any(label == "runs" and "`ringcast runs list --class " in text for label, text in await page())
    await tell(node.ref(Parcel, "a").ship)
    await eventually(lambda: "hang" in reached, 30)
    shown, lines = await said(node, "state", "show", "Parcel", "a"), await page()
    await node.ref(Parcel, "a").abort()
    assert [label for label, _ in lines if label in ("run", "step")] == ["run", *["step"] * 5]
    for text in (shown, "\n".join(sentence for _, sentence in lines)):
        assert "ship, since 20" in text
        assert f"'{HOSTILE}': done after 1 try" in text
        assert "'carrier': has failed 1 try, and waits for the next until 20" in text
        assert "'nap': sleeps until 9999-12-31" in text
        assert "'approval': waits for its condition\n" in text + "\n"
        assert f"'tool': {'has begun, and runs only once' if text is shown else 'is running, in try 1'}" in text
        assert "no carrier" in text
        assert "\x9b" not in text


async def test_a_run_that_is_put_aside_is_called_a_run(node: Node) -> None:
    await tell(node.ref(Parcel, "b").lose)
    await eventually(lambda: node.stats()["messages_put_aside"] == 1, 30)
    [row] = (await get(node.http_address, "/api/overview")).json()["undelivered"]
    assert row["is_run"]
    assert "has put aside 1 run " in await said(node, "status")
    assert "25 steps, the last 20 shown, put aside: " in await said(node, "state", "show", "Parcel", "b")
    listed = await said(node, "state", "unsent")
    assert f"{row['id']}  a run of seen.Parcel['b'].lose, put aside: " in listed
    assert "0 are put aside, and 1 run" in listed
    assert json.loads(await said(node, "state", "unsent", "--json"))["messages"][0]["is_run"]
    assert await said(node, "state", "retry", row["id"]) == "1 run is resumed\n"
    await eventually(lambda: node.stats()["messages_put_aside"] == 1, 30)
    assert await said(node, "state", "drop", row["id"], "--yes") == "1 run is dropped\n"
