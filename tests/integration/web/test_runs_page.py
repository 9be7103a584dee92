"""The dashboard's list of runs and its timeline, in a browser."""

from __future__ import annotations

import asyncio

import pytest

from ringcast import DurableActor, Node, NodeConfig, handler, job, start, using
from tests.integration.web.processes import browser_page
from tests.servers import free_port
from tests.unit.runtime.places import new_cluster

pytestmark = pytest.mark.slow

MARKUP = "<img src=x onerror=alert(1)>"


def refuse() -> None:
    raise OSError(MARKUP)


class Import(DurableActor[int], name="page.Import"):
    @handler(resumable=True)
    async def load(self, pages: int, fails: bool) -> None:
        for page in range(pages):
            await self.context.step(f"page {page}", int)
        await (self.context.step(MARKUP, refuse, tries=2) if fails else self.context.sleep(3600, name="rest"))

    @handler(resumable=True)
    async def confirm(self) -> None:
        await self.context.approval(MARKUP, {"note": MARKUP, "rows": "1234567890" * 300}, timeout=3600)


@pytest.mark.smoke
async def test_runs_are_listed_by_status_and_shown_as_text() -> None:
    address, config = f"127.0.0.1:{free_port()}", NodeConfig(task_slots=0, drain_timeout=0.5)

    def look() -> None:
        with browser_page() as page:
            page.goto(f"http://{address}/")
            page.wait_for_selector("#runs tbody tr:nth-child(20)")
            page.click("#runs button:has-text('Older')")
            page.wait_for_selector("#runs .pill:has-text('failed')")
            page.click("#statuses button:has-text('failed')")
            page.wait_for_selector("#runs button", state="detached")
            assert page.locator("#runs tbody tr").count() == 1
            page.click("#runs td a")
            page.click("#run button:has-text('Show 61 more steps')")
            page.wait_for_selector("#run li:nth-child(102)")
            last = page.locator("#run li").last
            assert (last.inner_text().count(MARKUP), last.locator("rect").count()) == (2, 3)
            assert (page.locator("#run strong").inner_text(), page.locator("img").count()) == (MARKUP, 0)

    async with Node(cluster=new_cluster(), discovery=[], store="memory:", http=address, config=config) as node:
        failed = await start(using(node.ref(Import, MARKUP), idempotency_key=MARKUP).load, 100, True)
        with pytest.raises(OSError, match="img"):
            await failed.result()
        for key in range(20):
            await start(node.ref(Import, key).load, 1, False)
        await asyncio.to_thread(look)


async def test_an_approval_is_shown_as_text_and_fits_the_page() -> None:
    address = f"127.0.0.1:{free_port()}"

    def look() -> None:
        with browser_page() as page:
            page.goto(f"http://{address}/")
            page.click("#runs td a")
            line = page.wait_for_selector("#run p:has-text('The approval')")
            assert line is not None
            assert (line.inner_text().count(MARKUP), page.locator("img").count()) == (2, 0)
            assert page.evaluate("document.documentElement.scrollWidth <= window.innerWidth")

    config = NodeConfig(task_slots=0, drain_timeout=0.5, dashboard_values=True)
    async with Node(cluster=new_cluster(), discovery=[], store="memory:", http=address, config=config) as node:
        run = await start(node.ref(Import, "a").confirm)
        while not await run.approvals():  # noqa: ASYNC110
            await asyncio.sleep(0.05)
        await asyncio.to_thread(look)


@job(name="tasks.page", keep=600)
async def task_queue(*call: object) -> None: ...


task_queue._is_task_queue = True


async def test_a_task_is_named_as_text_in_the_list_and_on_its_page() -> None:
    address = f"127.0.0.1:{free_port()}"

    def look() -> None:
        with browser_page() as page:
            page.goto(f"http://{address}/")
            page.click("#runs td a")
            for part in ("#runs", "#run"):
                page.locator(part).get_by_text(MARKUP, exact=True).wait_for()
            assert page.locator("img").count() == 0

    async with Node(cluster=new_cluster(), discovery=[], store="memory:", http=address) as node:
        await (await node.enqueue(task_queue, MARKUP, (), None, 0, 0, None)).result()
        await asyncio.to_thread(look)
