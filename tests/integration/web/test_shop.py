"""Three node processes, watched by a real Prometheus and a real Chromium."""

import json
import re
import socket
import subprocess
import time
from collections.abc import Iterator
from pathlib import Path
from typing import Any
from urllib.parse import urlencode

import pytest
from playwright.sync_api import Page, expect

from tests.integration.web.processes import Commands, browser_page
from tests.servers import Server, free_port, program
from tests.unit.runtime.http.web_client import LIMIT, fetch

pytestmark = pytest.mark.slow

HERE = Path(__file__).parent
DEPLOY = HERE.parents[2] / "deploy"
MARKUP = "<img src=x onerror=alert(1)>"

Started = dict[str, Any]


def promtool(*words: str | Path, text: str = "") -> None:
    done = subprocess.run([program("promtool", "prometheus"), *words], input=text, text=True, capture_output=True)
    assert done.returncode == 0, done.stdout + done.stderr


def test_each_alert_fires_and_stops() -> None:
    rules, cases = DEPLOY / "alerts.yaml", HERE / "alert_cases.yaml"
    promtool("check", "rules", rules)
    promtool("test", "rules", cases)
    assert set(re.findall(r"Ringcast\w+", rules.read_text())) == set(re.findall(r"Ringcast\w+", cases.read_text()))


@pytest.mark.thorough
def test_an_operator_finds_out_what_is_wrong(tmp_path: Path) -> None:
    """One test, so that parallel runs too start only one browser and one cluster."""
    expect.set_options(timeout=LIMIT * 1000)
    with browser_page() as page, Commands(tmp_path, SHOP_CARD=MARKUP) as commands:
        problems: list[object] = []
        page.on("pageerror", lambda error: problems.append(error))
        page.on("requestfailed", lambda request: problems.append(request) if "/api/" not in request.url else None)
        page.on("console", lambda line: problems.append(line.text) if "Policy" in line.text else None)
        nodes = commands.shop()
        page.goto(f"http://{nodes[0]['http']}/")
        check_prometheus(nodes, tmp_path)
        check_findings(page)
        check_keyboard(page)
        check_looks(page)
        check_hidden_tab(page)
        check_blocked_loop(page, nodes, tmp_path)
        check_command_and_losses(page, nodes, commands, tmp_path)
        assert problems == []


def check_prometheus(nodes: list[Started], folder: Path) -> None:
    port, config = free_port(), folder / "prometheus.json"
    job = {"job_name": "shop", "scrape_interval": "2s", "static_configs": [{"targets": [one["http"] for one in nodes]}]}
    config.write_text(json.dumps({"scrape_configs": [job]}))
    address = f"127.0.0.1:{port}"
    flags = [f"--config.file={config}", f"--storage.tsdb.path={folder}/tsdb", f"--web.listen-address={address}"]
    server = Server(address, port, [program("prometheus"), *flags], folder / "prometheus.log")

    def has_numbers(query: str) -> bool:
        reply = fetch(address, "/api/v1/query?" + urlencode({"query": query}))
        return reply.status == 200 and any(one["value"][1] != "NaN" for one in reply.json()["data"]["result"])

    try:
        server.start()
        empty, end = list(queries()), time.monotonic() + LIMIT
        while empty := [query for query in empty if not has_numbers(query)]:
            assert time.monotonic() < end, empty
            time.sleep(1)
    finally:
        server.kill()
    promtool("check", "metrics", text=fetch(nodes[0]["http"], "/metrics").text)


def queries() -> Iterator[str]:
    """Yield the query of each panel, and of each alert without its threshold."""
    panels = json.loads((DEPLOY / "grafana.json").read_text())["panels"]
    alerts = re.findall(r"expr: (.*) [=>]+ \d+", (DEPLOY / "alerts.yaml").read_text())
    assert (len(panels), len(alerts)) == (20, 19)
    yield from (target["expr"] for panel in panels for target in panel["targets"])
    yield from alerts
    yield "sum(up) == 3"


def check_findings(page: Page) -> None:
    for where, text in (
        ("#health", "3 nodes, all agree"),
        ("#todo", "/mailer) keeps failing: ConnectionError: smtp.shop.test"),
        ("#queues", f"shop:Payment['{MARKUP}']growing"),
        ("#tree", "shop:Storefront(/office/front)"),
        ("#run_queues", "shop:send_receipt"),
        ("#tasks", "rebuild_index"),
        ("#work_queues", "invoices"),
        ("#topics", "orders"),
        ("#warnings", "actor failed"),
    ):
        expect(page.locator(where)).to_contain_text(text)


