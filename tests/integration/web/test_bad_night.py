"""An operator repairs an outage: 2,000 failed jobs on two node processes and PostgreSQL, with the page in Chromium."""

import asyncio
import json
import re
import shlex
from collections import Counter
from collections.abc import Sequence
from pathlib import Path
from typing import Any

import pytest
from playwright.sync_api import expect

from ringcast import Client, start
from tests.integration.web.bad_night import MARKUP, Cart, Mail, Order, has_bad_address, newsletter
from tests.integration.web.processes import Commands, browser_page
from tests.servers import postgresql_server
from tests.unit.runtime.cli.beside_nodes import invoke
from tests.unit.runtime.http.web_client import LIMIT, fetch

pytestmark = pytest.mark.slow

ALERTS = Path(__file__).parents[3] / "deploy/alerts.yaml"
QUEUES = ("shop.Mail.send", "shop.newsletter.run")
TIMEOUT = 400

FAILED = range(2000)
BACKLOG = [number for number in range(2000, 2125) if not has_bad_address(number)]
ORDERS = [3001, 3002]


def tenant_of(number: int) -> str:
    return ("acme", "globex", "initech")[number % 3]


async def enqueue(client: Client, numbers: Sequence[int]) -> None:
    """Enqueue the even numbers as workflows, and the odd ones as functions."""
    remaining = iter(numbers)

    async def work() -> None:
        for number in remaining:
            if number % 2:
                await client.enqueue(newsletter, tenant_of(number), number)
            else:
                await start(client.ref(Mail, number).send, tenant_of(number), number)

    await asyncio.gather(*(work() for _ in range(16)))


async def keep_shopping(client: Client, is_over: asyncio.Event) -> None:
    while not is_over.is_set():
        await asyncio.gather(*(client.ref(Cart, key).add() for key in range(4)))
        await asyncio.sleep(0.2)


class Operator:
    def __init__(self, node: dict[str, Any]) -> None:
        self._options = [f"--node={node['address']}", f"--cluster={node['cluster']}", "--timeout=30", "--json"]

    async def run(self, line: str) -> Any:
        result = await invoke(*shlex.split(line)[1:], *self._options)
        assert result.exit_code == 0, result
        return json.loads(result.stdout)

    async def wait_for(self, *, queued: int, failed: int) -> None:
        """Wait until no job runs, and the queues together have these counts."""
        async with asyncio.timeout(TIMEOUT):
            while True:
                queues = json.loads((await invoke("status", *self._options)).stdout or "{}").get("run_queues", ())
                if [sum(one[name] for one in queues) for name in ("running", "queued", "failed")] == [
                    0,
                    queued,
                    failed,
                ]:
                    return
                await asyncio.sleep(1)


def read_dashboard(address: str, screenshot: Path) -> list[str]:
    """Check the first screen, open an example, and return the commands for the two largest groups."""
    expect.set_options(timeout=LIMIT * 1000)
    with browser_page() as page:
        problems: list[object] = []
        page.on("pageerror", lambda error: problems.append(error))
        page.goto(f"http://{address}/")
        expect(page.locator("#failures td[data-label=runs]")).to_have_text(["960", "960", "40", "40", "2"])
        expect(page.locator("#run_queues td[data-label=failed]")).to_have_text(["1,000", "1,000"])
        expect(page.locator("#run_queues .pill")).to_have_text(["paused", "paused"])
        cause = page.locator("#failures tbody tr").first
        expect(cause).to_contain_text("ConnectionError: smtp.shop.test refuses connections")
        expect(cause).to_be_in_viewport(ratio=1)
        expect(page.locator("#failures")).to_contain_text(MARKUP)
        expect(page.locator("#undelivered")).to_be_hidden()
        page.screenshot(path=screenshot, full_page=True)
        commands = page.locator("#failures .command").all_inner_texts()
        cause.get_by_role("link", name="Example").click()
        expect(page.locator("#run")).to_contain_text("refuses connections")
        assert problems == []
        return commands[:2]


@pytest.mark.timeout(3 * TIMEOUT)
async def test_an_operator_repairs_a_bad_night(tmp_path: Path) -> None:
    def attempts() -> Counter[int]:
        return Counter(map(int, (tmp_path / "attempts").read_text().split()))

    with postgresql_server() as store, Commands(tmp_path, RINGCAST_STORE=store.address) as commands:
        up = ("up", "bad_night", "--http=127.0.0.1:0", "--config=job_workers=2")
        first = commands.start(*up, "--alone")
        second = commands.start(*up, f"--seed={first['address']}")
        operator = Operator(first)
        async with Client([first["address"], second["address"]], cluster=first["cluster"]) as client:
            for number in ORDERS:
                await start(client.ref(Order, number).place, number)
            await enqueue(client, FAILED)
            await operator.wait_for(queued=0, failed=len(FAILED))

            for queue in QUEUES:
                await operator.run(f"ringcast runs pause {queue}")
            await enqueue(client, BACKLOG)
            retries = await asyncio.to_thread(read_dashboard, first["http"], tmp_path / "dashboard.png")
            metrics = "".join(fetch(node["http"], "/metrics").text for node in (first, second))
            for name in re.findall(r"ringcast_run_queue_\w+", ALERTS.read_text()):
                assert f"\n{name}{{" in metrics

            kept = [number for number in BACKLOG if tenant_of(number) != "globex"]
            retried = [number for number in FAILED if not has_bad_address(number)]
            still_failed = len(FAILED) - len(retried)
            is_over = asyncio.Event()
            async with asyncio.TaskGroup() as live_calls:
                live_calls.create_task(keep_shopping(client, is_over))
                cancelled = await operator.run("ringcast runs cancel --group globex --yes")
                assert cancelled["changed"] == len(BACKLOG) - len(kept)
                for retry in retries:
                    assert (await operator.run(f"{retry} --yes"))["changed"] == len(retried) // 2
                await operator.wait_for(queued=len(kept) + len(retried), failed=still_failed)
                assert attempts() == Counter([*ORDERS, *FAILED]), "a paused queue has started a job"

                (tmp_path / "provider-is-up").touch()
                for queue in QUEUES:
                    await operator.run(f"ringcast runs resume {queue}")
                await operator.wait_for(queued=0, failed=still_failed)
                is_over.set()

        assert attempts() == Counter([*ORDERS, *FAILED, *retried, *kept])
        left = (await operator.run("ringcast runs list --status failed --status cancelled --limit 1000"))["runs"]
        expected = {"failed": still_failed + len(ORDERS), "cancelled": cancelled["changed"]}
        assert Counter(run["status"] for run in left) == expected
