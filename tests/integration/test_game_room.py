"""The room in examples/game_room ticks on through a rolling restart of uvicorn's workers, as a browser sees it."""

from __future__ import annotations

import contextlib
import signal
import time
from collections.abc import Set

import httpx
import pytest
from playwright.sync_api import Page, expect

from tests.integration.test_assistant import LIMIT, processes
from tests.integration.web.processes import browser_page
from tests.servers import free_port

pytestmark = pytest.mark.slow

NOTE_CHANGES = """() => {
  for (const [name, selector] of [["ticks", "#tick"], ["states", "[role=status]"]]) {
    const element = document.querySelector(selector), seen = window[name] = [];
    new MutationObserver(() => seen.push(element.textContent)).observe(element, { childList: true });
  }
}"""


def two_nodes(url: str, besides: Set[str] = frozenset()) -> set[str]:
    end = time.monotonic() + LIMIT
    while time.monotonic() < end:
        with contextlib.suppress(httpx.TransportError):
            members = set(httpx.get(f"{url}/status", trust_env=False, timeout=LIMIT).json())
            if len(members) == 2 and not members & besides:
                return members
        time.sleep(0.1)
    raise AssertionError("the cluster has not reached two new nodes")


def wait_for_ticks(page: Page, count: int) -> None:
    last = int(page.locator("#tick").inner_text()) + count
    page.wait_for_function(
        "last => +document.querySelector('#tick').textContent >= last", arg=last, timeout=LIMIT * 1000
    )


def test_the_room_ticks_through_a_rolling_restart_and_the_page_reconnects() -> None:
    port, name, text = free_port(), "<i>ann</i>", "<b>hi</b> & \\n"
    url = f"http://127.0.0.1:{port}"
    options = "--workers", "2", "--timeout-graceful-shutdown", "1", "--port", str(port), "--log-level", "error"
    expect.set_options(timeout=LIMIT * 1000)
    with processes() as start, browser_page() as page:
        server = start("uvicorn", "game_room.web:app", "--timeout-worker-healthcheck", "90", *options)
        first = two_nodes(url)
        problems: list[object] = []
        page.on("pageerror", lambda error: problems.append(error))
        page.goto(url)
        page.get_by_label("Name").fill(name)
        page.get_by_label("Message").fill(text)
        page.get_by_label("Field").click(position={"x": 0, "y": 100})
        expect(page.locator("li")).to_have_css("left", "0px")
        page.evaluate(NOTE_CHANGES)

        server.send_signal(signal.SIGHUP)  # nobody calls the room from here on
        two_nodes(url, besides=first)
        wait_for_ticks(page, 40)

        ticks = [int(tick) for tick in page.evaluate("ticks")]
        assert ticks == sorted(set(ticks))
        assert "connecting" in page.evaluate("states")
        expect(page.get_by_role("status")).to_have_text("connected")
        expect(page.locator("li")).to_have_text([f"{name}: {text}"])
        assert (page.locator("li *").count(), problems) == (0, [])
        too_far = {"name": "bob", "text": "", "x": 2, "y": 0}
        assert httpx.post(f"{url}/rooms/first", json=too_far, trust_env=False).status_code == 422
