"""The CPU time of an idle node, one process each, with the default timing on the loopback and on a network.

The bare program has the wake-ups that failure detection and leases need, and nothing else. In each interval it pings
one peer and asks all peers for a lease, and it answers theirs. It packs and encrypts each message, sends all
of them over UDP from an asyncio loop, and checks and remembers nothing. Linux only.
"""

from __future__ import annotations

import asyncio
import contextlib
import os
import socket
import sys
import time
from collections.abc import Iterator
from pathlib import Path
from statistics import mean, median
from typing import Any

import msgpack
from cryptography.hazmat.primitives.ciphers.aead import AESGCM

from benchmarks.child import Child, ready
from benchmarks.comparison import Comparison
from ringcast import Node, NodeConfig, Seeds, run
from ringcast.runtime.config import PROFILES

NODES = 3
SECONDS = 5.0
_HOST = "127.0.0.1"


def cpu_seconds(pid: str, thread: str) -> float:
    """Return the CPU time of a process's threads whose id matches the pattern `thread`."""
    nanoseconds = 0
    for path in Path(f"/proc/{pid}/task").glob(f"{thread}/schedstat"):
        with contextlib.suppress(FileNotFoundError, ProcessLookupError):  # the thread has just ended
            nanoseconds += int(path.read_text().split()[0])
    return nanoseconds / 1e9


def start(stack: contextlib.ExitStack, role: str, profile: str) -> list[tuple[str, str]]:
    """Start a cluster, and return the ids of each process and of its membership thread."""
    addresses, ids = list[str](), list[tuple[str, str]]()
    for _ in range(NODES):
        address, pid, thread = stack.enter_context(Child(__name__, None, role, profile, *addresses)).address.split()
        addresses.append(address)
        ids.append((pid, thread))
    return ids


def percentages(groups: list[list[tuple[str, str]]], seconds: float) -> list[float]:
    """Return each group's mean share of a core during the next `seconds`."""
    began, before = time.monotonic(), [mean(cpu_seconds(*ids) for ids in group) for group in groups]
    time.sleep(seconds)
    took, after = time.monotonic() - began, [mean(cpu_seconds(*ids) for ids in group) for group in groups]
    return [(now - then) / took * 100 for then, now in zip(before, after, strict=True)]


def measure(rounds: int, scale: float) -> Iterator[Comparison]:
    os.environ.setdefault("RINGCAST_LOG", "critical")
    for profile in ("local", "lan") if scale >= 0.1 else ("local",):
        with contextlib.ExitStack() as stack:
            nodes, bares = start(stack, "node", profile), start(stack, "bare", profile)
            time.sleep(SECONDS * scale)  # until the news of the joins has been gossiped
            groups = [nodes, [(pid, "*") for pid, _ in nodes], bares]
            taken = [percentages(groups, max(SECONDS * scale, 0.5)) for _ in range(rounds)]
        membership, process, floor = map(median, zip(*taken, strict=True))
        name = f"{NODES} idle nodes, profile {profile}"
        yield Comparison(f"{name}: membership of each", "% of a core", membership, at_most=0.2)
        yield Comparison(f"{name}: the whole process", "% of a core", process, "bare program", max(floor, 1e-6))


async def node(profile: str, seeds: list[str]) -> None:
    discovery = [Seeds(seeds)] if seeds else []
    async with Node(cluster="speed-idle", discovery=discovery, config=NodeConfig(profile=profile)) as started:
        thread = started._membership._thread
        assert thread is not None
        ready(f"{started.address} {os.getpid()} {thread._thread.native_id}")
        await asyncio.Event().wait()


async def bare(interval: float, ports: set[int]) -> None:
    cipher = AESGCM(bytes(32))
    codec: Any = msgpack

    def send(is_request: bool, port: int) -> None:
        nonce = os.urandom(12)
        udp.sendto(nonce + cipher.encrypt(nonce, codec.packb([is_request, "node", 1]), None), (_HOST, port))

    def receive() -> None:
        data, (_, port) = udp.recvfrom(128)
        ports.add(port)
        if codec.unpackb(cipher.decrypt(data[:12], data[12:], None))[0]:
            send(False, port)

    with socket.socket(type=socket.SOCK_DGRAM) as udp:
        udp.bind((_HOST, 0))
        asyncio.get_running_loop().add_reader(udp, receive)
        ready(f"{udp.getsockname()[1]} {os.getpid()} *")
        while True:
            for port in (*list(ports)[:1], *ports):
                send(True, port)
            await asyncio.sleep(interval)


if __name__ == "__main__":
    match sys.argv[3:]:
        case ["node", name, *others]:
            run(node(name, others))
        case [_, name, *others]:
            asyncio.run(bare(PROFILES[name].renewal, set(map(int, others))))
        case _:
            sys.exit("run `python -m benchmarks speed idle`")
