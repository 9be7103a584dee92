"""The gateway's ``/docs`` in Chromium: signing in, the forms, and their ``curl`` lines in a real shell."""

import asyncio
import json
import os
import socket
import subprocess
from collections.abc import AsyncIterator, Callable
from decimal import Decimal
from pathlib import Path
from typing import Any

import pytest
import uvicorn
from fastapi import FastAPI, Request
from playwright.sync_api import Locator, Page, expect

from ringcast import Actor, Node
from ringcast.http import gateway
from tests.integration.web.processes import browser_page, double_click_around
from tests.servers import program
from tests.unit.runtime.http.gateway.shop import Cart, OutOfStock
from tests.unit.runtime.places import new_cluster

pytestmark = pytest.mark.slow

TOKEN = "Bearer it's $HOME"
ODD = """<b>it's</b> "a" $(echo b) `echo c` \\n  !! $& {1,2} [x] %41 ?#/ ü"""


class Mirror(Actor, expose=True):
    async def show(self, text: str, closest: int, elements: list[str], key: bool = False) -> list[Any]:
        """Return the arguments, whose names a form also has as properties."""
        return [self.context.key, text, closest, elements, key]

    async def pay(self, amount: Decimal, times: int) -> str:
        return f"{times} x {amount}"


def user_of(request: Request) -> str | None:
    return "ann" if request.headers.get("authorization") == TOKEN else None


@pytest.fixture
async def url() -> AsyncIterator[str]:
    """The address of the page."""
    async with Node(cluster=new_cluster(), discovery=[], hosts=[Cart.__module__, __name__]) as node:
        app = FastAPI()
        actors = gateway(node, [Cart, Mirror], authenticate=user_of, authorize=None, errors={OutOfStock: 409})
        app.mount("/actors", actors)
        server = uvicorn.Server(uvicorn.Config(app, log_config=None, ws="none", timeout_graceful_shutdown=1))
        with socket.create_server(("127.0.0.1", 0)) as listener:
            serving = asyncio.create_task(server.serve([listener]))
            yield f"http://127.0.0.1:{listener.getsockname()[1]}/actors/docs"
            server.should_exit = True
            await serving


async def browse(url: str, steps: Callable[[Page], None]) -> None:
    """Take some steps on the page, which must neither fail nor request anything outside the gateway."""

    def run() -> None:
        expect.set_options(timeout=60_000)
        problems: list[object] = []
        requested: list[str] = []
        with browser_page() as page:
            page.on("pageerror", lambda error: problems.append(error))
            page.on("request", lambda request: requested.append(request.url))
            page.goto(url)
            steps(page)
        assert problems == []
        assert [one for one in requested if not one.startswith(url.partition("docs")[0])] == []

    await asyncio.to_thread(run)


def sign_in(page: Page, value: str) -> None:
    page.get_by_label("Value", exact=True).fill(value)
    page.get_by_role("button", name="Authorize").click()


def call(page: Page, handler: str, actor: str = "ann", **arguments: str) -> Locator:
    section = page.locator(f"section[data-path$='/{handler}']")
    section.get_by_label("{key}").fill(actor)
    for name, text in arguments.items():
        section.locator(f"[name={name}]").fill(text)
    section.get_by_role("button", name="Send").click()
    return section


@pytest.mark.parametrize("end", ["", "/"])
async def test_a_browser_signs_in_and_tries_the_handlers(url: str, end: str) -> None:
    def steps(page: Page) -> None:
        sign_in(page, "Bearer wrong")
        expect(page.locator("#notice")).to_contain_text("Refused with status 401")
        assert "Cart" not in page.content()
        sign_in(page, TOKEN)
        expect(call(page, "add", item="tea", n="2").locator(".reply")).to_have_text("2")
        expect(call(page, "add", item="tea", n="").locator(".reply")).to_have_text("3")
        expect(call(page, "add", item="saffron").locator(".status")).to_have_text("409 Conflict")
        expect(call(page, "note").locator(".status")).to_have_text("204 No Content")
        expect(call(page, "find").locator(".reply")).to_have_text("\"[''] 1 None\"")
        assert call(page, "add", n="1, 2").locator("input:invalid").count() == 1

        feed = call(page, "feed")
        expect(feed.locator(".reply")).to_have_text("data: 1")
        feed.get_by_role("button", name="Stop").click()
        expect(feed.locator(".status")).to_have_text("200 OK. Stopped waiting.")

        page.locator("section[data-path$='/crash'] summary").click()
        expect(call(page, "crash", Prefer="respond-async").locator(".status")).to_have_text("202 Accepted")
        with page.expect_download() as download:
            page.get_by_role("link", name="openapi.json").click()
        assert "/Cart/{key}/add" in json.loads(download.value.path().read_text())["paths"]

        page.set_viewport_size({"width": 375, "height": 667})
        assert page.evaluate("document.documentElement.scrollWidth") == 375
        sign_in(page, "Bearer wrong")
        expect(page.locator("section")).to_have_count(0)

    await browse(url + end, steps)


async def test_the_form_and_its_curl_line_send_the_users_text_unchanged(url: str, tmp_path: Path) -> None:
    def steps(page: Page) -> None:
        sign_in(page, TOKEN)
        page.locator("select[name=key]").select_option("true")
        section = call(page, "show", ODD, text=ODD, closest=str(2**60 + 1), elements=json.dumps([ODD], indent="\t"))
        expect(section.locator(".reply")).not_to_be_empty()
        expected = [ODD, ODD, 2**60 + 1, [ODD], True]
        assert json.loads(section.locator(".reply").inner_text()) == expected
        assert page.locator("pre *").count() == 0

        line = section.locator(".curl").inner_text()
        environment = {"PATH": os.path.dirname(program("curl")), "HOME": str(tmp_path)}
        done = subprocess.run(["/bin/sh", "-c", line], capture_output=True, env=environment, timeout=60, check=True)
        assert json.loads(done.stdout) == expected

    await browse(url, steps)


async def test_a_form_calls_once_shows_its_reply_and_keeps_numbers_exact(url: str) -> None:
    def steps(page: Page) -> None:
        page.set_viewport_size({"width": 1280, "height": 800})
        sign_in(page, TOKEN)
        section = call(page, "add", item="tea", n="1")
        reply, send = section.locator(".reply"), section.get_by_role("button", name="Send")
        expect(reply).to_have_text("1")
        double_click_around(send, lambda: (expect(reply).to_have_text("2"), expect(send).to_be_enabled()))
        expect(call(page, "add", n="10").locator(".reply")).to_have_text("12")

        send.evaluate("button => button.scrollIntoView({ block: 'end' })")
        send.click()
        expect(reply).to_have_text("22")
        expect(reply).to_be_in_viewport(ratio=1)

        for amount in ("12345678901234567.89", "19.90"):
            section = call(page, "pay", amount=amount, times="2")
            expect(section.locator(".reply")).to_have_text(f'"2 x {amount}"')
        status = section.locator(".status")
        expect(call(page, "pay", times="true").locator(".reply")).to_contain_text("times: Input should be a number")
        expect(status).to_contain_text("422")
        call(page, "pay", times="two")
        expect(status).to_have_text("Not sent. Write a whole number in digits, such as 2.")
        expect(section.locator(".reply")).to_be_empty()
        call(page, "pay", amount="much", times="2")
        expect(status).to_have_text("Not sent. Write a number in digits, such as 2.5.")

    await browse(url, steps)
