"""What does a remote call with 40 MB of arrays cost? ``python -m benchmarks arrays``.

Each system has a sending and a receiving process, and a figure is the CPU time of both for one call. The systems take
turns, and each figure is the median of the rounds. ringcast passes the arrays through shared memory, and xoscar through
a socket without TLS. The TLS socket copies nothing at the sender, and reads into a new array. The goal is that a dict
of ten arrays costs at most 1.3 times as much as one array of the same total size. xoscar is skipped unless
``python -m benchmarks peers`` has installed it.
"""

import argparse
import contextlib
import os
import subprocess
import sys
from statistics import median
from tempfile import TemporaryDirectory

from .peers import PEERS, ROOT

GOAL = 1.3


def start(stack: contextlib.ExitStack, system: str, *arguments: str) -> subprocess.Popen[str]:
    python = str(PEERS["xoscar"].python) if system == "xoscar" else sys.executable
    command = [python, "-m", "benchmarks.calls.array_sides", system, *arguments]
    process = subprocess.Popen(command, cwd=ROOT, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True)
    return stack.enter_context(process)


def read_line(process: subprocess.Popen[str]) -> str:
    assert process.stdout is not None
    line: str = process.stdout.readline().strip()
    if not line:
        raise RuntimeError(f"{process.args!r} has ended early")
    return line


def measure(rows: list[tuple[str, str]], rounds: int) -> dict[tuple[str, str], float]:
    """Return the CPU seconds of one call for each pair of a system and a payload."""
    seconds: dict[tuple[str, str], list[float]] = {row: [] for row in rows}
    with TemporaryDirectory() as folder, contextlib.ExitStack() as stack:
        certify = "openssl req -x509 -newkey rsa:2048 -nodes -subj /CN=localhost -keyout key.pem -out certificate.pem"
        subprocess.run(certify.split(), cwd=folder, check=True, capture_output=True)
        senders: dict[str, subprocess.Popen[str]] = {}
        for system in dict(rows):
            address = read_line(start(stack, system, folder))
            senders[system] = start(stack, system, folder, address)
        for _ in range(rounds):
            for system, payload in rows:
                print(payload, file=senders[system].stdin, flush=True)
                seconds[system, payload].append(float(read_line(senders[system])))
    return {row: median(values) for row, values in seconds.items()}


def main(arguments: list[str]) -> int:
    parser = argparse.ArgumentParser(prog="python -m benchmarks arrays", description=__doc__)
    parser.add_argument("--rounds", type=int, default=7)
    options = parser.parse_args(arguments)
    os.environ.setdefault("RINGCAST_LOG", "error")
    rows = [("socket", "array"), ("ringcast", "array"), ("ringcast", "dict")]
    if PEERS["xoscar"].python.exists():
        rows += [("xoscar", "array"), ("xoscar", "dict")]
    else:
        print("xoscar is skipped: install it with `python -m benchmarks peers`")

    costs = measure(rows, options.rounds)
    for (system, payload), seconds in costs.items():
        ratio = seconds / costs["socket", "array"]
        print(f"{system:9}{payload:6}{seconds * 1000:6.0f} ms of CPU time, {ratio:.2f} times the socket's")
    ratio = costs["ringcast", "dict"] / costs["ringcast", "array"]
    print(f"ringcast's dict takes {ratio:.2f} times as much as its array (goal: at most {GOAL})")
    return 0
