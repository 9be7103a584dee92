"""The notifications of `ringcast up`, received on a stand-in for systemd's socket."""

import asyncio
import json
import os
import signal
import socket
import subprocess
import sys
import uuid
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest
from structlog.testing import capture_logs

from ringcast import Node, NodeConfig, Seeds
from ringcast.runtime.cli import systemd
from ringcast.runtime.cli.systemd import Systemd

pytestmark = pytest.mark.skipif(sys.platform != "linux", reason="systemd runs only on Linux")


class Listener:
    def __init__(self, receiver: socket.socket) -> None:
        name = uuid.uuid4().hex
        receiver.bind(f"\0{name}")
        self._receiver = receiver
        self.environment = {"NOTIFY_SOCKET": f"@{name}", "WATCHDOG_USEC": "400000"}

    def until(self, line: str) -> list[str]:
        self._receiver.settimeout(60)
        heard: list[str] = []
        while line not in heard:
            heard += self._receiver.recv(4096).decode().splitlines()
            assert len(heard) < 600, set(heard)
        return heard

    def is_silent(self, seconds: float) -> bool:
        self._receiver.settimeout(seconds)
        try:
            return not self._receiver.recv(4096)
        except TimeoutError:
            return True


@pytest.fixture
def listener() -> Iterator[Listener]:
    with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as receiver:
        yield Listener(receiver)


async def test_status_follows_the_node(listener: Listener, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(systemd, "STATUS_INTERVAL", 0.02)
    async with Node(discovery=[], hosts=[]) as node:
        following = asyncio.create_task(Systemd(listener.environment).follow(node))
        assert listener.environment == {}
        await asyncio.to_thread(listener.until, "READY=1")
        for _ in range(15):  # blocks the loop, for more pings than the socket can have queued
            listener.until("WATCHDOG=1")
        heard = asyncio.create_task(asyncio.to_thread(listener.until, "STATUS=serving; members: 2, actors: 0"))
        async with Node(discovery=[Seeds([node.address])], hosts=[]):
            await heard
        heard = asyncio.create_task(asyncio.to_thread(listener.until, "STATUS=leaving the cluster"))
    await heard
    following.cancel()


async def test_pings_end_when_the_node_gives_itself_up(listener: Listener) -> None:
    async with Node(discovery=[], hosts=[], config=NodeConfig(stuck_after=2)) as node:
        following = asyncio.create_task(Systemd(listener.environment).follow(node))
        await asyncio.sleep(0)
        listener.until("WATCHDOG=1")
        assert any(listener.is_silent(0.5) and node._instance.watchdog.has_given_up for _ in range(200))
        following.cancel()


@pytest.mark.parametrize("change", [{"WATCHDOG_PID": "0"}, {"WATCHDOG_USEC": "soon"}, {"NOTIFY_SOCKET": ""}])
def test_no_pings_unless_this_process_is_watched(listener: Listener, change: dict[str, str]) -> None:
    pings: list[Callable[[], None]] = []
    with Systemd(listener.environment | change).watchdog(pings.append):
        assert listener.is_silent(0.2)
    assert pings == []


def test_a_missing_socket_is_logged_once(tmp_path: Path) -> None:
    missing = Systemd({"NOTIFY_SOCKET": str(tmp_path / "gone")})
    with capture_logs() as logs:
        missing.notify("READY=1")
        missing.notify("STOPPING=1")
    assert [entry["event"] for entry in logs] == ["cannot notify systemd; check NOTIFY_SOCKET"]


@pytest.mark.slow
@pytest.mark.parametrize(("options", "nodes"), [([], 1), (["--workers=2"], 2), (["--code=code"], 1)])
def test_up_is_ready_once_all_nodes_have_joined(
    listener: Listener, options: list[str], nodes: int, tmp_path: Path
) -> None:
    command = [sys.executable, "-m", "ringcast", "up", "--alone", "--json", *options]
    output = tmp_path / "output"
    environment = os.environ | listener.environment
    with output.open("w") as file, subprocess.Popen(command, env=environment, cwd=tmp_path, stdout=file) as up:
        try:
            listener.until("READY=1")
            assert output.read_text().count('"ready"') == nodes
            listener.until("WATCHDOG=1")
            up.terminate()
            assert "READY=1" not in listener.until("STOPPING=1")
            assert up.wait(60) == 0
        finally:
            up.kill()


@pytest.mark.slow
@pytest.mark.parametrize("option", ["--code=code", "--workers=1"])
def test_a_supervisor_relays_the_watchdog_of_its_worker(listener: Listener, option: str, tmp_path: Path) -> None:
    command = [sys.executable, "-m", "ringcast", "up", "--alone", "--json", option]
    with subprocess.Popen(command, env=os.environ | listener.environment, cwd=tmp_path, stdout=subprocess.PIPE) as up:
        assert up.stdout is not None
        try:
            listener.until("READY=1")
            worker = json.loads(up.stdout.readline())["pid"]
            if option == "--code=code":
                listener.until("STATUS=serving; members: 1, actors: 0")
            for _ in range(15):
                listener.until("WATCHDOG=1")
            os.kill(worker, signal.SIGSTOP)
            try:
                assert any(listener.is_silent(2) for _ in range(30))
            finally:
                os.kill(worker, signal.SIGKILL)
            listener.until("WATCHDOG=1")  # while its successor starts
        finally:
            up.terminate()
