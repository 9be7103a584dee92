"""The dashboard follows a repair, keeps the reader's filters, and shows names and commands whole. In Chromium."""

import asyncio
import contextlib
import shlex
import time
from collections.abc import AsyncIterator, Callable
from pathlib import Path
from typing import Any

import pytest
from playwright.sync_api import Page, expect

from ringcast import Actor, Backoff, Concurrency, DurableActor, Node, NodeConfig, StoreError, handler, job, start, tell
from ringcast.errors import NOT_SENT
from ringcast.runtime.durable.workflows.handles import listing
from ringcast.stores import MemoryStore
from tests.integration.web.processes import Commands, browser_page
from tests.unit.runtime.cli.beside_nodes import invoke
from tests.unit.runtime.http.web_client import LIMIT
from tests.unit.runtime.places import new_cluster

pytestmark = pytest.mark.slow

provider = {"is_up": False}


@job(name="page.mail", tries=1, keep=600, concurrency=Concurrency(5, group_by="tenant"))
async def mail(tenant: str) -> None:
    if not provider["is_up"]:
        raise ConnectionError("The Provider is down")


class Desk(Actor, name="page.Desk"):
    async def work(self) -> None:
        await asyncio.sleep(600)


def charge() -> None:
    raise OSError("The Card is declined")


class Trial(DurableActor[int], name="page.Trial"):
    @handler(resumable=True)
    async def expire(self) -> None:
        await self.context.sleep(36_000, name="free period")

    @handler(resumable=True)
    async def renew(self) -> None:
        await self.context.step("charge", charge, tries=5, backoff=Backoff(first=3600, limit=3600))


@pytest.fixture
async def node() -> AsyncIterator[Node]:
    provider["is_up"] = False
    config = NodeConfig(task_slots=0, drain_timeout=0.5)
    async with Node(cluster=new_cluster(), discovery=[], store="memory:", http="127.0.0.1:0", config=config) as node:
        yield node


async def browse(node: Node, look: Callable[[Page], None]) -> None:
    def in_browser() -> None:
        expect.set_options(timeout=LIMIT * 1000)
        with browser_page() as page:
            problems: list[object] = []
            page.on("pageerror", lambda error: problems.append(error))
            page.goto(f"http://{node.http_address}/")
            look(page)
            assert problems == []

    await asyncio.to_thread(in_browser)


async def fail_three_jobs(node: Node) -> None:
    """A caller receives the error of the first."""
    heard, *_ = [await node.enqueue(mail, tenant) for tenant in ("acme", "acme", "globex")]
    with contextlib.suppress(ConnectionError):
        await heard.result()


@pytest.mark.thorough
async def test_the_list_of_failed_jobs_agrees_with_their_count_and_follows_their_repair(node: Node) -> None:
    loop = asyncio.get_running_loop()

    def run(command: str) -> None:
        words = [*shlex.split(command)[1:], "--yes"]
        assert asyncio.run_coroutine_threadsafe(invoke(*words), loop).result().exit_code == 0

    def look(page: Page) -> None:
        statuses = page.locator("#runs .pill")
        expect(page.locator("#failures td[data-label=runs]")).to_have_text("2")
        expect(
            page.locator("#classes tr", has_text="page.mail").locator("[data-label='failures so far']")
        ).to_have_text("3")
        page.locator("#failures").get_by_role("link", name="List").click()
        expect(statuses).to_have_text(["failed"] * 2)
        provider["is_up"] = True
        run(page.inner_text("#failures .command"))
        expect(statuses).to_have_count(0)

        page.get_by_role("button", name="only dead-lettered").click()
        expect(page.locator("#runs tbody tr")).to_contain_text(["Its caller has received the error"])
        page.click("#runs td a")
        run(page.inner_text("#run .command:has-text('retry')"))
        expect(page.locator("#run .title .pill")).to_have_text("done")
        expect(page.locator("#workflows")).not_to_contain_text("is down")

    await fail_three_jobs(node)
    await browse(node, look)


