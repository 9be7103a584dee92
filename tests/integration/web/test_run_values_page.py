"""The page of a failed, a blocked and a denied run, in a browser."""

from __future__ import annotations

import asyncio

import pytest

from tests.integration.web.processes import browser_page
from tests.unit.runtime.cli.run_stories import CARD, node_with_stories

pytestmark = pytest.mark.slow


async def test_an_operator_finds_a_run_and_sees_why_it_has_stopped() -> None:
    def look(address: object) -> None:
        with browser_page() as page:

            def search(id: str) -> str:
                page.fill("#run-id", id)
                page.press("#run-id", "Enter")
                page.wait_for_selector(f"#run strong:has-text('{id}')")
                text = str(page.inner_text("#run"))
                assert (CARD in text, "\u202e" in text, page.locator("img").count()) == (False, False, 0)
                assert page.evaluate("document.documentElement.scrollWidth <= window.innerWidth")
                return text

            page.goto(f"http://{address}/")
            assert "came to the step 'estimate'" in search("blocked")
            page.wait_for_selector("#runs tr:has-text('came to the step')")
            page.wait_for_selector("#undelivered tr:has-text('blocked run')")
            page.fill("#search", "Sale blocked")
            page.wait_for_selector("#found dd:has-text('blocked: it has strict=True')")
            assert "Denied by ann" in search("denied")
            assert page.inner_text("#run li .pill.bad") == "denied"
            failed = search("failed")
            assert all(text in failed for text in ("**** 1111", '"cents":950', 'return address["zip"]'))

            page.click("#run li a")
            page.wait_for_selector("#run .title:has-text('Warehouse')")
            page.go_back()
            page.wait_for_selector("#run strong:has-text('failed')")
            page.click("#run a:has-text('Close')")
            page.wait_for_selector("#runs tbody tr:nth-child(4)")
            page.select_option("#run-class", "stories.Warehouse")
            page.wait_for_selector("#runs tbody tr:nth-child(2)", state="detached")
            assert "Warehouse['north']" in page.inner_text("#runs")

    async with node_with_stories(shows_values=True) as node:
        await asyncio.to_thread(look, node.http_address)
