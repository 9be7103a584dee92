"""The gateway works below Litestar, and no server waits for a run's follower when it is told to stop."""

from __future__ import annotations

import contextlib
import os
import signal
import socket
import subprocess
import sys
import time
from collections.abc import Iterator
from pathlib import Path

import httpx
import pytest

from tests.unit.runtime.places import new_cluster

pytestmark = pytest.mark.slow

ROOT = Path(__file__).parents[3]
APP = "tests.integration.web.mounted_gateway:app"
WAIT_LIMIT = 120

SERVERS = {
    "granian": "granian --interface asgi --host 127.0.0.1 --port {port}",
    "gunicorn": "gunicorn --worker-class asgi --graceful-timeout 600 --timeout 600 --bind 127.0.0.1:{port}",
    "uvicorn": "uvicorn --host 127.0.0.1 --port {port}",
}


@contextlib.contextmanager
def serving(server: str, folder: Path) -> Iterator[tuple[subprocess.Popen[bytes], httpx.Client]]:
    """Run the application, and yield its server's process with a client, once it answers."""
    with socket.create_server(("127.0.0.1", 0)) as probe:
        port = probe.getsockname()[1]
    command = [sys.executable, "-m", *SERVERS[server].format(port=port).split(), APP]
    variables = {"CLUSTER": new_cluster(), "PYTHONPATH": str(ROOT), "HOME": str(folder)}
    with (
        subprocess.Popen(command, cwd=folder, env=os.environ | variables, start_new_session=True) as process,
        httpx.Client(base_url=f"http://127.0.0.1:{port}", timeout=WAIT_LIMIT, trust_env=False) as web,
    ):
        try:
            deadline = time.monotonic() + WAIT_LIMIT
            while True:
                assert process.poll() is None
                assert time.monotonic() < deadline
                with contextlib.suppress(httpx.ConnectError):
                    web.get("/")
                    break
                time.sleep(0.1)
            yield process, web
        finally:
            if process.poll() is None:
                os.killpg(process.pid, signal.SIGKILL)


@pytest.mark.parametrize("server", SERVERS)
def test_the_routes_work_and_a_follower_does_not_delay_the_stop(server: str, tmp_path: Path) -> None:
    with serving(server, tmp_path) as (process, web):
        assert web.get("/v1/actors/openapi.json").json()["servers"] == [{"url": "/v1/actors"}]
        for key in ("ann", "a//b/", "zoë"):
            assert web.post(f"/v1/actors/Chat/{key}/name", headers={"Prefer": "wait=0"}).json() == key
        headers = {"Prefer": "respond-async", "Idempotency-Key": "q"}
        address = web.post("/v1/actors/Chat/ann/answer", headers=headers).headers["Location"]

        with web.stream("GET", address, headers={"Accept": "text/event-stream"}) as response:
            lines = response.iter_lines()
            assert any("hello" in line for line in lines)
            process.terminate()
            process.wait(WAIT_LIMIT)
            assert "The gateway is shutting down" in "".join(lines)
        assert (tmp_path / "left").exists()