async def test_filters_combine_and_survive_a_reload(node: Node) -> None:
    def look(page: Page) -> None:
        rows = page.locator("#runs tbody tr")
        page.click("#statuses button:has-text('failed')")
        page.select_option("#run-class", "page.mail")
        page.reload()
        expect(rows).to_have_count(3)
        page.fill("#run-error", "provider")
        page.fill("#run-group", "acme")
        page.keyboard.press("Enter")
        expect(rows).to_have_count(2)
        id = rows.first.locator("a").first.inner_text()
        rows.first.get_by_role("link", name="page.mail").click()
        rows.first.locator("a").first.click()
        page.reload()
        expect(rows).to_have_count(2)
        expect(page.locator("#run strong")).to_have_text(id)
        expect(page.locator("#statuses [aria-pressed=true]")).to_have_text("failed")
        expect(page.locator("#run-class")).to_have_value("page.mail")
        page.fill("#run-id", id)
        page.fill("#run-group", "globex")
        page.keyboard.press("Enter")
        expect(page.locator("#runs")).to_contain_text("No such run")
        page.go_back()
        expect(rows).to_have_count(2)

    await fail_three_jobs(node)
    await start(node.ref(Trial, "ann").expire)
    await browse(node, look)


async def test_a_search_may_take_longer_than_a_request(node: Node, monkeypatch: pytest.MonkeyPatch) -> None:
    read_history = listing.live_runs

    async def read_slowly(*arguments: Any) -> Any:
        await asyncio.sleep(0.6)
        return await read_history(*arguments)

    def look(page: Page) -> None:
        page.fill("#run-error", "card")
        page.keyboard.press("Enter")
        expect(page.locator("#runs")).to_contain_text("Searching…")
        expect(page.locator("#runs")).to_contain_text("Searched at")
        expect(page.locator("#runs tbody tr")).to_contain_text(["'last'", "'first'"])

    await start(node.ref(Trial, "first").renew)
    for key in range(10 * listing.CALLS_AT_ONCE):
        await start(node.ref(Trial, key).expire)
    await start(node.ref(Trial, "last").renew)
    monkeypatch.setattr(listing, "live_runs", read_slowly)
    await browse(node, look)


async def test_all_findings_can_be_read_and_their_links_work(node: Node) -> None:
    keys = ["k" * 300, "two  spaces", *"abcde"]

    def look(page: Page) -> None:
        page.get_by_role("button", name="Show 2 more").click()
        expect(page.locator("#todo strong")).to_have_count(len(keys))
        for key in keys[:2]:
            page.locator("#todo li", has_text=key[:20]).get_by_role("link").click()
            expect(page.locator("#found")).to_contain_text(f"page.Desk['{key}'] is active")
            assert key in page.inner_text("#found strong")
            assert key in page.inner_text("#queues")

    for key in keys * 3:
        await tell(node.ref(Desk, key).work)
    await asyncio.sleep(1.1)
    await browse(node, look)


async def test_an_actor_links_to_its_waiting_run_and_options_stay_whole_on_a_phone(node: Node) -> None:
    def look(page: Page) -> None:
        page.fill("#search", "Trial ann")
        page.locator("#found dd a").click()
        expect(page.locator("#run")).to_contain_text("free period")
        for width in range(320, 420, 7):
            page.set_viewport_size({"width": width, "height": 800})
            heights = page.locator("#failures .command span").evaluate_all("all => all.map(one => one.offsetHeight)")
            assert (len(heights), max(heights) < 25) == (6, True)
        page.click("#failures .command")
        assert page.evaluate("String(getSelection())") == page.text_content("#failures .command")

    await fail_three_jobs(node)
    await start(node.ref(Trial, "ann").expire)
    await browse(node, look)


async def test_a_failing_store_is_named_in_the_place_of_the_runs(node: Node, monkeypatch: pytest.MonkeyPatch) -> None:
    async def refuse(*_: object) -> None:
        raise StoreError("the disk is full", certainty=NOT_SENT)

    def look(page: Page) -> None:
        expect(page.locator("#runs").get_by_text("the disk is full")).to_be_visible()

    monkeypatch.setattr(MemoryStore, "items", refuse)
    await browse(node, look)


def test_a_page_that_opens_after_a_loss_names_the_node(tmp_path: Path) -> None:
    expect.set_options(timeout=LIMIT * 1000)
    with browser_page() as page, Commands(tmp_path) as commands:
        first = commands.start("up", "outage", "--alone")
        _, lost = (commands.start("up", "outage", f"--seed={first['address']}") for _ in range(2))
        lost["process"].kill()
        time.sleep(2)
        # One that had started earlier would have seen the node itself, and remember it for a minute.
        dashboard = commands.start("dashboard", "--node", first["address"])
        page.goto(dashboard["url"])
        expect(page.locator("#todo li", has_text="is gone")).to_contain_text(lost["node"])
