"""Both images build with the requirements that the manual gives, serve, print at once, and stop when they are told to.

pytest does not find this file by itself, because it needs the downloads and the network namespace of `__main__`.
"""

import signal
import tempfile
from collections.abc import Iterator
from pathlib import Path

import httpx
import pytest

from ringcast.security.secret import Secret, new_key
from tests import servers
from tests.platforms.images import base, projects
from tests.platforms.images.engine import WAIT_LIMIT, Builder, Image
from tests.platforms.windows import checkout

pytestmark = pytest.mark.slow

WEB = "http://127.0.0.1:8000"
SHOP = """
from ringcast import DurableActor

class Counter(DurableActor[int], expose=True):
    async def add(self, amount: int) -> int:
        print("the counter adds", amount)
        self.state += amount
        return self.state

    async def on_stop(self, reason: str) -> None:
        print("the counter stops:", reason)
"""
PAUSE_DURING_IMPORTS = """
import sys, time

def on_event(event, arguments):
    if event == "import" and arguments[0] == "ringcast.actors.actor":
        print("the imports are paused")  # without a flush, so that buffered output fails the test
        while True:
            time.sleep(0.1)

sys.addaudithook(on_event)
"""


def get(url: str) -> str | None:
    """Return the body of a successful response, or None."""
    try:
        return httpx.get(url, trust_env=False).raise_for_status().text
    except httpx.HTTPError:
        return None


@pytest.fixture(scope="module")
def builder() -> Iterator[Builder]:
    with tempfile.TemporaryDirectory(prefix="ringcast-images-") as name:  # gigabytes, which pytest would keep
        additions = Path(name, "additions")
        (additions / "pause").mkdir(parents=True)
        (additions / "pause/sitecustomize.py").write_text(PAUSE_DURING_IMPORTS)
        checkout.archive(checkout.repository(Path(name, "origin")), additions / "COMMIT.tar.gz")
        builder = Builder(Path(name))
        builder.add_base(base.NAME, base.DEBIAN, additions)
        yield builder


@pytest.fixture(scope="module")
def node_image(builder: Builder, tmp_path_factory: pytest.TempPathFactory) -> Image:
    project = projects.node(tmp_path_factory.mktemp("node"), SHOP)
    return builder.build(project, "deploy/Containerfile")


@pytest.fixture(scope="module")
def service_image(builder: Builder, tmp_path_factory: pytest.TempPathFactory) -> Image:
    project = projects.service(tmp_path_factory.mktemp("service"))
    return builder.build(project, "service.Containerfile")


@pytest.fixture
def variables() -> Iterator[dict[str, str]]:
    with servers.postgresql_server() as database:
        yield {
            "DATABASE_URL": database.address,
            "RINGCAST_STORE": f"{database.address}?schema=ringcast",
            "RINGCAST_SECRET": Secret((new_key(1),)).render(),
            "RINGCAST_LISTEN": "127.0.0.1:7400-7419",  # the containers share a loopback, and have no other address
        }


def test_a_node_and_its_gateway_serve_and_stop(node_image: Image, variables: dict[str, str]) -> None:
    with node_image.run("up", "shop", **variables) as node:
        node.wait_until(lambda: get("http://127.0.0.1:7480/readyz") is not None)
        arguments = ("gateway", "shop", "--seed=127.0.0.1:7400", "--http=127.0.0.1:8000")
        with node_image.run(*arguments, **variables, RINGCAST_HTTP="127.0.0.1:0") as gateway:
            gateway.wait_until(lambda: get(f"{WEB}/readyz") is not None)
            response = httpx.post(f"{WEB}/Counter/a/add", json={"amount": 5}, timeout=WAIT_LIMIT, trust_env=False)
            assert response.json() == 5
            node.wait_for_output("the counter adds 5")
            assert gateway.stop(node_image.stop_signal) == 0
        assert node.stop(node_image.stop_signal) == 0
        assert "the counter stops: leaving" in node.log.read_text()


@pytest.mark.parametrize("command", ["up", "gateway"])
def test_a_command_stops_during_its_imports(node_image: Image, command: str) -> None:
    with node_image.run(command, "shop", PYTHONPATH="/pause") as container:
        container.wait_for_output("the imports are paused")
        assert container.stop(node_image.stop_signal) == 0


def test_the_service_keeps_its_state_through_a_restart(service_image: Image, variables: dict[str, str]) -> None:
    with service_image.run("python", "shop.py", **variables) as migration:
        assert migration.process.wait(WAIT_LIMIT) == 0

    def order_and_stop(order: int, stop_signal: signal.Signals) -> None:
        with service_image.run(**variables, RINGCAST_SPLIT_BRAIN="store") as replica:
            replica.wait_until(lambda: get(f"{WEB}/ready") is not None)
            replica.wait_until(lambda: get("http://127.0.0.1:7480/readyz") is not None)
            url = f"{WEB}/orders/{order}?customer=ann&cents=950"
            httpx.put(url, timeout=WAIT_LIMIT, trust_env=False).raise_for_status()
            replica.wait_until(lambda: get(f"{WEB}/accounts/ann") == str(950 * order))
            assert replica.stop(stop_signal) == 0
            assert "Application shutdown complete" in replica.log.read_text()
            assert "Traceback" not in replica.log.read_text()

    order_and_stop(1, service_image.stop_signal)
    order_and_stop(2, signal.SIGTERM)  # which some platforms send whatever the image says


def test_the_service_stops_during_its_imports(service_image: Image) -> None:
    with service_image.run(PYTHONPATH="/pause") as replica:
        replica.wait_for_output("the imports are paused")
        assert replica.stop(service_image.stop_signal) == 1  # uvicorn's status for an interrupted start
