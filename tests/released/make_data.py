"""Write what a release stores into a folder.

    python -m tests.released.make_data data-COMMIT     in a checkout of that commit

Needs PostgreSQL and Redis on this machine. Run once for each commit that changes a stored form, and never again.
"""

from __future__ import annotations

import contextlib
import json
import os
import re
import socket
import sqlite3
import subprocess
import sys
import tempfile
from base64 import b64encode
from pathlib import Path
from typing import Any

import redis

from tests.released.check import HERE, apart, program, run
from tests.servers import postgresql_server, redis_server

STEPS = [("functions.py", "past")]
"""The programs whose stored form has changed in the newest release. The earlier releases' data covers the others.

The writers' clocks must go back from step to step, so that no step finds an earlier one's reminders due. Jobs come
last, because any node would serve their queues.
"""

WRITER = """
import os, runpy, sys
from ringcast.runtime.durable.retention.agreed_date import AgreedDate
assert AgreedDate._leads
AgreedDate._leads = lambda self: (0.0, 0.0)
del sys.argv[0]
sys.path[0] = os.path.dirname(sys.argv[0])
runpy.run_path(sys.argv[0], run_name="__main__")
"""
"""Runs a writer as if the store's server had the writer's date. The server's own date would put expiry off."""


def write(store: str, *steps: tuple[str, str]) -> None:
    for name, step in steps:
        run(sys.executable, "-c", WRITER, HERE / "programs" / name, step, store)


def impersonal(stored: bytes) -> None:
    for word in (f'"{socket.gethostname()}"', os.getcwd(), str(HERE), f" {tempfile.gettempdir()}/", f"{Path.home()}/"):
        assert word.encode() not in stored, f"the data names this machine: {word}"


def main() -> None:
    out = HERE / sys.argv[1]
    out.mkdir()
    program("data_dir.py", "write", str(out))
    program("checkpoints.py", "write", str(out))
    program("lone_starts.py", "write", str(out))
    with tempfile.TemporaryDirectory() as folder:
        write(f"sqlite:///{folder}/store.sqlite", *STEPS)
        with contextlib.closing(sqlite3.connect(f"{folder}/store.sqlite")) as database:
            database.execute("VACUUM")  # free pages hold what was deleted
        impersonal(stored := Path(folder, "store.sqlite").read_bytes())
        (out / "store.sqlite").write_bytes(stored)
        for file in Path(folder).glob("store.sqlite-cluster-*"):  # the cluster's row
            (out / file.name).write_bytes(file.read_bytes())
    with postgresql_server() as server:
        write(server.address, *STEPS, ("functions.py", "idle"))
        run(sys.executable, "-m", "ringcast", "store", "backup", out / "store.backup", "--store", server.address)
        (out / "store.backup").chmod(0o644)
        impersonal((out / "store.backup").read_bytes())
        dump = ["pg_dump", "--inserts", "--no-owner", "--no-privileges", "-d", server.address]
        text = subprocess.run(dump, check=True, capture_output=True, text=True).stdout
        impersonal(text.encode() + bytes.fromhex("".join(re.findall(r"'\\x([0-9a-f]*)'", text))))
        lines = [
            line
            for line in text.splitlines()
            if line and not line.startswith(("--", "SET ", "SELECT pg_catalog", "\\"))
        ]
        (out / "postgresql.sql").write_text("\n".join(["SET default_toast_compression = lz4;", *lines, ""]), "utf-8")
    with redis_server() as server:
        write(server.address, *STEPS)
        client: Any = redis.Redis.from_url(server.address)  # pyright: ignore[reportUnknownMemberType]
        rows = {b64encode(key).decode(): b64encode(client.dump(key)).decode() for key in sorted(client.keys("*"))}
        client.config_set("rdbcompression", "no")
        impersonal(b"".join(key + client.dump(key) for key in client.keys("*")))
        (out / "redis.json").write_text(json.dumps(rows, indent=0), "utf-8")


if __name__ == "__main__":
    with apart():
        tempfile.gettempdir()  # this process keeps its folder
        os.environ.update(TMPDIR="/var/tmp", RINGCAST_LOG="critical")  # a crashed writer's rows name its lock file
        main()
