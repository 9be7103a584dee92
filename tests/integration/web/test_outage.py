"""A provider is down, and no job has used its last attempt yet. Two node processes, with the page in Chromium."""

import asyncio
import json
import re
import shlex
from pathlib import Path

import pytest
from playwright.sync_api import Page, expect

from ringcast import Client
from tests.integration.web.outage import ERROR, mail, thumbnail
from tests.integration.web.processes import Commands, browser_page
from tests.unit.runtime.cli.beside_nodes import invoke
from tests.unit.runtime.http.web_client import LIMIT, scrape

pytestmark = pytest.mark.slow

MAILS = 12
THUMBNAILS = 7


def read_dashboard(address: str, folder: Path) -> str:
    """Check the page, and return the command that its finding advises."""
    expect.set_options(timeout=LIMIT * 1000)
    with browser_page() as page:
        problems: list[object] = []
        page.on("pageerror", lambda error: problems.append(error))
        page.goto(f"http://{address}/")
        check_first_screen(page)
        check_list(page)
        for width in (400, 1024, 1240):
            page.set_viewport_size({"width": width, "height": 900})
            assert page.evaluate(Path(__file__).with_name("flaws.js").read_text()) == [], width
        page.screenshot(path=folder / "outage.png", full_page=True)
        check_many_queues(page)
        # A backtick in somebody's text must stay in the command, or the quotes around it would come apart.
        odd = page.evaluate("""withCommands("Run `ringcast x '`a`' b`.").map(part => part.textContent ?? part)""")
        assert odd == ["Run ", f"ringcast x {page.evaluate('overview.command_options')} '`a`' b", "."]
        command = page.locator("#todo li", has_text="retrying").locator("code").inner_text()
        check_error_with_a_command(page)
        assert problems == []
        return command


def check_first_screen(page: Page) -> None:
    finding = page.locator("#todo li", has_text="retrying")
    expect(finding).to_contain_text(f"{MAILS} jobs of shop.mail are retrying after builtins:ConnectionError: {ERROR}")
    expect(finding).to_be_in_viewport(ratio=1)
    expect(page.locator("#failures")).to_be_hidden()
    expect(page.locator("#retrying td[data-label=jobs]")).to_have_text([str(MAILS)])
    expect(page.locator("#run_queues td[data-label=retrying]")).to_have_text([str(MAILS), "0"])
    expect(page.locator("#run_queues .ended")).to_have_text([re.compile("^0"), re.compile(f"^{THUMBNAILS}")])
    expect(page.locator("#run_queues td[data-label=median]")).to_have_text(["\N{EN DASH}", re.compile(r"\d m?s")])
    expect(page.locator("#schedules")).to_contain_text("30 3 * * * (Europe/Berlin)")
    expect(page.locator("#warnings tr", has_text="is tried again")).to_have_count(1)
    assert "`" not in page.inner_text("#todo")


def check_list(page: Page) -> None:
    page.locator("#retrying").get_by_role("link", name="List").click()
    expect(page.locator("#run-error")).to_have_value("^builtins:ConnectionError:")
    expect(page.locator("#runs tbody tr")).to_have_count(MAILS)
    page.fill("#run-group", "globex")
    page.keyboard.press("Enter")
    expect(page.locator("#runs tbody tr")).to_have_count(MAILS // 2)
    row = page.locator("#runs tbody tr").first
    for text in (ERROR, "Attempt 1 failed", "globex"):
        expect(row).to_contain_text(text)
    assert row.inner_text().count(row.locator("a").first.inner_text()) == 1, "the id is shown twice"
    row.locator("a").first.click()
    page.locator("#run").get_by_role("link", name="Close").click()
    expect(page.locator("#run")).to_be_empty()
    expect(page.locator("#run-group")).to_have_value("globex")


def check_many_queues(page: Page) -> None:
    """Give the page the overview of a large application."""
    page.click("#pause")
    page.evaluate("""() => {
        const conditions = [...Array(25).fill("working"), ...Array(175).fill("idle")];
        const [inTrouble, working] = overview.run_queues;
        const others = conditions.map((condition, number) => ({ ...working, name: `job${number}.run`, condition }));
        show({ ...overview, run_queues: [inTrouble, ...others] });
    }""")
    expect(page.locator("#run_queues tbody tr")).to_have_count(20)
    expect(page.locator("#run_queues")).to_contain_text("Not shown: 6 working, 175 idle.")
    page.get_by_role("button", name="Show all 201").click()
    expect(page.locator("#run_queues tbody tr")).to_have_count(201)


def check_error_with_a_command(page: Page) -> None:
    """An application's error stays as it is, even if it reads like advice."""
    error = "no user `ringcast runs drop --yes`"
    findings = [{"rule": "retrying", "what": error, "detail": ""}]
    page.evaluate("attention => show({ ...overview, causes: { ...overview.causes, attention } })", findings)
    expect(page.locator("#todo strong")).to_have_text(error)
    assert page.evaluate("error => runNotes({ error })[0].textContent", error) == error


@pytest.mark.thorough
async def test_the_first_screen_names_the_error_before_any_job_has_failed(tmp_path: Path) -> None:
    with Commands(tmp_path) as commands:
        up = ("up", "outage", "--http=127.0.0.1:0", "--config=dashboard_values=true")
        first = commands.start(*up, "--alone")
        second = commands.start(*up, f"--seed={first['address']}")
        options = (f"--node={first['address']}", f"--cluster={first['cluster']}", "--timeout=30")

        async def metric(name: str, **labels: str) -> float:
            scrapes = [await scrape(node["http"]) for node in (first, second)]
            return sum(sum(one.by_node(name, **labels).values()) for one in scrapes)

        async with Client([first["address"], second["address"]], cluster=first["cluster"]) as client:
            mails = [await client.enqueue(mail, ("acme", "globex")[number % 2], number) for number in range(MAILS)]
            for _ in range(THUMBNAILS):
                await (await client.enqueue(thumbnail)).result()
            command = await asyncio.to_thread(read_dashboard, first["http"], tmp_path)

            status = await invoke("status", *options)
            assert status.exit_code == 0
            assert f"shop.mail.run {MAILS} builtins:ConnectionError: {ERROR}" in " ".join(status.stdout.split())
            assert "every 15 min" in status.stdout
            [group] = json.loads((await invoke("status", "--json", *options)).stdout)["retrying"]
            assert group["command"] == command.replace(f" --cluster {first['cluster']} --node {first['address']}", "")
            assert f"{MAILS} retrying jobs" in (await invoke("top", *options)).stdout
            assert await metric("run_queue_retrying", queue="shop.mail.run") == MAILS
            assert await metric("run_queue_ended_total", queue="shop.thumbnail.run", status="done") == THUMBNAILS
            assert await metric("run_queue_duration_seconds_count", queue="shop.thumbnail.run") == THUMBNAILS

            (tmp_path / "provider-is-up").touch()
            assert (await invoke(*shlex.split(command)[1:], "--yes", *options)).exit_code == 0
            async with asyncio.timeout(LIMIT):
                for handle in mails:
                    await handle.result()
