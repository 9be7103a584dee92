"""An operator finishes a job with the dashboard alone: it tells the truth, and its commands run as pasted."""

import asyncio
import os
import re
import subprocess
import sys
import time
from collections.abc import AsyncIterator, Callable, Coroutine
from pathlib import Path
from typing import Any

import pytest
from playwright.sync_api import Locator, Page, expect

from ringcast import Node, NodeConfig, Unreachable, start, tell, using
from ringcast.runtime.reports import device_attention, device_report
from tests.integration.web import night_shift
from tests.integration.web.night_shift import Booking, Counter, render, report
from tests.integration.web.processes import Commands, browser_page
from tests.unit.runtime.places import new_cluster

pytestmark = pytest.mark.slow

LIMIT = 60
HOSTILE = "`ringcast state drop --all`"

Await = Callable[[Coroutine[Any, Any, Any]], Any]


@pytest.fixture
async def node(tmp_path: Path) -> AsyncIterator[Node]:
    night_shift.broken.add("export")
    async with Node(
        cluster=new_cluster(),
        discovery=[],
        hosts=[night_shift.__name__],
        store=f"sqlite:///{tmp_path}/shop.db",
        http="127.0.0.1:0",
        config=NodeConfig(task_slots=0, job_workers=1, drain_timeout=0.5),
    ) as node:
        yield node


async def browse(url: str, look: Callable[[Page, Await], None]) -> None:
    """Open the page in Tokyo. `look` also gets a function that awaits something on the nodes' loop."""
    loop = asyncio.get_running_loop()

    def in_browser() -> None:
        expect.set_options(timeout=LIMIT * 1000)
        problems: list[object] = []
        with browser_page() as page:
            page.context.new_cdp_session(page).send("Emulation.setTimezoneOverride", {"timezoneId": "Asia/Tokyo"})
            page.on("pageerror", lambda error: problems.append(error))
            page.goto(url)
            look(page, lambda work: asyncio.run_coroutine_threadsafe(work, loop).result(LIMIT))
        assert problems == []

    await asyncio.to_thread(in_browser)


def run_in_shell(line: str) -> str:
    environment = {name: value for name, value in os.environ.items() if name != "RINGCAST_CLUSTER"}
    environment["PATH"] = os.path.dirname(sys.executable)
    done = subprocess.run(["/bin/sh", "-c", line], capture_output=True, text=True, env=environment, timeout=LIMIT)
    assert done.returncode == 0, (line, done.stderr)
    return done.stdout


def paste(place: Locator, words: str) -> str:
    """Run the command that has some words, and return its output."""
    return run_in_shell(str(place.locator(".command", has_text=words).text_content()))


def open_card(page: Page, id: str, typed: str | None = None) -> Locator:
    page.fill("#run-id", typed or id)
    page.press("#run-id", "Enter")
    expect(page.locator("#run strong")).to_have_text(id)
    return page.locator("#run")


async def test_each_card_gives_the_commands_that_its_run_needs(node: Node, tmp_path: Path) -> None:
    def look(page: Page, wait: Await) -> None:
        card = open_card(page, printed.id, typed=printed.id[:8])
        assert "row 17 is odd" in paste(card, "logs")
        [line] = re.findall("To read its output: (.*)", paste(card, "runs show"))
        assert "row 17 is odd" in run_in_shell(line)

        for answer, run in refunds.items():
            card = open_card(page, run.id, typed=run.id[:8])
            expect(card).to_contain_text("The approval")
            assert "DE0212" not in card.inner_text()
            paste(card, f"runs {answer}")
            assert wait(run.result()) is (answer == "approve")

        night_shift.broken.clear()
        paste(open_card(page, closing.id), "runs retry")
        wait(closing.result())
        page.goto(f"{page.url.partition('#')[0]}#class=night.export&status=failed")
        page.locator("#runs tr", has_text="night.export").locator("a").first.click()
        expect(card).to_contain_text("the disk is full")
        expect(card.locator(".title")).to_contain_text("night.export")
        assert "runs retry" not in card.inner_text()
        card.get_by_role("link", name="its parent").click()
        expect(card.locator("strong")).to_have_text(closing.id)

    printed = await node.enqueue(report)
    closing = await start(node.ref(Booking, "a").close)
    for failing in (printed, closing):
        with pytest.raises((ValueError, OSError)):
            await failing.result()
    refunds = {
        answer: await start(using(node.ref(Booking, answer), idempotency_key=f"{answer}-refund-1").refund, name)
        for answer, name in (("approve", "ann's refund"), ("deny", "--$HOME"))
    }
    with Commands(tmp_path) as commands:
        options = (f"--cluster={node.cluster}", f"--node={node.address}")
        dashboard = await asyncio.to_thread(commands.start, "dashboard", *options)
        await browse(dashboard["url"], look)


