"""Checks the search and the code blocks of a built site: ``python -m tests.project.site_search build/site``.

The stage `docs` of .ci/full runs it, because building the site takes too long for a test.
"""

import sys
from pathlib import Path
from urllib.parse import urlencode

from playwright.sync_api import expect

from tests.integration.web.processes import browser_page

EVENTS_BY_LINE = {
    '{"node": "37d4f5bee6e7", "event": "a run is put aside", "level": "error"}': "a run is put aside",
    "12:00:01 [error] a checkpoint's file is damaged file=/data/7f": "file is damaged",
    "the store has lost saves, so this node is not ready, and stops in 30 s": "the store has lost saves",
}
"""A line of JSON, one with an apostrophe and one with a value, each with a part of its event's heading."""


def check_search(site: Path) -> None:
    search = (site / "search.html").resolve().as_uri()
    with browser_page() as page:
        page.set_default_timeout(120_000)
        links = page.locator(".log-event a")
        for line, heading in EVENTS_BY_LINE.items():
            page.goto(f"{search}?{urlencode({'q': line})}")
            links.first.click()
            page.wait_for_url("**/log-events.html#*")
            expect(page.locator(":target > h3")).to_contain_text(heading)
            expect(page.locator(":target")).to_contain_text("Action:")

        page.goto(f"{search}?q=sql+view")  # "view" is an event too
        expect(links).to_have_count(0)

    index = (site / "searchindex.js").read_text("utf-8")
    assert '"Upgrade steps"' in index


def check_code_blocks(site: Path) -> None:
    """Check that no line of a guide's Python programs is wrapped or cut off in a laptop's window."""
    count_misfits = """blocks => blocks.filter(block => {
        const height = block.offsetHeight;
        block.style.whiteSpace = "pre";
        return block.scrollWidth > block.clientWidth || block.offsetHeight !== height;
    }).length"""
    with browser_page() as page:
        for guide in ("jobs", "lan", "agents"):
            page.goto((site / f"docs/guides/{guide}.html").resolve().as_uri())
            blocks = page.locator(".highlight-python pre")
            assert blocks.count() > 0
            assert blocks.evaluate_all(count_misfits) == 0, guide


if __name__ == "__main__":
    check_search(Path(sys.argv[1]))
    check_code_blocks(Path(sys.argv[1]))
