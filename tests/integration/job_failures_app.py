"""An application whose jobs fail in every way. ``SENTRY_MODE`` says which of its processes start Sentry."""

from __future__ import annotations

import asyncio
import contextlib
import json
import logging
import os
import sys
import time
from typing import Any

import sentry_sdk
from sentry_sdk.integrations.asyncio import AsyncioIntegration, patch_asyncio
from sentry_sdk.integrations.logging import LoggingIntegration

from ringcast import Backoff, Node, NodeConfig, current_job, job

MODE = os.environ.get("SENTRY_MODE")


def start_sentry() -> None:
    def before_send(event: Any, hint: Any) -> Any:
        event["tags"]["seen"] = event["tags"].get("seen", "") + "once"
        return event

    # Version 2 of the SDK makes events of log records by itself, and version 3 only on request.
    integrations: list[Any] = []
    if MODE == "with integrations":
        integrations = [LoggingIntegration(event_level=logging.ERROR), AsyncioIntegration()]
    sentry_sdk.init(
        os.environ["SENTRY_DSN"],
        http_proxy="",
        release="test",
        auto_enabling_integrations=False,
        integrations=integrations,
        ignore_errors=[NotImplementedError],
        before_send=before_send,
    )


if MODE in ("everywhere", "with integrations"):
    start_sentry()


def currency_of(order: dict[str, str]) -> str:
    return order["currency"]


def work(case: str) -> None:
    running = current_job()
    assert running is not None
    sentry_sdk.set_tag("case", case)
    sentry_sdk.set_tag(f"{case} {running.attempt}", "yes")
    sentry_sdk.set_user({"id": case})
    sentry_sdk.add_breadcrumb(message=f"{case} {running.attempt}")
    if case == "recovers" and running.attempt == running.tries:
        return
    if case == "crashes":
        os._exit(1)
    if case == "filtered":
        raise PermissionError
    if case == "ignored":
        raise NotImplementedError
    try:
        currency_of({"customer": case})
    except KeyError:
        if case == "reports itself" and running.attempt == running.tries:
            sentry_sdk.capture_exception()
        raise


@job(name="shop.note")
async def note(error: str, case: str) -> None:
    noted.append(f"{case}: {error.split(':')[1]}")


noted: list[str] = []


@job(name="shop.plain", tries=2, backoff=Backoff(0), on_failure=note)
def plain(case: str) -> None:
    work(case)


@job(name="shop.on_loop", tries=2, backoff=Backoff(0), on_failure=note)
async def on_loop(case: str) -> None:
    await asyncio.sleep(0.01)  # so that the attempts of several jobs overlap
    work(case)


@job(name="shop.hanging", timeout=0.1, on_failure=note)
def hanging(case: str) -> None:
    time.sleep(600)


class Records(logging.Handler):
    def __init__(self) -> None:
        super().__init__()
        self.actors: list[str] = []

    def emit(self, record: logging.LogRecord) -> None:
        self.actors.append(vars(record)["ringcast"]["actor"].partition("[")[0])


async def main(cases: list[list[str]]) -> None:
    if MODE == "node":
        start_sentry()
    if MODE == "with integrations":
        patch_asyncio()  # There was no event loop at the import.
    records = Records()
    logger = logging.getLogger("ringcast")
    logger.addHandler(records)
    logger.addFilter(lambda record: not (record.exc_info and isinstance(record.exc_info[1], PermissionError)))
    async with Node(
        discovery=[],
        store="memory:",
        secret=os.urandom(32),
        listen="127.0.0.1:0",
        config=NodeConfig(job_workers=1),
        job_initializer=start_sentry if MODE == "worker" else None,
    ) as node:
        runs: list[Any] = []
        for function, case in cases:
            if case == "awaited":
                # The delay only gives the caller time to begin waiting.
                with contextlib.suppress(KeyError):
                    await (await node.enqueue(globals()[function].using(delay=1), case)).result()
            else:
                runs.append(await node.enqueue(globals()[function], case))
        for run in runs:
            while await run.status() not in ("failed", "done"):  # noqa: ASYNC110
                await asyncio.sleep(0.05)
        while len(noted) < sum(case != "recovers" for _, case in cases):  # noqa: ASYNC110
            await asyncio.sleep(0.05)
    sentry_sdk.flush(60)
    print(json.dumps({"records": sorted(records.actors), "noted": sorted(noted)}))


def run() -> None:
    asyncio.run(main(json.loads(sys.argv[1])))
