"""The auction example: with real processes of which one is killed, and its page in Chromium."""

from __future__ import annotations

import asyncio
import os
import re
import signal
import socket
import subprocess
import sys
from pathlib import Path

import pytest
import uvicorn
from playwright.sync_api import Route, expect

from ringcast import Node
from tests.unit.runtime.places import new_cluster

pytestmark = pytest.mark.slow

EXAMPLE = Path(__file__).resolve().parents[2] / "examples" / "auction.py"


def test_the_auction_survives_the_loss_of_its_node() -> None:
    done = subprocess.run([sys.executable, EXAMPLE, "--seconds", "3"], capture_output=True, text=True, timeout=180)
    assert done.returncode == 0, done.stdout + done.stderr
    _, killed, sold = done.stdout.splitlines()
    assert killed.startswith("killed the lot's node")
    assert sold.endswith("every accepted bid is stored, and the page showed the result")


def test_a_visitor_can_reload_the_result_until_ctrl_c() -> None:
    from tests.integration.web.processes import browser_page

    command = [sys.executable, EXAMPLE, "--seconds", "8"]
    pipe = subprocess.PIPE
    with (
        browser_page() as page,
        subprocess.Popen(command, stdout=pipe, stderr=pipe, text=True, start_new_session=True) as auction,
    ):
        assert auction.stdout is not None
        try:
            page.goto(auction.stdout.readline().split()[-1])
            auction.stdout.readline()
            assert auction.stdout.readline().endswith("the page showed the result\n")
            page.wait_for_timeout(1000)  # a server that stops would be gone by now
            page.reload()
            expect(page.locator("#price")).to_contain_text("Sold to", timeout=60_000)
            os.killpg(auction.pid, signal.SIGINT)
            assert auction.communicate(timeout=60) == ("", "")
        finally:
            auction.kill()


def test_ctrl_c_ends_a_running_auction_quietly_and_its_page_says_so() -> None:
    from tests.integration.web.processes import browser_page

    command = [sys.executable, EXAMPLE, "--seconds", "200"]
    pipe = subprocess.PIPE
    with (
        browser_page() as page,
        subprocess.Popen(command, stdout=pipe, stderr=pipe, text=True, start_new_session=True) as auction,
    ):
        assert auction.stdout is not None
        try:
            page.goto(auction.stdout.readline().split()[-1])
            expect(page.locator("#price")).to_contain_text(re.compile("ann|bob|cy"), timeout=60_000)
            os.killpg(auction.pid, signal.SIGINT)
            assert auction.communicate(timeout=60) == ("", "")
            expect(page.locator("#price")).to_have_text("The auction's server is away.", timeout=60_000)
            expect(page.get_by_role("button")).to_be_disabled()
        finally:
            auction.kill()


async def test_the_page_bids_and_updates_itself_in_a_browser(tmp_path: Path) -> None:
    from examples.auction import Site
    from tests.integration.web.processes import browser_page

    def browse(port: int) -> None:
        with browser_page() as page:
            page.set_default_timeout(60_000)
            page.goto(f"http://127.0.0.1:{port}/")
            page.get_by_text("Highest bid: nobody, 0").wait_for()
            assert asyncio.run_coroutine_threadsafe(site.lot.bid("ann", 7), loop).result()
            page.get_by_text("Highest bid: ann, 7").wait_for()
            page.get_by_label("Your name").fill("<b>bob</b>")
            page.get_by_role("button").click()
            page.get_by_text("Your bid was accepted.").wait_for()
            page.reload()
            expect(page.get_by_label("Your name")).to_have_value("<b>bob</b>")
            page.get_by_role("button").dblclick(delay=100)
            page.get_by_text("Highest bid: <b>bob</b>, 107").wait_for()
            page.get_by_text("Your bid was accepted.").wait_for()
            assert asyncio.run_coroutine_threadsafe(site.lot.bid("ann", 110), loop).result()
            page.get_by_text("You were outbid.").wait_for()

            page.route("**/bids", lambda route: route.abort(), times=1)
            page.get_by_role("button").click()
            page.get_by_text("Your bid got no answer, and is not the highest.").wait_for()
            page.get_by_label("Your name").fill(" ")
            page.get_by_role("button").click()
            assert page.request.post(f"{page.url}bids", data={"bidder": " ", "price": 999}).status == 422
            page.get_by_label("Your name").fill("<b>bob</b>")
            page.route("**/bids", lambda route: (route.fetch(), route.abort()), times=1)  # only the reply is lost
            page.get_by_role("button").click()
            page.get_by_text("Your bid got no answer, and the highest has your name and price.").wait_for()

            held: list[Route] = []
            page.route("**/bids", lambda route: held.append(route), times=1)
            page.get_by_role("button").click()
            assert asyncio.run_coroutine_threadsafe(site.lot.bid("<b>bob</b>", 210), loop).result()  # a namesake
            page.get_by_text("Highest bid: <b>bob</b>, 210").wait_for()
            assert page.get_by_role("status").inner_text() == "Sending your bid…"
            held[0].continue_()
            page.get_by_text("Your bid was refused.").wait_for()
            assert [price for price, _ in site.accepted] == [57, 107, 160]
            asyncio.run_coroutine_threadsafe(site.lot.close(), loop).result()
            page.get_by_text("Sold to <b>bob</b>, 210").wait_for()
            assert page.get_by_role("button").is_disabled()

    loop, store = asyncio.get_running_loop(), f"sqlite:///{tmp_path}/auction.db"
    async with Node(cluster=new_cluster(), discovery=[], hosts=[Site.__module__], store=store) as node:
        site = Site(node, "desk")
        server = uvicorn.Server(uvicorn.Config(site.app, log_config=None, ws="none", timeout_graceful_shutdown=1))
        with socket.create_server(("127.0.0.1", 0)) as listener:
            serving = asyncio.create_task(server.serve([listener]))
            try:
                await asyncio.to_thread(browse, listener.getsockname()[1])
            finally:
                server.should_exit = True
                await serving
