"""The chat service in examples/assistant: with a replaced model, with OpenAI's protocol, and as real processes."""

from __future__ import annotations

import asyncio
import contextlib
import gc
import json
import os
import signal
import subprocess
import sys
import time
import uuid
from collections.abc import AsyncIterator, Callable, Iterator
from pathlib import Path
from typing import IO, Any

import httpx
import psycopg
import pytest
from playwright.sync_api import Page, Route, expect

from ringcast import Node, RunHandle, StepInterrupted, ag_ui
from ringcast.testing import cluster, simulated
from tests.integration.agents.provider import serve
from tests.integration.web.processes import browser_page, double_click_around
from tests.servers import free_port, postgresql_server

pytestmark = pytest.mark.slow

EXAMPLES = Path(__file__).resolve().parents[2] / "examples"
LIMIT = 90.0


async def answer_of(web: httpx.AsyncClient, chat: object, id: str, heard: list[str] | None = None) -> tuple[str, str]:
    """Return the text and the problem of an answer, which must not begin again."""
    tokens = [] if heard is None else heard
    async with web.stream("GET", f"/chats/{chat}/answers/{id}") as response:
        async for line in response.aiter_lines():
            if line.startswith("data: "):
                if isinstance(data := json.loads(line.removeprefix("data: ")), str):
                    return "".join(tokens), data
                assert data[1] is not None, "a move must not start the answer again"
                tokens.append(data[1])
    raise AssertionError("the stream has no end")


