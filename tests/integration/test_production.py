"""The service of docs/operations/production.md fails no request in a rolling deployment, and books each order once.

The application, its command and its variables are all read from the page.
"""

from __future__ import annotations

import asyncio
import contextlib
import itertools
import json
import re
import shlex
import signal
import sys
from collections.abc import AsyncGenerator, AsyncIterator
from dataclasses import dataclass
from pathlib import Path

import httpx
import psycopg
import pytest
import pytest_asyncio

from ringcast.security.secret import Secret, new_key
from tests import servers
from tests.project.test_docs import DOCS, ROOT, Session, blocks

pytestmark = pytest.mark.slow

PAGE = blocks(DOCS / "operations/production.md")
WAIT_LIMIT = 120.0
CUSTOMERS = 7


def block_with(text: str) -> str:
    [found] = [block.text for block in PAGE if text in block.text]
    return found


@dataclass
class Replica:
    process: asyncio.subprocess.Process
    url: str


class Platform:
    """Starts the page's processes with the page's variables, as a container platform would."""

    def __init__(self, folder: Path, database: str, http: httpx.AsyncClient) -> None:
        self.database = database
        self.http = http
        self.processes: list[asyncio.subprocess.Process] = []
        self._folder = folder
        reader = Session(folder)
        for block in PAGE:
            if block.language == "python":
                reader.save(block)
        # The test's server has no TLS, and the replicas share one loopback instead of having an address each.
        lines = re.sub(
            r"postgresql://\S+?sslmode=require", f"{database}?sslmode=disable", block_with("RINGCAST_STORE=")
        )
        variables = dict(line.split("=", 1) for line in shlex.split(lines))
        variables["RINGCAST_SECRET"] = Secret((new_key(1),)).render()
        variables["RINGCAST_LISTEN"] = "127.0.0.1:0"
        # A seed at which nobody listens turns multicast off, so that only the database can introduce the replicas.
        variables["RINGCAST_DISCOVERY"] = f"seeds:127.0.0.1:{servers.free_port()}"
        self.environment = reader.environment | variables

    async def start(self, command: list[str]) -> asyncio.subprocess.Process:
        program = Path(sys.executable).with_name(command[0])
        process = await asyncio.create_subprocess_exec(program, *command[1:], cwd=self._folder, env=self.environment)
        self.processes.append(process)
        return process

    async def serve(self, command: list[str], probe: str) -> Replica:
        """Start a web server on a free port of the loopback, and wait until `probe` answers 200."""
        port = str(servers.free_port())
        on_loopback = {"0.0.0.0": "127.0.0.1", "8000": port, "$PORT": port}
        process = await self.start([on_loopback.get(word, word) for word in [*command, "--no-access-log"]])
        replica = Replica(process, f"http://127.0.0.1:{port}")
        await self.until(replica.url + probe, "")
        return replica

    async def until(self, url: str, ending: str) -> None:
        """Wait until an address answers 200, with a text that has this ending."""
        async with asyncio.timeout(WAIT_LIMIT):
            while True:
                with contextlib.suppress(httpx.ConnectError):
                    response = await self.http.get(url)
                    if response.status_code == 200 and response.text.endswith(ending):
                        return
                await asyncio.sleep(0.1)

    def release(self, old: str, new: str) -> None:
        """Change the application for the replicas that start from now on."""
        source = self._folder / "shop.py"
        assert old in source.read_text()
        source.write_text(source.read_text().replace(old, new))


@pytest_asyncio.fixture
async def platform(tmp_path: Path) -> AsyncIterator[Platform]:
    with servers.postgresql_server() as server:
        async with httpx.AsyncClient(timeout=WAIT_LIMIT, trust_env=False) as http:
            made = Platform(tmp_path, server.address, http)
            try:
                assert await (await made.start(["python", "shop.py"])).wait() == 0
                yield made
            finally:
                for process in made.processes:
                    with contextlib.suppress(ProcessLookupError):
                        process.kill()
                    await process.wait()