async def test_findings_counts_and_times_say_what_they_mean(node: Node) -> None:
    def look(page: Page, wait: Await) -> None:
        retrying = page.locator("#todo li", has_text="retrying a step")
        expect(retrying).to_contain_text("13 runs of night.Booking.renew are retrying a step after")
        expect(retrying).to_contain_text("the bank is closed")
        expect(page.locator("#runs tr", has_text="the bank is closed")).to_have_count(13)
        assert "waits for the next" in paste(retrying, "runs show")
        warning = page.locator("#warnings tr", has_text="a step has failed")
        expect(warning.locator("[data-label=times]")).to_have_text("13")
        expect(warning.get_by_role("link")).to_have_count(0)
        expect(page.locator("#classes th").last).to_have_text("failures so far")

        queue = page.locator("#todo li", has_text="messages wait for")
        expect(queue.locator("strong")).to_contain_text(HOSTILE)
        expect(queue.locator("code")).to_have_text([re.compile("^ringcast why ")])
        assert HOSTILE in paste(queue, "why")

        queue.get_by_role("link").click()
        expect(page.locator("#found")).to_contain_text("since")
        times = re.findall(r"(\d\d):\d\d:\d\d( UTC)?", page.inner_text("body"))
        hours = {time.strftime("%H", time.gmtime(at)) for at in (began, time.time())}
        assert len(times) > 15
        assert set(times) <= {(hour, " UTC") for hour in hours}

        for run in runs:
            wait(run.cancel())
        expect(retrying).to_have_count(0)

    began = time.time()
    runs = [await start(node.ref(Booking, key).renew) for key in range(13)]
    for _ in range(4):
        await tell(node.ref(Counter, HOSTILE).serve)
    await browse(f"http://{node.http_address}/", look)


async def test_the_page_follows_the_only_node_with_a_device(
    node: Node, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    def look(page: Page, wait: Await) -> None:
        finding = page.locator("#todo li", has_text='no member has Device("gpu")')
        expect(finding).to_have_count(1)
        for module in (device_attention, device_report):
            monkeypatch.setattr(module, "REFUSAL_SHOWN", 0.1)
        expect(finding).to_have_count(0)

        joining = (f"--cluster={node.cluster}", f"--seed={node.address}")
        with_device = commands.start("up", "night_shift", *joining, "--device=gpu:0", "--config=job_workers=1")
        wait(node.wait_for_members(2))
        jobs = [wait(node.enqueue(render)) for _ in range(3)]
        queue = page.locator("#run_queues tr", has_text="night.render")
        expect(queue.locator("[data-label=running]")).to_have_text("1")
        shares = page.locator("#nodes [data-label='share of keys']").all_inner_texts()
        assert len(shares) == 2
        assert sum(int(share.removesuffix("%")) for share in shares) in (100, 101)

        with_device["process"].kill()
        expect(queue.locator("[data-label=running]")).to_have_text("0")
        expect(queue.locator("[data-label=queued]")).to_have_text("3 for a device")
        expect(finding).to_have_count(1)
        expect(open_card(page, jobs[0].id)).to_contain_text('It waits for Device("gpu")')

    with pytest.raises(Unreachable):
        await node.enqueue(render)
    with Commands(tmp_path) as commands:
        await browse(f"http://{node.http_address}/", look)