def check_keyboard(page: Page) -> None:
    page.keyboard.press("/")
    page.keyboard.type("Price 7\n")
    expect(page.locator("#found")).to_contain_text("shop:Price[7] is active on node")
    page.locator("#pause").press("Enter")  # so that the rows stay in place
    page.locator("#queues a", has_text="Payment").press("Enter")
    expect(page.locator("#found")).to_contain_text(f"shop:Payment['{MARKUP}'] is active")
    expect(page.locator("#search")).to_be_focused()
    expect(page.locator("img")).to_have_count(0)
    click_after_typing = """link => {
        onhashchange = () => setTimeout(followHash, 2 * TYPING_MS, onhashchange = followHash); // as in a busy browser
        $("search").dispatchEvent(new Event("input"));
        link.click();
    }"""
    page.locator("#tree a", has_text="Storefront").evaluate(click_after_typing)
    expect(page.locator("#found")).to_contain_text("front) is active on node")
    page.locator("#pause").press("Enter")
    by_name = page.locator("#classes th button").first
    by_name.press("Enter")
    names = page.locator("#classes td:first-child").all_inner_texts()
    assert names == sorted(names, reverse=True)
    expect(page.locator("#live")).not_to_have_text(page.inner_text("#live"))
    expect(by_name).to_be_focused()


def check_looks(page: Page) -> None:
    themes: set[str | None] = set()
    for _ in range(2):
        page.locator("#theme").press("Enter")
        themes.add(page.get_attribute("html", "data-theme"))
        for width in (400, 1024, 1240):
            page.set_viewport_size({"width": width, "height": 900})
            assert page.evaluate((HERE / "flaws.js").read_text()) == [], width
    assert themes == {"light", "dark"}


def check_hidden_tab(page: Page) -> None:
    set_hidden = """value => {
        Object.defineProperty(document, "hidden", {value, configurable: true});
        document.dispatchEvent(new Event("visibilitychange"));
        return stream.readyState === EventSource.CLOSED;
    }"""
    assert page.evaluate(set_hidden, True)
    expect(page).to_have_title(page.inner_text("#name"))
    assert not page.evaluate(set_hidden, False)


def check_blocked_loop(page: Page, nodes: list[Started], folder: Path) -> None:
    page.locator("#tree a", has_text="Storefront").press("Enter")
    expect(page.locator("#found")).to_contain_text("front) is active on node")
    headline = page.inner_text("#found strong")
    [address] = [node["http"] for node in nodes if node["node"] in headline]
    page.goto(f"http://{address}/")
    (folder / "block").touch()
    expect(page.locator("#todo")).to_contain_text(re.compile(r"stood still for .* at shop.py:\d+"))
    assert fetch(address, "/livez").status == 200
    page.goto(f"http://{next(node['http'] for node in nodes if node['http'] != address)}/")
    expect(page.locator("#todo")).to_contain_text(re.compile(r"stood still for .* at shop.py:\d+"))
    (folder / "block").unlink()
    expect(page.locator("#health")).to_contain_text("3 nodes")


def check_command_and_losses(page: Page, nodes: list[Started], commands: Commands, folder: Path) -> None:
    (folder / "token").touch(0o600)
    (folder / "token").write_text("right")
    dashboard = commands.start("dashboard", "--node", nodes[0]["address"], "--http-token", "token")
    page.goto(dashboard["url"])
    for token, where, text in (("wrong", "#refused", "is wrong"), ("right", "#health", "3 nodes")):
        page.fill("#token", token)
        page.keyboard.press("Enter")
        expect(page.locator(where)).to_contain_text(text)
    assert page.evaluate("document.cookie") == ""
    nodes[0]["process"].kill()
    expect(page.locator("#todo")).to_contain_text(
        f"Node {nodes[0]['node']} on {socket.gethostname()} ({nodes[0]['address']})"
    )
    dashboard["process"].terminate()
    assert dashboard["process"].wait(LIMIT) == 0
    expect(page.locator("#notice")).to_contain_text("connection is lost")
    expect(page.locator(".stale #nodes")).to_contain_text(nodes[1]["node"])
    address = dashboard["url"].split("/")[2]
    commands.start("dashboard", "--node", nodes[1]["address"], "--http-token", "token", "--http", address)
    expect(page.locator("#notice")).to_be_hidden()