class Shoppers:
    """Places orders and reads balances through the replicas that are in the load balancer."""

    def __init__(self, http: httpx.AsyncClient, replicas: list[Replica]) -> None:
        self.replicas = replicas
        self.placed: list[int] = []
        self._http = http
        self._numbers = itertools.count()
        self._has_placed = asyncio.Event()
        self._is_open = True

    @contextlib.asynccontextmanager
    async def shopping(self) -> AsyncGenerator[None]:
        async with asyncio.TaskGroup() as group:
            for _ in range(3):
                group.create_task(self._shop())
            yield
            self._is_open = False

    async def place_more(self) -> None:
        """Wait for so many orders that each customer has had one, and earlier requests have been sent."""
        wanted = len(self.placed) + 3 * CUSTOMERS
        while len(self.placed) < wanted:
            self._has_placed.clear()
            await self._has_placed.wait()

    async def _shop(self) -> None:
        while self._is_open:
            number = next(self._numbers)
            customer = f"c{number % CUSTOMERS}"
            response = await self._http.put(f"{self._url(number)}/orders/{number}?customer={customer}&cents=10")
            assert response.status_code == 202, response.text
            response = await self._http.get(f"{self._url(number + 1)}/accounts/{customer}")
            assert response.status_code == 200, response.text
            self.placed.append(number)
            self._has_placed.set()
            await asyncio.sleep(0.05)

    def _url(self, number: int) -> str:
        return self.replicas[number % len(self.replicas)].url


def test_the_page_shows_the_image_that_is_shipped() -> None:
    assert block_with("CMD [") == (ROOT / "deploy/service.Containerfile").read_text()


@pytest.mark.thorough
async def test_a_rolling_deployment_fails_no_request_and_books_each_order_once(platform: Platform) -> None:
    command = json.loads(block_with("CMD [").rpartition("CMD ")[2])
    old = await asyncio.gather(platform.serve(command, "/ready"), platform.serve(command, "/ready"))
    shoppers = Shoppers(platform.http, list(old))
    platform.release("    async def book(", "    async def refund(self) -> None: ...\n\n    async def book(")

    async with shoppers.shopping():
        for replica in old:
            shoppers.replicas.append(await platform.serve(command, "/ready"))
            shoppers.replicas.remove(replica)
            await shoppers.place_more()
            replica.process.terminate()
            assert await replica.process.wait() in (0, -signal.SIGTERM)  # uvicorn raises the signal again at its end
            await shoppers.place_more()

    for customer, replica in itertools.product(range(CUSTOMERS), shoppers.replicas):
        total = sum(10 for number in shoppers.placed if number % CUSTOMERS == customer)
        await platform.until(f"{replica.url}/accounts/c{customer}", str(total))
    async with await psycopg.AsyncConnection.connect(platform.database) as connection:
        entries = await connection.execute("SELECT order_id FROM entries ORDER BY order_id")
        assert [order for (order,) in await entries.fetchall()] == sorted(shoppers.placed)
    repeated = await platform.http.put(f"{shoppers.replicas[0].url}/orders/0?customer=c0&cents=10")
    assert repeated.status_code == 409


REPORTS = """
import asyncio
from dataclasses import dataclass

from ringcast import RunHandle, start, tell, using


async def call_model(name: str, seconds: float) -> None:
    with open("starts.log", "a") as log:
        print(name, file=log)
    await asyncio.sleep(seconds)


class Report(DurableActor[int], name="shop.Report"):
    @handler(resumable=True)
    async def write(self, seconds: float) -> None:
        for part in ("draft", "review"):
            await self.context.step(part, call_model, f"{self.context.key} {part}", seconds)

    async def total(self) -> int:
        return self.state

    # Further handlers


@app.put("/reports/{number}")
async def write_report(number: int, seconds: float) -> None:
    await start(using(node.ref(Report, number), idempotency_key="run").write, seconds)


@app.get("/reports/{number}")
async def report_status(number: int) -> str:
    return await RunHandle(node.ref(Report, number).write, "run").status()


"""

