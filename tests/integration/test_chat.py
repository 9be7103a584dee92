"""The chat in examples/chat, in two browsers on three workers, of which one is killed in mid-conversation."""

from __future__ import annotations

import contextlib
import json
import os
import signal
import time
from collections.abc import Generator, Iterator
from pathlib import Path

import httpx
import pytest
from playwright.sync_api import Page, WebSocketRoute, expect
from websockets.exceptions import ConnectionClosedError, InvalidStatus
from websockets.sync.client import connect

from tests.integration.test_assistant import LIMIT, processes
from tests.integration.web.processes import browser_pages
from tests.servers import free_port

pytestmark = pytest.mark.slow

ANN = "<i>ann</i>"
BOB = "bob"


def wait_for_nodes(url: str, count: int) -> int:
    """Return the process id of the lobby's worker."""
    end = time.monotonic() + LIMIT
    while time.monotonic() < end:
        with contextlib.suppress(httpx.TransportError):
            response = httpx.get(f"{url}/status/lobby", trust_env=False, timeout=LIMIT)
            if response.is_success and response.json()["nodes"] == count:
                return int(response.json()["room_pid"])
        time.sleep(0.1)
    raise AssertionError(f"the cluster has not reached {count} nodes")


@contextlib.contextmanager
def serving(folder: Path, workers: int) -> Generator[str]:
    """Run the example, and yield its address. Uvicorn replaces a worker that is killed."""
    port = free_port()
    # A busy machine needs a longer health check than the default. But if a worker dies during one, uvicorn waits out
    # that timeout. So it must be well below `LIMIT`.
    options = f"--workers={workers}", "--timeout-worker-healthcheck=40", f"--port={port}", "--log-level=error"
    with processes(RINGCAST_STORE=f"sqlite:///{folder}/chat.db") as start:
        start("uvicorn", "chat.web:app", *options)
        wait_for_nodes(f"http://127.0.0.1:{port}", workers)
        yield f"http://127.0.0.1:{port}"


@pytest.fixture
def url(tmp_path: Path) -> Iterator[str]:
    """The address of the example on three workers."""
    with serving(tmp_path, workers=3) as address:
        yield address


@pytest.fixture
def page(tmp_path: Path) -> Iterator[Page]:
    """Ann's page in the lobby, on one worker."""
    expect.set_options(timeout=LIMIT * 1000)
    with serving(tmp_path, workers=1) as address, browser_pages(1) as (ann,):
        join(ann, address, ANN)
        expect(ann.locator("#online li")).to_have_text([ANN])
        yield ann


def join(page: Page, url: str, name: str) -> None:
    page.goto(url)
    page.get_by_label("Name").fill(name)
    page.get_by_role("button", name="Join").click()


def say(page: Page, text: str) -> None:
    page.get_by_label("Message").fill(text)
    page.get_by_label("Message").press("Enter")


class Conversation:
    """Ann's and Bob's pages, and all that they have said."""

    def __init__(self, url: str, ann: Page, bob: Page) -> None:
        self.pages = {ANN: ann, BOB: bob}
        self.said: list[str] = []
        self.problems: list[object] = []
        for name, page in self.pages.items():
            page.on("pageerror", lambda error: self.problems.append(error))
            join(page, url, name)

    def chat(self, rounds: int) -> None:
        """Have both say some lines, without waiting for any to arrive."""
        for _ in range(rounds):
            for name, page in self.pages.items():
                text = f"<b>{len(self.said)}</b> & more"
                say(page, text)
                self.said.append(f"{name}: {text}")

    def check(self) -> None:
        """Both pages must come to show each line once, in one order, and exactly the two users."""
        for page in self.pages.values():
            expect(page.locator("#lines li")).to_have_count(len(self.said))
            expect(page.locator("#online li")).to_have_text([ANN, BOB])
            expect(page.get_by_role("status")).to_have_text("connected")
            assert page.locator("li *").count() == 0
        at_ann, at_bob = (page.locator("#lines li").all_inner_texts() for page in self.pages.values())
        assert at_ann == at_bob
        assert sorted(at_ann) == sorted(self.said)
        assert self.problems == []


def test_no_line_is_lost_or_repeated_and_no_ghost_stays(url: str) -> None:
    expect.set_options(timeout=LIMIT * 1000)
    with browser_pages(2) as (ann, bob):
        conversation = Conversation(url, ann, bob)
        conversation.chat(2)
        conversation.check()
        ann.get_by_label("Message").fill("not sent yet")
        expect(bob.locator("#typing")).to_have_text(f"{ANN} is typing…")

        for victim in ("the room's worker", "the socket's worker"):
            room_pid = wait_for_nodes(url, 3)
            pid = room_pid if victim == "the room's worker" else int(ann.locator("#socket-pid").inner_text())
            conversation.chat(3)
            os.kill(pid, signal.SIGKILL)
            conversation.chat(5)
            conversation.check()
            expect(ann.locator("#socket-pid")).not_to_have_text(str(pid))

        expect(bob.locator("#typing")).to_have_text("")
        ann.close()
        expect(bob.locator("#online li")).to_have_text([BOB])


def test_a_wrong_position_or_message_closes_the_socket(url: str) -> None:
    address = url.replace("http", "ws") + "/rooms/lobby?user=ann"
    with pytest.raises(InvalidStatus, match="403"), connect(address + "&after=nonsense", proxy=None):
        pass
    with connect(address, proxy=None) as socket:
        socket.send('{"id": "x", "text": ""}')
        with pytest.raises(ConnectionClosedError, match="1008"):
            list(socket)


