"""Runs the README's first program as its commands do: ``python first_program.py README.md [STORE]``.

Those commands are for a Unix shell, so this does the same from Python, with the commands of its own environment. It
works in the current folder.
"""

import contextlib
import json
import re
import socket
import subprocess
import sys
import sysconfig
import time
import urllib.request
from collections.abc import Callable
from pathlib import Path
from typing import Any

import psutil

WAIT_LIMIT = 180.0
SCRIPTS = Path(sysconfig.get_path("scripts"))


def wait_until(condition: Callable[[], bool], what: str) -> None:
    end = time.monotonic() + WAIT_LIMIT
    while not condition():
        assert time.monotonic() < end, f"{what} did not happen within {WAIT_LIMIT:.0f} s"
        time.sleep(1)


def has_three_members() -> bool:
    said = subprocess.run([SCRIPTS / "ringcast", "status"], capture_output=True, timeout=WAIT_LIMIT, check=False)
    sys.stdout.buffer.write(said.stdout + said.stderr)
    sys.stdout.flush()
    return b"3 members, agreed" in said.stdout


def is_healthy() -> bool:
    said = subprocess.run([SCRIPTS / "ringcast", "status"], capture_output=True, timeout=WAIT_LIMIT, check=False)
    return said.returncode == 0


def deposit(port: int, cents: int) -> Any:
    direct = urllib.request.build_opener(urllib.request.ProxyHandler({}))
    with direct.open(f"http://127.0.0.1:{port}/ann/{cents}", b"", WAIT_LIMIT) as answer:
        print(found := json.load(answer), flush=True)
    return found


def main(readme: str, store: str = "sqlite:///bank.db") -> None:
    program = re.findall(r"^```python\n(# bank\.py\n.*?)^```", Path(readme).read_text("utf-8"), re.M | re.S)[0]
    assert "sqlite:///bank.db" in program
    Path("bank.py").write_text(program.replace("sqlite:///bank.db", store), "utf-8")
    with socket.create_server(("127.0.0.1", 0)) as free:
        port = free.getsockname()[1]
    # uvicorn kills a worker that takes over five seconds to start, as one does on a busy machine.
    options = ["--port", str(port), "--workers", "3", "--timeout-worker-healthcheck", "60"]
    with subprocess.Popen([str(SCRIPTS / "uvicorn"), "bank:app", *options]) as server:
        family = psutil.Process(server.pid)
        try:
            wait_until(has_three_members, "A cluster of three")
            first = deposit(port, 500)
            assert first["balance"] == 500
            (worker,) = [process for process in family.children(recursive=True) if process.pid == first["pid"]]
            worker.kill()
            wait_until(is_healthy, "The recovery from the kill")
            second = deposit(port, 250)
            assert second["balance"] == 750
            assert second["pid"] != first["pid"]
            wait_until(has_three_members, "The return to three members")
            assert deposit(port, 1)["balance"] == 751
        finally:
            everyone = [family, *family.children(recursive=True)]
            for process in everyone:
                with contextlib.suppress(psutil.Error):
                    process.kill()
            psutil.wait_procs(everyone, 10)


if __name__ == "__main__":
    main(*sys.argv[1:])
