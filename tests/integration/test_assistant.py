"""The chat service in examples/assistant: with a replaced model, with OpenAI's protocol, and as real processes."""

from __future__ import annotations

import asyncio
import contextlib
import json
import os
import signal
import subprocess
import sys
import time
import uuid
from collections.abc import AsyncIterator, Callable, Iterator
from pathlib import Path
from typing import Any

import httpx
import pytest
from playwright.sync_api import expect

from ringcast import Node
from ringcast.testing import cluster, simulated
from tests.integration.web.processes import browser_page
from tests.servers import free_port

pytestmark = pytest.mark.slow

EXAMPLES = Path(__file__).resolve().parents[2] / "examples"
LIMIT = 90.0


class Counting:
    async def stream(self, messages: list[Any]) -> AsyncIterator[str]:
        yield f"{len(messages)} so far"


async def test_a_test_replaces_the_model_through_provide(tmp_path: Path) -> None:
    from examples.assistant.models import LanguageModel  # imported late, or every node of this process would host it
    from examples.assistant.web import create_app

    node = Node(cluster=tmp_path.name, discovery=[], store="memory:", provide={LanguageModel: Counting})
    app = httpx.ASGITransport(create_app(node))
    async with node, httpx.AsyncClient(transport=app, base_url="http://chat") as web:
        for text, answer in (("one", "1 so far"), ("two", "3 so far")):
            number = (await web.post("/chats/a", json={"text": text})).json()
            lines = (await web.get(f"/chats/a/answers/{number}")).text.splitlines()
            assert json.loads(lines[-1])["text"] == answer
        assert [said["text"] for said in (await web.get("/chats/a")).json()] == ["one", "1 so far", "two", "3 so far"]


@pytest.mark.parametrize(("dies_in_tool", "end"), [(False, "was sent."), (True, "may or may not have been sent.")])
@simulated
async def test_the_tool_is_called_once(dies_in_tool: bool, end: str, monkeypatch: pytest.MonkeyPatch) -> None:
    from examples.assistant import chats, models

    mails: list[str] = []

    async def send_mail(text: str) -> str:
        mails.append(text)
        await asyncio.sleep(5)
        return "The mail was sent."

    monkeypatch.setattr(chats, "send_mail", send_mail)
    async with cluster(3, provide={models.LanguageModel: models.Scripted}) as c:
        number = await c.ref(chats.Chat, "a").ask("mail hello there")
        await asyncio.sleep(2 if dies_in_tool else 0.3)
        await c.kill(c.owner(c.ref(chats.Chat, "a")))
        await c.settled()
        answers = [message.text async for message in c.ref(chats.Chat, "a").follow(number)]
        assert answers[-1].endswith(end)
        assert mails == ["hello there "]


