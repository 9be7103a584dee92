"""Starts the shop's nodes and a browser."""

import json
import os
import subprocess
import sys
import uuid
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path
from typing import Any

from playwright.sync_api import Locator, Page, sync_playwright

from tests.servers import program

OFFLINE = ["--disable-quic", "--disable-background-networking", "--disable-component-update", "--disable-sync"]


class Commands(ExitStack):
    """Runs ``ringcast`` commands for one cluster, and kills them at the end."""

    def __init__(self, folder: Path, **variables: str) -> None:
        super().__init__()
        self._folder = folder
        own = {"PYTHONPATH": str(Path(__file__).parent), "RINGCAST_STORE": f"sqlite:///{folder}/shop.db"}
        self._environment = {**os.environ, **own, "RINGCAST_CLUSTER": f"shop-{uuid.uuid4().hex[:6]}", **variables}

    def start(self, *words: str) -> dict[str, Any]:
        """Return the command's first line, with its ``process``."""
        return self._python("-m", "ringcast", *words, "--json")

    def _python(self, *words: str) -> dict[str, Any]:
        command = [sys.executable, *words]
        process = subprocess.Popen(command, stdout=subprocess.PIPE, cwd=self._folder, env=self._environment)
        self.enter_context(process)
        self.callback(process.kill)
        assert process.stdout is not None
        return {**json.loads(process.stdout.readline()), "process": process}

    def shop(self) -> list[dict[str, Any]]:
        up = ("up", "shop", "--http=127.0.0.1:0")
        first = self.start(*up, "--alone", "--label=zone=a")
        seed = f"--seed={first['address']}"
        second = self.start(*up, seed, "--label=zone=b")
        return [
            first,
            second,
            self._python("-c", f"import ringcast, shop; ringcast.run(shop.main({first['address']!r}))"),
        ]


@contextmanager
def browser_pages(count: int) -> Iterator[list[Page]]:
    """Yield some pages, each in a browser of its own."""
    chromium = program("chromium")
    with sync_playwright() as playwright, ExitStack() as stack:
        flags = [*OFFLINE, "--disable-gpu", "--no-first-run", "--no-proxy-server"]
        flags.append("--host-resolver-rules=MAP * ~NOTFOUND, EXCLUDE 127.0.0.1")
        browsers = [
            stack.enter_context(playwright.chromium.launch(executable_path=chromium, args=flags)) for _ in range(count)
        ]
        yield [browser.new_page(viewport={"width": 1240, "height": 900}) for browser in browsers]


@contextmanager
def browser_page() -> Iterator[Page]:
    with browser_pages(1) as [page]:
        yield page


def double_click_around(button: Locator, wait: Callable[[], object]) -> None:
    """Double-click where a button is, as slowly as a person: `wait` lets the first click take effect."""
    button.hover()
    mouse = button.page.mouse
    for count in (1, 2):
        mouse.down(click_count=count)
        mouse.up(click_count=count)
        if count == 1:
            wait()