def test_the_page_follows_its_address_to_another_room(page: Page) -> None:
    say(page, "in the lobby")
    expect(page.locator("#lines li")).to_have_text([f"{ANN}: in the lobby"])
    page.evaluate("location.hash = 'café'")
    expect(page.locator("h1")).to_have_text("Chat: café")
    expect(page.locator("#lines li")).to_have_count(0)
    say(page, "in the café")
    expect(page.locator("#lines li")).to_have_text([f"{ANN}: in the café"])
    page.go_back()
    expect(page.locator("#lines li")).to_have_text([f"{ANN}: in the lobby"])
    expect(page.locator("#online li")).to_have_text([ANN])


def test_the_page_stops_when_its_room_or_its_line_is_refused(page: Page) -> None:
    page.clock.install()
    page.evaluate("""() => {
        window.opened = 0;
        window.WebSocket = class extends WebSocket { constructor(url) { super(url); window.opened++; } };
    }""")
    for room in ("100%", "a/b"):
        page.evaluate("room => location.hash = room", room)
        expect(page.get_by_role("status")).to_contain_text("refused: name a room")
        page.evaluate("location.hash = 'garden'")
        expect(page.locator("#online li")).to_have_text([ANN])

    page.get_by_label("Message").evaluate("field => field.removeAttribute('maxlength')")
    say(page, "x" * 501)
    expect(page.get_by_role("status")).to_have_text("refused: not a message")
    expect(page.get_by_role("button", name="Send")).to_be_disabled()
    page.clock.run_for(5000)
    assert page.evaluate("window.opened") == 4


def test_on_a_phone_one_can_type_and_read_older_lines(page: Page) -> None:
    page.set_viewport_size({"width": 375, "height": 500})
    assert page.get_by_label("Message").evaluate("field => field.offsetWidth") > 150

    lines = page.locator("#lines li")
    for number in range(20):
        say(page, str(number))
    expect(lines).to_have_count(20)
    expect(lines.last).to_be_in_viewport()

    page.locator("#lines").evaluate("list => list.scrollTop = 0")
    say(page, "one more")
    expect(lines).to_have_count(21)
    assert page.locator("#lines").evaluate("list => list.scrollTop") == 0


class Cable:
    """Stands between a page and its sockets, and can lose what either side sends."""

    def __init__(self, page: Page) -> None:
        self.loses_lines = False
        self.loses_replies = False
        self.lost = ""
        page.route_web_socket("**/rooms/**", self._connect)
        page.reload()
        expect(page.locator("#online li")).to_have_text([ANN])

    def _connect(self, socket: WebSocketRoute) -> None:
        server = socket.connect_to_server()
        socket.on_message(lambda message: None if self.loses_lines else server.send(message))
        server.on_message(lambda message: self._lose(message) if self.loses_replies else socket.send(message))

    def _lose(self, reply: str | bytes) -> None:
        self.lost += str(reply)


def say_as_bob(page: Page, count: int) -> None:
    with connect(page.url.replace("http", "ws") + "rooms/lobby?user=bob", proxy=None, max_queue=None) as socket:
        for number in range(count):
            socket.send(json.dumps({"id": f"{number:032x}", "text": str(number)}))
        while json.loads(socket.recv(LIMIT)).get("stored") != f"{count - 1:032x}":
            pass


@pytest.mark.parametrize("detour", ["a reload", "another room"])
def test_an_unsent_line_stays_visible_and_arrives_after(detour: str, page: Page) -> None:
    cable = Cable(page)
    cable.loses_lines = True
    say(page, "<b>nearly</b> lost")
    expect(page.locator("#unsent li")).to_have_text(["Not sent yet: <b>nearly</b> lost"])
    if detour == "a reload":
        cable.loses_lines = False
        page.reload()
    else:
        page.evaluate("location.hash = 'garden'")
        expect(page.get_by_role("heading", name="Chat: garden")).to_be_visible()
        expect(page.locator("#unsent li")).to_have_count(0)
        cable.loses_lines = False
        page.go_back()
    expect(page.locator("#lines li")).to_have_text([f"{ANN}: <b>nearly</b> lost"])
    expect(page.locator("#unsent li")).to_have_count(0)


def test_a_stored_line_that_is_too_old_to_be_shown_is_neither_repeated_nor_unsent(page: Page) -> None:
    cable = Cable(page)
    expect(page.locator("#older")).to_be_hidden()
    cable.loses_replies = True
    say(page, "early")
    while "early" not in cable.lost:
        page.wait_for_timeout(20)
    say_as_bob(page, 60)
    expect(page.locator("#unsent li")).to_have_count(1)
    page.goto("about:blank")
    cable.loses_replies = False
    page.go_back()
    expect(page.locator("#lines li")).to_have_text([f"bob: {number}" for number in range(10, 60)])
    expect(page.locator("#unsent li")).to_have_count(0)
    expect(page.get_by_text("Only the last 50 lines")).to_be_visible()


def test_names_are_not_blank_are_listed_once_and_go_with_the_server(tmp_path: Path) -> None:
    expect.set_options(timeout=LIMIT * 1000)
    with browser_pages(2) as (first, second):
        with serving(tmp_path, workers=1) as url:
            join(first, url, "  ")
            expect(first.get_by_role("button", name="Join")).to_be_visible()
            blank = url.replace("http", "ws") + "/rooms/lobby?user=%20"
            with pytest.raises(InvalidStatus, match="403"), connect(blank, proxy=None):
                pass
            join(first, url, BOB)
            expect(first.locator("#online li")).to_have_text([BOB])
            join(second, url, f" {BOB} ")
            expect(second.locator("#online li")).to_have_text([BOB])
            second.set_viewport_size({"width": 375, "height": 667})
            assert second.locator("#lines").evaluate("list => list.offsetWidth") > 300
        expect(first.get_by_role("status")).to_have_text("connecting")
        expect(first.locator("#online li")).to_have_count(0)