@pytest.mark.parametrize("variable", ["CHAT_URL", "OPENAI_BASE_URL"])
async def test_variables_choose_a_real_provider(variable: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    from pydantic_ai import Agent

    from examples.assistant.agent import open_agent  # imported late, or every node of this process would host it
    from examples.assistant.web import create_app

    node = Node(cluster=tmp_path.name, discovery=[], store="memory:", provide={Agent: open_agent})
    with serve() as provider:
        monkeypatch.setenv(variable, provider.url)
        monkeypatch.setenv("OPENAI_API_KEY", "none")
        monkeypatch.setenv("CHAT_MODEL", "scripted" if variable == "CHAT_URL" else "openai-chat:scripted")
        async with node, httpx.AsyncClient(transport=httpx.ASGITransport(create_app(node)), base_url="http://a") as web:
            ids = [(await web.post("/chats/a", json={"text": text})).json() for text in ("one", "@send_mail", "three")]
            answers = ["You said: one", "You said: @send_mail The mail was sent.", "You said: three"]
            assert [await answer_of(web, "a", id) for id in ids] == [(answer, "") for answer in answers]
            assert [id for id, _ in (await web.get("/chats/a")).json()] == ids
            assert [request.questions for request in provider.requests] == [1, 2, 2, 3]
            provider.failures.append((400, {}))
            assert "400" in (await answer_of(web, "a", (await web.post("/chats/a", json={"text": "x"})).json()))[1]


@pytest.fixture
def collected() -> Iterator[None]:
    """Close the coroutines of a killed node now. Those of anyio complain that they have no loop."""
    yield
    gc.collect()


@pytest.mark.usefixtures("collected")
@pytest.mark.filterwarnings("ignore::pytest.PytestUnraisableExceptionWarning")
@pytest.mark.parametrize("dies_in_tool", [False, True])
@simulated
async def test_the_tool_is_called_once(dies_in_tool: bool, monkeypatch: pytest.MonkeyPatch) -> None:
    from pydantic_ai import Agent

    from examples.assistant import agent, chats

    mails: list[str] = []

    async def send_mail(text: str) -> str:
        mails.append(text)
        await asyncio.sleep(5)
        return "The mail was sent."

    monkeypatch.setattr(agent, "send_mail", send_mail)
    async with cluster(3, provide={Agent: agent.open_agent}) as c:
        id = await c.ref(chats.Chat, "a").ask("mail hello there")
        await asyncio.sleep(2 if dies_in_tool else 5.5)
        await c.kill(c.owner(c.ref(chats.Chat, "a")))
        await c.settled()
        with pytest.raises(StepInterrupted) if dies_in_tool else contextlib.nullcontext():
            assert await RunHandle(c.ref(chats.Chat, "a").answer, id).result() == "The mail was sent. "
        assert mails == ["hello there"]


@simulated
async def test_a_stopped_answer_stays_in_the_history(monkeypatch: pytest.MonkeyPatch) -> None:
    from pydantic_ai import Agent
    from pydantic_ai.models.function import DeltaToolCall, FunctionModel

    from examples.assistant import agent, chats

    sent: list[list[str]] = []

    async def model(messages: Any, _: Any) -> AsyncIterator[Any]:
        sent.append([str(getattr(part, "content", "call")) for message in messages for part in message.parts])
        calls = {0: DeltaToolCall("send_mail", '{"text": "a"}'), 1: DeltaToolCall("refund", '{"cents": 1}')}
        yield "fine" if sent[-1][-1] == "next" else calls

    monkeypatch.setattr(agent, "chosen_model", lambda: FunctionModel(stream_function=model))
    async with cluster(1, provide={Agent: agent.open_agent}) as c:
        chat = c.ref(chats.Chat, "a")
        for _ in range(2):
            await chat.ask("both")
            await asyncio.sleep(30)
            assert await chat.interrupt() == 1
        assert await chat.answer("next") == "fine"
    assert sent[-1] == ["both", "call", "call", "The mail was sent.", "The user has stopped this call."] * 2 + ["next"]


@simulated
async def test_whenever_a_refund_is_stopped_its_followers_hear_whether_it_was_paid() -> None:
    from pydantic_ai import Agent

    from examples.assistant import agent, chats, refunds, streams

    outcomes: set[int] = set()
    async with cluster(2, provide={Agent: agent.open_agent, refunds.Database: refunds.open_database}) as c:
        await c.degrade_store(delay=0.05)
        for wait_ms in range(0, 600, 10):
            chat = c.ref(chats.Chat, str(wait_ms))
            run = RunHandle(chat.answer, await chat.ask("refund 500"))
            await asyncio.sleep(5)
            [approval] = await run.approvals()
            approving = asyncio.ensure_future(run.approve(approval.name))
            await asyncio.sleep(wait_ms / 1000)
            assert await chat.interrupt() == 1
            await asyncio.gather(approving, asyncio.sleep(5), return_exceptions=True)
            events = [event async for event in ag_ui.follow(run)]
            [told] = [event["value"] for event in events if event["type"] == "CUSTOM"]
            assert [event["content"] for event in events if event["type"] == "TOOL_CALL_RESULT"] == told, wait_ms
            paid = await c.ref(refunds.Refunds, str(wait_ms)).total()
            assert told == (["I have refunded 500 cents, and 500 in all."] if paid else []), wait_ms
            *_, end = [line async for line in streams.as_text(run, None)]
            assert end == f"event: end\ndata: {json.dumps(' '.join(['Stopped.', *told]))}\n\n"
            outcomes.add(paid)
    assert outcomes == {0, 500}


@contextlib.contextmanager
def processes(stderr: IO[bytes] | None = None, /, **variables: str) -> Iterator[Callable[..., subprocess.Popen[bytes]]]:
    """Yield a function that starts Python modules in examples/, as nodes of one cluster."""
    environment = {name: value for name, value in os.environ.items() if not name.startswith(("RINGCAST_", "CHAT_"))}
    environment |= {"RINGCAST_CLUSTER": f"assistant-{uuid.uuid4().hex}", "RINGCAST_LOG": "warning", **variables}
    environment["RINGCAST_CONFIG"] = "drain_timeout=80"  # a node that leaves must outwait the answers
    started: list[subprocess.Popen[bytes]] = []

    def start(*words: str) -> subprocess.Popen[bytes]:
        command = [sys.executable, "-m", *words]
        started.append(subprocess.Popen(command, cwd=EXAMPLES, env=environment, stderr=stderr, start_new_session=True))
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


def test_answers_outlast_a_join_and_a_leave() -> None:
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


async def stream_during(change: Callable[[], None], url: str) -> None:
    """Stream 100 answers of 40 s while `change` runs, interrupt one, and ask each chat for its questions."""
    text = " ".join(map(str, range(198)))
    whole, heard = f"You said: {text} ", {chat: list[str]() for chat in range(100)}
    # uvicorn closes a connection that is idle for 5 s, which a busy client may just have chosen for its next request.
    limits = httpx.Limits(max_connections=None, max_keepalive_connections=0)
    async with httpx.AsyncClient(base_url=url, timeout=LIMIT, limits=limits, trust_env=False) as web:

        async def listen(chat: int) -> tuple[str, str]:
            id = (await web.post(f"/chats/{chat}", json={"text": text})).raise_for_status().json()
            return await answer_of(web, chat, id, heard[chat])

        async def questions(chat: int) -> list[str]:
            return [said for _, said in (await web.get(f"/chats/{chat}")).raise_for_status().json()]

        answers = asyncio.gather(*map(listen, heard))
        while not all(heard.values()):
            if answers.done():
                pytest.fail(f"some answers ended without a word: {await answers}")
            await asyncio.sleep(0.05)
        assert (await web.post("/chats/0/interrupt")).json() == 1
        await asyncio.to_thread(change)
        assert await asyncio.gather(*map(questions, heard)) == [[text]] * 100
        (first, problem), *others = await answers
        assert (whole.startswith(first), first != whole, problem) == (True, True, "Stopped.")
        assert others == [(whole, "")] * 99
        assert (await web.get("/status")).json()["tokens"] > 0


def test_the_page_keeps_its_answers_in_order_through_a_reload_a_kill_and_a_stop() -> None:
    expect.set_options(timeout=LIMIT * 1000)
    port = free_port()
    url, server = f"http://127.0.0.1:{port}", ("uvicorn", "assistant.web:app", "--port", str(port))
    with processes() as start, browser_page() as page:
        problems: list[object] = []
        page.on("pageerror", lambda error: problems.append(error))
        first, answers = start(*server, "--log-level", "warning"), page.locator("li.assistant")
        wait_for_nodes(url, 1)
        page.goto(f"{url}/#mine")

        def say(*texts: str) -> None:
            for text in texts:
                page.get_by_label("Message").fill(text)
                page.keyboard.press("Enter")

        say("<b>bold</b> & plain", "mail hello")
        expect(page.locator("li")).to_have_text(
            ["<b>bold</b> & plain", "You said: <b>bold</b> & plain", "mail hello", "The mail was sent."]
        )

        say(counting := " ".join(map(str, range(80))))
        expect(answers.last).to_contain_text("You said: 0 1")
        page.reload()
        expect(answers.last).to_contain_text("You said: 0 1 2 3 4 5")
        first.kill()
        assert "79" not in (answers.last.text_content() or ""), "the kill comes during the answer"
        start(*server, "--log-level", "warning")
        expect(answers.last).to_have_attribute("data-problem", "")
        expect(answers.last).to_have_text(f"You said: {counting}")

        say("long " * 300, "never answered")
        expect(answers.nth(3)).to_contain_text("You said: long")
        page.get_by_role("button", name="Stop").click()
        expect(page.locator("li[data-problem='Stopped.']")).to_have_count(2)
        shown = page.locator("li").all_text_contents()
        page.reload()
        expect(page.locator("li[data-problem='Stopped.']")).to_have_count(2)
        expect(page.locator("li")).to_have_text(shown)
        assert (len(shown), shown[-1], page.locator("li b").count(), problems) == (10, "", 0, [])


def test_a_refund_is_approved_in_the_inbox_after_a_kill_and_written_once() -> None:
    """``ASSISTANT_PICTURE=docs/pictures/approval.png`` also takes the guide's picture."""
    expect.set_options(timeout=LIMIT * 1000)
    port = free_port()
    url = f"http://127.0.0.1:{port}"
    server = "uvicorn", "assistant.web:app", "--port", str(port), "--log-level", "warning"
    with postgresql_server() as database, processes(RINGCAST_STORE=database.address) as start, browser_page() as page:
        first = start(*server)
        wait_for_nodes(url, 1)
        page.set_viewport_size({"width": 1100, "height": 560})
        page.goto(f"{url}/status")
        frame = "<iframe src='{}' style='width: 49%; height: 530px; border: 1px solid #ccc'></iframe>"
        page.set_content(frame.format(f"{url}/#ann") + " " + frame.format(f"{url}/inbox"))
        chat, inbox = page.frame_locator("iframe >> nth=0"), page.frame_locator("iframe >> nth=1")
        answers = chat.locator("li.assistant")

        def ask_for(cents: int) -> None:
            chat.get_by_label("Message").fill(f"refund {cents}")
            chat.get_by_role("button", name="Send").click()
            expect(inbox.locator("code").last).to_have_text(f'refund {{"cents":{cents}}}')
            expect(answers.last).to_have_attribute("data-problem", "Waiting for an approval.")

        ask_for(950)
        first.kill()
        start(*server)
        wait_for_nodes(url, 1)
        inbox.get_by_role("button", name="Approve").click()
        expect(answers.last).to_have_text("I have refunded 950 cents, and 950 in all.")

        ask_for(12000)
        expect(inbox.locator("small").last).to_contain_text("Chat ann")
        if "ASSISTANT_PICTURE" in os.environ:
            page.screenshot(path=os.environ["ASSISTANT_PICTURE"])
        inbox.get_by_role("button", name="Deny").last.click()
        expect(answers.last).to_have_text("The tool call was denied.")
        expect(inbox.locator("button:enabled")).to_have_count(0)
        with psycopg.connect(database.address) as connection:
            assert connection.execute("SELECT cents FROM refunds").fetchall() == [(950,)]


@pytest.fixture
def page(tmp_path: Path) -> Iterator[Page]:
    """The first chat, on one worker. The page must have no error in its script."""
    expect.set_options(timeout=LIMIT * 1000)
    port = free_port()
    problems: list[object] = []
    with processes(RINGCAST_STORE=f"sqlite:///{tmp_path}/chats.db") as start, browser_page() as page:
        start("uvicorn", "assistant.web:app", "--port", str(port), "--log-level", "warning")
        wait_for_nodes(f"http://127.0.0.1:{port}", 1)
        page.on("pageerror", lambda error: problems.append(error))
        page.goto(f"http://127.0.0.1:{port}/")
        yield page
    assert problems == []


def send(page: Page, text: str) -> None:
    page.get_by_label("Message").fill(text)
    page.get_by_label("Message").press("Enter")


def stored_questions(page: Page, chat: str) -> list[str]:
    return [text for _, text in page.evaluate("async chat => (await fetch(`chats/${chat}`)).json()", chat)]


def test_a_stopped_answer_says_that_its_refund_was_paid(page: Page) -> None:
    answers = page.locator("li.assistant")
    send(page, "refund 1")
    expect(answers.first).to_have_attribute("data-problem", "Waiting for an approval.")
    page.get_by_role("button", name="Stop").click()
    expect(answers.first).to_have_attribute("data-problem", "Stopped.")

    send(page, "refund 500")
    expect(answers.nth(1)).to_have_attribute("data-problem", "Waiting for an approval.")
    with page.expect_popup() as opened:
        page.get_by_role("link", name="inbox").click()
    # The page stops the answer by itself at its first word, because a test on a busy machine could come too late.
    answers.nth(1).evaluate("""answer => new MutationObserver((_, observer) => {
        if (answer.textContent) observer.disconnect(), document.querySelector("#stop").click();
    }).observe(answer, { childList: true })""")
    opened.value.get_by_role("button", name="Approve").click()
    for _ in ("at once", "after a reload"):
        expect(answers.nth(1)).to_have_attribute("data-problem", "Stopped.")
        expect(answers.nth(1)).to_contain_text("I have refunded 500 cents, and 500 in all.")
        expect(answers.first).to_have_text("")
        page.reload()


def test_the_page_follows_its_address_to_another_chat(page: Page) -> None:
    send(page, "long " * 100)
    expect(page.locator("li.assistant")).to_contain_text("You said")
    for name in ("second", "a/b", "100%"):
        page.evaluate("name => location.hash = name", name)
        expect(page.locator("li")).to_have_count(0)
        send(page, name)
        expect(page.locator("li")).to_have_text([name, f"You said: {name}"])
    assert (stored_questions(page, "first"), stored_questions(page, "second")) == (["long " * 100], ["second"])


def test_a_question_stays_in_sight_until_it_is_stored_and_is_asked_once(page: Page) -> None:
    unsent, again = page.locator("#unsent span"), page.get_by_role("button", name="Try again")
    page.context.set_offline(True)
    send(page, "mail x")
    expect(page.get_by_role("status")).to_have_text("The service is away. Try again.")
    expect(unsent).to_have_text("Not sent yet: mail x")
    page.context.set_offline(False)

    def lose_the_reply(route: Route) -> None:
        route.fetch()
        route.abort()

    page.route("**/chats/first", lambda route: lose_the_reply(route) if route.request.post_data else route.fallback())
    again.click()
    expect(page.locator("li")).to_have_text(["mail x", "The mail was sent."])
    expect(unsent).to_have_text("Not sent yet: mail x")
    page.unroute_all(behavior="wait")
    again.click()
    expect(unsent).to_have_count(0)
    assert stored_questions(page, "first") == ["mail x"]

    # This one is meant as a second mail, and the user goes on typing before its reply.
    page.evaluate("""() => {
        const [send, held] = [fetch, new Promise(release => window.release = release)];
        window.fetch = (...request) => held.then(() => send(...request));
    }""")
    page.get_by_label("Message").press_sequentially("mail x\nthanks\n")
    page.evaluate("release()")
    expect(page.locator("li")).to_have_text([*["mail x", "The mail was sent."] * 2, "thanks", "You said: thanks"])
    assert stored_questions(page, "first") == ["mail x", "mail x", "thanks"]


def test_a_double_click_in_the_inbox_answers_one_request_and_its_row_names_the_chat(page: Page) -> None:
    url, chats = page.url, ["café", "bob", "cy"]
    inbox = page.context.browser.new_page()  # type: ignore[union-attr]
    inbox.goto(f"{url}inbox")
    for chat in chats:
        page.goto(f"{url}#{chat}")
        expect(page.locator("li")).to_have_count(0)
        send(page, "refund 5")
        expect(inbox.locator("small").last).to_contain_text(f"Chat {chat},")

    for answered, name in enumerate(["Approve", "Deny"], 1):
        button = inbox.locator("button:enabled", has_text=name).first
        double_click_around(button, lambda: expect(inbox.locator("button:enabled")).to_have_count(6 - 2 * answered))  # noqa: B023
    page.goto(f"{url}#café")
    expect(page.locator("li.assistant")).to_have_text("I have refunded 5 cents, and 5 in all.")
    page.goto(f"{url}#bob")
    expect(page.locator("li.assistant")).to_have_text("The tool call was denied.")
    assert [one["chat"] for one in page.request.get(f"{url}inbox/approvals").json()] == ["cy"]


def test_the_model_hears_what_the_tool_of_a_failed_answer_has_done(tmp_path: Path) -> None:
    expect.set_options(timeout=LIMIT * 1000)
    port = free_port()
    with (
        serve() as provider,
        processes(RINGCAST_STORE=f"sqlite:///{tmp_path}/chats.db", CHAT_URL=provider.url) as start,
        browser_page() as page,
    ):
        start("uvicorn", "assistant.web:app", "--port", str(port), "--log-level", "warning")
        wait_for_nodes(f"http://127.0.0.1:{port}", 1)
        page.goto(f"http://127.0.0.1:{port}/")
        provider.failures += [(400, {}), (200, {}), (400, {})]
        for text in ("refused", "@send_mail", "did it work?"):
            send(page, text)
        answers = page.locator("li.assistant")
        expect(answers).to_have_text(["", "The mail was sent.", "You said: did it work?"])
        expect(answers.nth(1)).to_have_attribute("data-problem", "The run has failed.")
        heard = [message.get("content") for message in provider.bodies[-1]["messages"]]
        assert heard == ["@send_mail", None, "The mail was sent.", "did it work?"]


def test_the_page_shows_other_windows_questions_scrolls_and_explains_a_refusal(page: Page) -> None:
    page.set_viewport_size({"width": 375, "height": 500})
    for number in range(8):
        httpx.post(f"{page.url}chats/first", json={"text": str(number)}, trust_env=False, timeout=LIMIT)
    expect(page.locator("li").last).to_have_text("You said: 7")
    expect(page.locator("li").last).to_be_in_viewport()
    send(page, "x" * 10_001)
    expect(page.get_by_role("status")).to_have_text("String should have at most 10000 characters.")


def test_an_inbox_that_cannot_load_does_not_say_that_nothing_waits(page: Page) -> None:
    page.route("**/inbox/approvals", lambda route: route.fulfill(status=500))
    page.goto(f"{page.url}inbox")
    expect(page.locator("#note")).to_contain_text("could not be loaded")
    page.unroute_all()
    expect(page.locator("#note")).to_have_text("Nothing waits for you.")


def test_the_documented_command_ends_quietly_while_a_page_waits_for_an_approval(tmp_path: Path) -> None:
    lines = (EXAMPLES / "assistant/__init__.py").read_text().splitlines()
    [command] = [line.split() for line in lines if line.startswith("    uvicorn ")]
    port = free_port()
    url = f"http://127.0.0.1:{port}"
    log = tmp_path / "stderr"
    store = f"sqlite:///{tmp_path}/chats.db"
    with log.open("wb") as stderr, processes(stderr, RINGCAST_STORE=store) as start, browser_page() as page:
        server = start(*command, f"--port={port}", "--log-level=error", "--timeout-worker-healthcheck=40")
        wait_for_nodes(url, 3)
        page.goto(url)
        send(page, "refund 5")
        expect(page.locator("li.assistant")).to_have_attribute(
            "data-problem", "Waiting for an approval.", timeout=LIMIT * 1000
        )
        os.killpg(server.pid, signal.SIGINT)
        server.wait(40)
        expect(page.get_by_placeholder("The service is away…")).to_be_visible(timeout=LIMIT * 1000)
    assert [line for line in log.read_text().splitlines() if line.startswith(("ERROR", "Traceback"))] == []
