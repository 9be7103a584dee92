"""The page in examples/fleet filters and pages through 10,000 devices that have reported through mosquitto."""

from __future__ import annotations

import contextlib
import itertools
import time
from collections.abc import Callable
from pathlib import Path

import httpx
import pytest
from paho.mqtt.publish import multiple
from playwright.sync_api import Page, expect

from tests.integration.test_assistant import LIMIT, processes
from tests.integration.test_broker import broker
from tests.integration.web.processes import browser_page
from tests.servers import free_port

pytestmark = pytest.mark.slow

DEVICES, BATCH = 10_000, 500  # mosquitto drops what is beyond 1,000 messages for a reader that is behind
CUSTOMER, NAME, TEXT = "<i>a&online=false", "<img src=x onerror=f()>", "<b>hi</b> & \\n"


def wait_until(condition: Callable[[], bool]) -> None:
    end = time.monotonic() + LIMIT
    while time.monotonic() < end:
        with contextlib.suppress(httpx.HTTPError):
            if condition():
                return
        time.sleep(0.2)
    raise AssertionError("the fleet has not reached the expected state")


def show(page: Page, customer: str, status: str) -> None:
    page.get_by_label("Customer").fill(customer)
    page.get_by_label("Status").select_option(label=status)
    page.get_by_role("button", name="Show").click()


def test_the_page_lists_devices_that_report_and_go_quiet(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    port, mqtt_port = free_port(), free_port()
    for name, value in {"MQTT_HOST": "127.0.0.1", "MQTT_PORT": str(mqtt_port), "FLEET_QUIET": "5"}.items():
        monkeypatch.setenv(name, value)
    expect.set_options(timeout=LIMIT * 1000)
    url = f"http://127.0.0.1:{port}"
    web = httpx.Client(base_url=url, trust_env=False, timeout=LIMIT)

    def report(texts: dict[str, str]) -> None:
        multiple([(f"fleet/{device}", text, 0, False) for device, text in texts.items()], "127.0.0.1", mqtt_port)

    def total(**query: str) -> int:
        return int(web.get("/devices", params=query).raise_for_status().json()["total"])

    def is_heard() -> bool:
        report({f"acme/{'long' * 300}": "dropped", f"{CUSTOMER}/{NAME}": TEXT})
        return total(online="true") == 1

    def report_until_listed(end: int) -> None:
        """Repeat the reports, as devices do: a tell is lost if its node stalls for too long."""
        polls = itertools.count()

        def is_listed() -> bool:
            if next(polls) % 50 == 0:
                report({f"customer-{n % 100}/pump-{n:05}": f"{n} rpm" for n in range(end - BATCH, end)})
            return total() == end + 1

        wait_until(is_listed)

    with broker(tmp_path, mqtt_port), processes() as start, web, browser_page() as page:
        options = "--workers", "2", "--timeout-worker-healthcheck", "90", "--port", str(port), "--log-level", "error"
        start("uvicorn", "fleet.web:app", *options)
        wait_until(is_heard)
        for end in range(BATCH, DEVICES + 1, BATCH):
            report_until_listed(end)
        wait_until(lambda: total(online="false") == DEVICES + 1)

        problems: list[object] = []
        page.on("pageerror", lambda error: problems.append(error))
        page.goto(url)
        status, names = page.get_by_role("status"), page.locator("td:nth-child(2)")
        expect(status).to_have_text("Devices: 10,001. Page 1.")

        pumps = [f"pump-{n:05}" for n in range(7, DEVICES, 100)]
        show(page, "customer-7", "offline")
        expect(names).to_have_text(pumps[:50])
        page.get_by_role("button", name="Next").click()
        expect(names).to_have_text(pumps[50:])
        expect(status).to_have_text("Devices: 100. Page 2.")
        expect(page.get_by_role("button", name="Next")).to_be_disabled()
        page.get_by_role("button", name="Previous").click()
        expect(names).to_have_text(pumps[:50])

        show(page, "", "online")
        expect(status).to_have_text("Devices: 0. Page 1.")

        def is_shown_online() -> bool:
            is_heard()
            show(page, CUSTOMER, "online")
            return page.locator("td").all_text_contents() == [CUSTOMER, NAME, "online", TEXT]

        wait_until(is_shown_online)
        assert (page.locator("td *").count(), problems) == (0, [])
        assert web.get("/devices", params={"after": "made-up"}).status_code == 400