RATINGS = """
    async def rate(self, rating: "Rating", bonus: tuple[int, ...]) -> None:
        self.state += rating.stars + sum(bonus)

    async def stars(self) -> int:
        return self.state

    @handler(read_only=True)
    async def history(self) -> AsyncIterator[int]:
        yield self.state + 1


@dataclass
class Rating:
    stars: int
    photo: bytes = b""


@app.put("/ratings")
async def rate_reports() -> list[object]:
    async def read_history() -> list[int]:
        return [stars async for stars in node.ref(Report, 4).history()]

    await tell(node.ref(Report, 0).rate, Rating(4), (1,))
    async with sessions.begin() as session:
        await node.send(session, node.ref(Report, 1).rate, Rating(4), (1,))
    large = Rating(4, photo=bytes(2_000_000))
    return await asyncio.gather(node.ref(Report, 2).rate(large, (1,)), node.ref(Report, 3).stars(), read_history())


@app.get("/ratings/{number}")
async def stars(number: int) -> int:
    return await node.ref(Report, number).total()
"""


async def test_a_rolling_deployment_starts_no_step_twice(platform: Platform, tmp_path: Path) -> None:
    command = json.loads(block_with("CMD [").rpartition("CMD ")[2])
    platform.release("if __name__", REPORTS + "if __name__")
    old = await asyncio.gather(platform.serve(command, "/ready"), platform.serve(command, "/ready"))
    replicas = list(old)
    reports: list[int] = []
    is_deployed = False

    async def request_reports() -> None:
        while not is_deployed:
            number = len(reports)
            response = await platform.http.put(f"{replicas[number % len(replicas)].url}/reports/{number}?seconds=10")
            assert response.status_code == 200, response.text
            reports.append(number)
            await asyncio.sleep(0.25)

    async def wait_for_more_reports() -> None:
        """Wait for at least four seconds of traffic, which is longer than a join waits for a plain call."""
        wanted = len(reports) + 16
        while len(reports) < wanted:  # noqa: ASYNC110
            await asyncio.sleep(0.1)

    async with asyncio.TaskGroup() as group:
        group.create_task(request_reports())
        await wait_for_more_reports()
        for replica in old:
            replicas.append(await platform.serve(command, "/ready"))
            replicas.remove(replica)
            await wait_for_more_reports()
            replica.process.terminate()
            assert await replica.process.wait() in (0, -signal.SIGTERM)
        is_deployed = True

    for number in reports:
        await platform.until(f"{replicas[0].url}/reports/{number}", '"done"')
    starts = (tmp_path / "starts.log").read_text().splitlines()
    assert sorted(starts) == sorted(f"{number} {part}" for number in reports for part in ("draft", "review"))


async def test_a_call_that_needs_the_new_release_does_not_wait_for_a_step(platform: Platform, tmp_path: Path) -> None:
    command = json.loads(block_with("CMD [").rpartition("CMD ")[2])
    platform.environment["RINGCAST_CONFIG"] = "drain_timeout=3600"
    platform.release("if __name__", REPORTS + "if __name__")
    old = await platform.serve(command, "/ready")
    for number in range(6):
        assert (await platform.http.put(f"{old.url}/reports/{number}?seconds=3600")).status_code == 200
    platform.release("    # Further handlers", RATINGS)
    new = await platform.serve(command, "/ready")

    # A tell, a sent message, two asks and a stream. The old replica does not know the class `Rating` either.
    assert (await platform.http.put(f"{new.url}/ratings")).json() == [None, 0, [1]]
    for number in range(3):
        await platform.until(f"{new.url}/ratings/{number}", "5")
    # Nobody has needed the last report, so its step continues on the old replica.
    assert (tmp_path / "starts.log").read_text().count("5 draft") == 1


async def test_web_processes_reach_one_worker_through_the_database_also_while_it_is_away(platform: Platform) -> None:
    procfile = dict(line.split(": ", 1) for line in block_with("worker: ").splitlines())
    health = f"127.0.0.1:{servers.free_port()}"
    work = [*shlex.split(procfile["worker"]), "--http", health]
    worker = await platform.start(work)
    await platform.until(f"http://{health}/readyz", "")
    web = await platform.serve(shlex.split(procfile["web"]), "/accounts/ann")

    assert (await platform.http.put(f"{web.url}/orders/1?customer=ann&cents=950")).status_code == 202
    await platform.until(f"{web.url}/accounts/ann", "950")

    worker.terminate()
    assert await worker.wait() == 0
    assert (await platform.http.put(f"{web.url}/orders/2?customer=ann&cents=51")).status_code == 202
    await platform.start(work)
    await platform.until(f"{web.url}/accounts/ann", "1001")
