"""Measure the HTTP port's cost, and its latency under load: ``python -m benchmarks scraping``.

Rates are per CPU second of this process, which holds both nodes. Requests come from another process. Needs the `test`
extra, and exits with 1 if a goal is missed.
"""

import argparse
import asyncio
import json
import multiprocessing
import re
import sys
from asyncio.subprocess import PIPE
from collections.abc import AsyncIterator
from concurrent.futures import Executor, ProcessPoolExecutor
from contextlib import closing
from functools import partial
from http.client import HTTPConnection
from time import monotonic, sleep

import psutil

from benchmarks.costs.paired import Operation, percent_lost, relative_rate
from ringcast import Actor, Node, Seeds, run, tell

PARTS = ["accuracy", "cost", "blocked", "page", "churn"]
SCRAPER = """
import sys
from benchmarks.costs.scraping import request
for times in sys.stdin:
    request(sys.argv[1], "/metrics", int(times), 0)
    print(flush=True)
"""

Figure = tuple[str, float, float]
"""A description with its unit, the value, and the highest value that meets the goal."""


class Light(Actor, name="scraping:Light", idle_after=1.0):
    async def add(self) -> None:
        pass

    async def burn(self, seconds: float) -> None:
        end = monotonic() + seconds
        while monotonic() < end:
            pass

    async def block(self, seconds: float) -> None:
        sleep(seconds)  # noqa: ASYNC251


class Heavy(Light, name="scraping:Heavy"):
    pass


def request(address: str, path: str, times: int, pause: float) -> tuple[str, float]:
    """Return the last answer, and the milliseconds of the slowest. Of an event stream, read one event each time."""
    text, slowest = "", 0.0
    with closing(HTTPConnection(address, timeout=30)) as connection:
        if path.endswith("events"):
            connection.request("GET", path)
            stream = connection.getresponse()
            return [(stream.readline() + stream.readline()).decode() for _ in range(times)][-1], 0.0
        for _ in range(times):
            sleep(pause)
            began = monotonic()
            connection.request("GET", path, headers={"Connection": "close"})
            text = connection.getresponse().read().decode()
            slowest = max(slowest, monotonic() - began)
    return text, slowest * 1000


class Bench:
    def __init__(self, node: Node, caller: Node, outside: Executor) -> None:
        self.node, self.caller, self.outside = node, caller, outside

    def get(self, path: str, times: int = 1, pause: float = 0.0) -> asyncio.Future[tuple[str, float]]:
        return asyncio.wrap_future(self.outside.submit(request, str(self.node.http_address), path, times, pause))

    async def accuracy(self) -> AsyncIterator[Figure]:
        await self.get("/metrics")
        scrapes = self.get("/metrics", 10, 1.0)
        while not scrapes.done():
            await self.node.ref(Heavy, 0).burn(0.0009)
            await self.node.ref(Light, 0).burn(0.0001)
            await asyncio.sleep(0.002)
        shown = dict(re.findall(r'loop_seconds_total{actor_class="scraping:(\w+)\S+ (\S+)', scrapes.result()[0]))
        yield "error in loop times of 9 to 1, %", 100 * abs(float(shown["Heavy"]) / float(shown["Light"]) / 9 - 1), 20

    async def cost(self, rounds: int) -> AsyncIterator[Figure]:
        """Orders scrapes through a pipe: the executor's threads would cost more than a scrape."""

        async def scrape(times: int) -> None:
            assert scraper.stdin is not None
            assert scraper.stdout is not None
            scraper.stdin.write(b"%d\n" % times)
            await scraper.stdout.readexactly(1)

        async def rate(call: Operation, batch: int, is_scraped: bool) -> float:
            self.node._instance.reports.stop()
            return await relative_rate(call, partial(scrape, is_scraped), batch=batch)

        command = [sys.executable, "-c", SCRAPER, str(self.node.http_address)]
        scraper = await asyncio.create_subprocess_exec(*command, stdin=PIPE, stdout=PIPE)
        local, remote = (node.ref(Light, 0).add for node in (self.node, self.caller))
        for name, call, batch in (("local tells", lambda: tell(local), 500), ("remote asks", remote, 10)):
            lost, error = await percent_lost(partial(rate, call, batch), rounds)
            yield f"{name} lost to a scrape each second, % (±{error:.1f})", lost, 2
        scraper.terminate()
        await scraper.wait()

    async def blocked(self, seconds: int) -> AsyncIterator[Figure]:
        light = self.node.ref(Light, 0)
        for name, block in (("time.sleep", light.block), ("a Python loop", light.burn)):
            page, probes = self.get("/api/overview", 1, 0.2), self.get("/livez", 4 * seconds, 0.2)
            await block(seconds + 1)
            text, waited = await page
            assert "scraping.py" in json.loads(text)["blocked"]["at"]
            yield f"blocked by {name}: the line is named after, ms", waited, 1000
            yield f"blocked by {name}: slowest /livez, ms", (await probes)[1], 100

    async def open_page(self, seconds: int) -> AsyncIterator[Figure]:
        before, page = psutil.Process().memory_info().rss, self.get("/api/events", seconds // 2 + 1)
        began, told = monotonic(), 0
        while not page.done():
            for key in range(100):
                await tell(self.node.ref(Light, key).add)
            told += 100
            await asyncio.sleep(began + told / 10_000 - monotonic())
        page.result()
        yield f"growth with the page open for {seconds} s, MB", (psutil.Process().memory_info().rss - before) / 1e6, 10

    async def churn(self) -> AsyncIterator[Figure]:
        await self.get("/metrics")
        await self.node.ref(Light, 0).add()
        before, _ = await self.get("/metrics", 2, 1.1)
        for key in range(100_000):
            await self.node.ref(Light, key).add()
        after, _ = await self.get("/metrics", 2, 1.1)
        yield "new series after 100,000 keys", after.count("\n") - before.count("\n"), 0


async def judge(*parts: AsyncIterator[Figure]) -> bool:
    """Print the figures, and return whether all meet their goals."""
    missed = 0
    for part in parts:
        async for what, value, goal in part:
            missed += value > goal
            print(f"{what:60}{value:8.1f}  goal {goal:g}{'  MISSED' * (value > goal)}", flush=True)
    return not missed


async def measure(outside: Executor, rounds: int, blocked: int, page: int, only: list[str]) -> bool:
    async with (
        Node(cluster="scraping", discovery=[], http="127.0.0.1:0") as node,
        Node(cluster="scraping", discovery=[Seeds([node.address])], bootstrap="join", hosts=[]) as caller,
    ):
        bench = Bench(node, caller, outside)
        parts = bench.accuracy(), bench.cost(rounds), bench.blocked(blocked), bench.open_page(page), bench.churn()
        return await judge(*(parts[PARTS.index(name)] for name in only))


def main(arguments: list[str]) -> int:
    parser = argparse.ArgumentParser(prog="python -m benchmarks scraping", description=__doc__)
    parser.add_argument("--rounds", type=int, default=20)
    parser.add_argument("--blocked", type=int, default=20, help="seconds for which the loop is blocked, up to 25")
    parser.add_argument("--page", type=int, default=10, help="seconds for which the page is open; the goal is for 3600")
    parser.add_argument("--only", nargs="+", choices=PARTS, default=PARTS)
    options = parser.parse_args(arguments)
    with ProcessPoolExecutor(1, multiprocessing.get_context("spawn")) as outside:
        return 0 if run(measure(outside, options.rounds, options.blocked, options.page, options.only)) else 1
