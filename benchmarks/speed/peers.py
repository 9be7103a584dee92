"""casty, xoscar and Erlang on each workload of this package that they can do.

Each runs with its own defaults, so without TLS. Calls and activations use the scripts that `benchmarks.peers`
describes, and the other workloads use the programs in ``_peers``. A peer that is not installed is named and left out.
"""

from __future__ import annotations

import os
import socket
import statistics
import subprocess
import sys
from collections import defaultdict
from collections.abc import Iterator
from pathlib import Path
from tempfile import TemporaryDirectory

from benchmarks import peers
from benchmarks.comparison import Comparison
from benchmarks.servers import postgresql_server

PROGRAMS = Path(__file__).with_name("_peers")
CALLS = {
    "S1": ("activations", "/s"),
    "L2": ("local ask, one at a time", "/s"),
    "L3": ("local ask, 1,000 in flight", "/s"),
    "R1": ("remote ask, one at a time", "us p50"),
    "R2": ("remote ask, 256 in flight", "/s"),
    "R3": ("remote tell", "/s"),
}
WORKS = {
    "casty": ("records", "crowd", "saves", "membership", "leave"),
    "xoscar": ("records", "crowd"),
    "erlang": ("records", "crowd", "spawning", "membership"),
}
LIMIT_S = 600


def _run(peer: str, work: str, scale: float, postgresql: str) -> Iterator[tuple[str, str, float]]:
    """Run a workload in fresh processes, and yield the name, unit and value of each figure that it prints."""
    with TemporaryDirectory() as folder:
        env = {**os.environ, "HOME": folder, "POSTGRESQL": postgresql}
        command: list[str | Path] = [peers.HOME / peer / "bin" / "python", PROGRAMS / f"with_{peer}.py"]
        if peer == "erlang":
            subprocess.run(["erlc", "-o", folder, PROGRAMS / "with_erlang.erl"], check=True)
            with socket.create_server(("127.0.0.1", 0)) as free:
                env["ERL_FLAGS"] = f"-start_epmd false -erl_epmd_port {free.getsockname()[1]}"
            command = ["erl", "-noshell", "-run", "with_erlang", "main"]
        command += [work, f"{scale:f}"]
        done = subprocess.run(command, cwd=folder, env=env, timeout=LIMIT_S, stdout=subprocess.PIPE)
    if done.returncode:
        print(f"{peer} failed in the workload {work}, with the error above", file=sys.stderr)
    for line in done.stdout.decode().splitlines():
        name, unit, value = line.split("|")
        yield name, unit, float(value)


def measure(rounds: int, scale: float) -> Iterator[Comparison]:
    for peer in peers.PEERS:
        if peer.name not in WORKS:
            continue
        if reason := peers.absent(peer):
            print(f"{peer.name} is left out: {reason}", file=sys.stderr)
            continue
        taken: defaultdict[tuple[str, str], list[float]] = defaultdict(list)
        with postgresql_server() as server:
            for _ in range(rounds):
                for work, (name, unit) in CALLS.items():
                    taken[name, unit].append(peers.measure(peer, work, unit, str(scale)))
                for work in WORKS[peer.name]:
                    for name, unit, value in _run(peer.name, work, scale, server.address):
                        taken[name, unit].append(value)
        for (name, unit), values in taken.items():
            yield Comparison(f"{peer.name}: {name}", unit, statistics.median(values))