async def test_the_model_speaks_openais_protocol(monkeypatch: pytest.MonkeyPatch) -> None:
    from examples.assistant.models import Message, open_model

    requests: list[bytes] = []

    async def serve(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        requests.append(await reader.readuntil(b"true}"))
        deltas = [{"role": "assistant"}, {"content": "Grü"}, {"content": "ße"}, {}]
        events = [f"data: {json.dumps({'choices': [{'delta': delta}]})}\n\n" for delta in deltas]
        writer.write(
            f"HTTP/1.1 200 OK\r\nConnection: close\r\n\r\n: ping\n\n{''.join(events)}data: [DONE]\n\n".encode()
        )
        writer.close()

    async with await asyncio.start_server(serve, "127.0.0.1", 0) as server:
        monkeypatch.setenv("CHAT_URL", f"http://127.0.0.1:{server.sockets[0].getsockname()[1]}/v1")
        monkeypatch.setenv("CHAT_KEY", "k")
        monkeypatch.setenv("NO_PROXY", "127.0.0.1")
        found = [[token async for token in model.stream([Message("user", "hi")])] async for model in open_model()]
    assert found == [["Grü", "ße"]]
    assert requests[0].startswith(b"POST /v1/chat/completions ")
    assert b"Bearer k" in requests[0]


@contextlib.contextmanager
def processes() -> Iterator[Callable[..., subprocess.Popen[bytes]]]:
    """Yield a function that starts Python modules in examples/, as nodes of one cluster."""
    environment = {name: value for name, value in os.environ.items() if not name.startswith(("RINGCAST_", "CHAT_"))}
    environment |= {"RINGCAST_CLUSTER": f"assistant-{uuid.uuid4().hex}", "RINGCAST_LOG": "warning"}
    environment["RINGCAST_CONFIG"] = "drain_timeout=80"  # a node that leaves must outwait the answers
    started: list[subprocess.Popen[bytes]] = []

    def start(*words: str) -> subprocess.Popen[bytes]:
        command = [sys.executable, "-m", *words]
        started.append(subprocess.Popen(command, cwd=EXAMPLES, env=environment, start_new_session=True))
        return started[-1]

    try:
        yield start
    finally:
        for process in started:
            with contextlib.suppress(ProcessLookupError):
                os.killpg(process.pid, signal.SIGKILL)
            process.wait()


def wait_for_nodes(url: str, count: int) -> None:
    end = time.monotonic() + LIMIT
    while time.monotonic() < end:
        with contextlib.suppress(httpx.TransportError):
            if httpx.get(f"{url}/status", trust_env=False, timeout=LIMIT).json()["nodes"] == count:
                return
        time.sleep(0.1)
    raise AssertionError(f"the cluster has not reached {count} nodes")


def test_answers_outlast_a_join_and_a_leave_and_the_page_shows_them() -> None:
    port = free_port()
    url, node = f"http://127.0.0.1:{port}", ("ringcast", "up", "--node", "assistant.web:node")
    with processes() as start:
        start("uvicorn", "assistant.web:app", "--workers", "3", "--port", str(port), "--log-level", "warning")
        wait_for_nodes(url, 3)
        leaving = start(*node)
        wait_for_nodes(url, 4)

        def change() -> None:
            start(*node)
            wait_for_nodes(url, 5)
            leaving.terminate()

        asyncio.run(stream_during(change, url))
        assert leaving.wait(LIMIT) == 0
        use_page(url)


async def stream_during(change: Callable[[], None], url: str) -> None:
    """Stream 100 answers of 40 s while `change` runs, interrupt one, and keep asking each chat for its history."""
    text = " ".join(map(str, range(198)))
    whole, heard = f"You said: {text} ", dict.fromkeys(range(100), "")
    # uvicorn closes a connection that is idle for 5 s, which a busy client may just have chosen for its next request.
    limits = httpx.Limits(max_connections=None, max_keepalive_connections=0)
    async with httpx.AsyncClient(base_url=url, timeout=LIMIT, limits=limits, trust_env=False) as web:

        async def listen(chat: int) -> None:
            number = (await web.post(f"/chats/{chat}", json={"text": text})).raise_for_status().json()
            async with web.stream("GET", f"/chats/{chat}/answers/{number}") as response:
                async for line in response.aiter_lines():
                    answer = json.loads(line)
                    assert answer["text"].startswith(heard[chat]), "a move must not start the answer again"
                    heard[chat] = answer["text"] + (f"[{answer['error']}" if answer["error"] else "")

        async def history(chat: int) -> list[str]:
            messages = (await web.get(f"/chats/{chat}")).raise_for_status().json()
            return [said["text"] for said in messages if said["role"] != "draft"]

        answers = asyncio.gather(*map(listen, heard))
        while not all(heard.values()):
            if answers.done():
                await answers  # raises the error of a listener
                pytest.fail(f"some answers ended without a word: {heard}")
            await asyncio.sleep(0.05)
        await asyncio.to_thread(change)
        assert (await web.post("/chats/0/interrupt")).json() == 1
        assert await asyncio.gather(*map(history, range(1, 100))) == [[text]] * 99, "asked while the answers stream"
        await answers
        first, _, error = heard.pop(0).partition("[")
        assert heard == dict.fromkeys(range(1, 100), whole)
        assert "cancelled by its actor" in error
        assert await history(0) == [text, first]
        assert await asyncio.gather(*map(history, heard)) == [[text, whole]] * 99
        async with asyncio.timeout(LIMIT):
            while (await web.get("/status")).json()["tokens"] != 19800 + len(first.split()):  # noqa: ASYNC110
                await asyncio.sleep(0.1)


def use_page(url: str) -> None:
    expect.set_options(timeout=LIMIT * 1000)
    with browser_page() as page:
        problems: list[object] = []
        page.on("pageerror", lambda error: problems.append(error))
        page.goto(f"{url}/#mine")
        for text in ("<b>bold</b> & plain", "long " * 300):
            page.get_by_label("Message").fill(text)
            page.keyboard.press("Enter")
            expect(page.locator("li.assistant").last).to_contain_text(f"You said: {text[:19]}")
        page.reload()
        answer = page.locator("li.assistant").last
        expect(answer).to_contain_text("You said: long")
        expect(answer).to_contain_text(f"{answer.text_content()}long long")
        page.get_by_role("button", name="Stop").click()
        expect(page.get_by_role("status")).to_contain_text("cancelled")
        shown = page.locator("li").all_text_contents()
        page.reload()
        expect(page.locator("li")).to_have_text(shown)
        assert (len(shown), page.locator("li b").count(), problems) == (4, 0, [])
