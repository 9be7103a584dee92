"""The guides' consumer with aiomqtt, and their driver with paho-mqtt, read on after their broker was down."""

from __future__ import annotations

import contextlib
import socket
import subprocess
import sys
import time
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.project.test_docs import DOCS, LIMIT, blocks, session
from tests.servers import free_port, program

pytestmark = pytest.mark.slow

PROGRAM = """
import asyncio, aiomqtt
from bridge import Bridge, Device, open_client
from ringcast import Node

async def main():
    async with Node(discovery=[], store="memory:", provide={aiomqtt.Client: open_client}) as node:
        await node.ref(Bridge, "main").start()
        while name := (await asyncio.to_thread(input)):
            async with asyncio.timeout(60), open_client() as sender:
                while not await node.ref(Device, name).is_online():
                    await sender.publish(name)
                    await asyncio.sleep(0.1)
            print(name, flush=True)

asyncio.run(main())
"""


@contextlib.contextmanager
def broker(folder: Path, port: int, *, is_open_to_all: bool = True) -> Iterator[None]:
    (folder / "broker.conf").write_text(f"listener {port} 127.0.0.1\nallow_anonymous {str(is_open_to_all).lower()}\n")
    command = [program("mosquitto", folder=Path("/usr/sbin")), "-c", str(folder / "broker.conf")]
    with subprocess.Popen(command) as process:
        try:
            end = time.monotonic() + LIMIT
            while not is_open(port):
                assert time.monotonic() < end, "the broker has not started"
                time.sleep(0.05)
            yield
        finally:
            process.kill()


def is_open(port: int) -> bool:
    with socket.socket() as probe:
        return probe.connect_ex(("127.0.0.1", port)) == 0


def test_the_bridge_reads_on_after_an_outage(tmp_path: Path) -> None:
    port = free_port()
    with session(tmp_path) as reader, contextlib.ExitStack() as stack:
        for block in blocks(DOCS / "guides/always-on.md"):
            if block.language == "python":
                reader.save(block)
        environment = reader.environment | {"MQTT_HOST": "127.0.0.1", "MQTT_PORT": str(port)}
        with broker(tmp_path, port):
            pipe = subprocess.PIPE
            command = [sys.executable, "-c", PROGRAM]
            node = subprocess.Popen(command, env=environment, stdin=pipe, stdout=pipe, stderr=pipe, text=True)
            stack.enter_context(node)
            stack.callback(node.kill)
            assert node.stdin is not None
            assert node.stdout is not None
            assert node.stderr is not None
            print("devices/before", file=node.stdin, flush=True)
            assert node.stdout.readline() == "devices/before\n"
        failures = (line for line in node.stderr if "actor failed" in line)
        assert all("Bridge._pump" in next(failures) for _ in range(3))
        with broker(tmp_path, port):
            assert node.communicate("devices/after\n\n", LIMIT)[0] == "devices/after\n"
            assert node.returncode == 0


DRIVER_PROGRAM = """
import asyncio, contextlib
from ringcast import Node, props
from sensors import Sensors

async def main():
    async with Node(discovery=[]) as node:
        sensors = await node.spawn(props(Sensors), name="sensors")
        while topic := (await asyncio.to_thread(input)):
            async with asyncio.timeout(60):
                while topic == "fails":  # The first commands may leave before the driver notices the outage.
                    try:
                        await sensors.command(topic, b"")
                    except RuntimeError:
                        break
                while topic != "fails" and not await sensors.latest(topic):
                    with contextlib.suppress(RuntimeError):
                        await sensors.command(topic, b"21.5")  # The broker returns it to the driver's callback.
                    await asyncio.sleep(0.1)
            print(await sensors.latest(topic), flush=True)

asyncio.run(main())
"""


def test_the_drivers_callback_tells_its_actor_also_after_an_outage(tmp_path: Path) -> None:
    port = free_port()
    with session(tmp_path) as reader, contextlib.ExitStack() as stack:
        for block in blocks(DOCS / "guides/blocking-code.md"):
            if block.language == "python":
                reader.save(block)
        environment = reader.environment | {"MQTT_HOST": "127.0.0.1", "MQTT_PORT": str(port)}
        with broker(tmp_path, port):
            pipe = subprocess.PIPE
            command = [sys.executable, "-c", DRIVER_PROGRAM]
            node = subprocess.Popen(command, env=environment, stdin=pipe, stdout=pipe, stderr=pipe, text=True)
            stack.enter_context(node)
            stack.callback(node.kill)
            assert node.stdout is not None
            print("sensors/before", file=node.stdin, flush=True)
            assert node.stdout.readline() == "b'21.5'\n"
        print("fails", file=node.stdin, flush=True)
        assert node.stdout.readline() == "None\n"
        with broker(tmp_path, port):
            output, log = node.communicate("sensors/after\n\n", LIMIT)
        assert (output, node.returncode) == ("b'21.5'\n", 0)
        assert "error" not in log


REFUSED_PROGRAM = """
import asyncio
from ringcast import Node
from sensors import Sensors

async def main():
    async with Node(discovery=[]) as node:
        await node.ref(Sensors, "sensors").latest("sensors/any")

asyncio.run(main())
"""


def test_the_driver_raises_if_the_broker_refuses_its_login(tmp_path: Path) -> None:
    port = free_port()
    with session(tmp_path) as reader, broker(tmp_path, port, is_open_to_all=False):
        for block in blocks(DOCS / "guides/blocking-code.md"):
            if block.language == "python":
                reader.save(block)
        environment = reader.environment | {"MQTT_HOST": "127.0.0.1", "MQTT_PORT": str(port)}
        command = [sys.executable, "-c", REFUSED_PROGRAM]
        ended = subprocess.run(command, env=environment, capture_output=True, text=True, timeout=LIMIT, check=False)
        assert "ConnectionRefusedError: the broker has refused the login: Not authorized" in ended.stderr
