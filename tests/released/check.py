"""Checks that what was released goes on working.

    python -m tests.released.check [surface] [data] [store] [upgrade] [COMMIT]

surface   every public name, parameter, command, option, fixture, route and metric of a release is still there
          (surface-COMMIT.json)
data      what a release has stored in SQLite, PostgreSQL and Redis opens, whole (data-COMMIT/)
store     stores that an application wrote against the documented interface still serve a node
upgrade   a cluster of the release's nodes is replaced, one by one, by nodes of this checkout, under calls: none fails,
          durable state goes on, and from e849f8e on so do shared objects, streams, tasks and clients. The release's
          code is taken from this checkout's history by its commit, so a shallow clone does not do.

It exits with 1 for what falls short. `tests.servers` installs the servers that are missing. Nothing is written to this
folder, and several checks may run at once. The files in programs/ stand for users' programs: they stay as they were
written for a release, and no linter reads them.
"""

from __future__ import annotations

import contextlib
import json
import os
import shutil
import subprocess
import sys
import tempfile
import time
from base64 import b64decode
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import redis

from tests.servers import postgresql_server, redis_server

HERE = Path(__file__).resolve().parent
CHECKOUT = HERE.parent.parent
FIRST = "02c5fa4"
"""The release that has actors only: no shared objects and no tasks."""
RELEASES = sorted(path.stem.partition("-")[2] for path in HERE.glob("surface-*.json"))


@contextlib.contextmanager
def apart() -> Iterator[None]:
    """Give the programs a secret and a bytecode cache of their own, and none of the user's settings."""
    with tempfile.TemporaryDirectory() as folder:
        for name in [name for name in os.environ if name.startswith(("RINGCAST_", "PYTEST_"))]:
            del os.environ[name]
        os.environ.update(RINGCAST_LOG="error", XDG_DATA_HOME=folder, PGCLIENTENCODING="UTF8", PYTHONOPTIMIZE="")
        os.environ.update(PYTHONDONTWRITEBYTECODE="", PYTHONPYCACHEPREFIX=f"{folder}/bytecode")
        yield


def program(name: str, *words: str) -> None:
    subprocess.run([sys.executable, str(HERE / "programs" / name), *words], check=True, timeout=600)


def surface(releases: list[str]) -> None:
    program("surface.py", *(str(HERE / f"surface-{commit}.json") for commit in releases))


def data(releases: list[str]) -> None:
    def opens(commit: str, address: str) -> None:
        if commit != FIRST:
            program("objects.py", "read", address)
        program("ledger.py", "read", address)

    for commit in releases:
        release = HERE / f"data-{commit}"
        if not release.is_dir():  # it changed no stored form
            continue
        print(f"-- {release.name}", flush=True)
        with tempfile.TemporaryDirectory() as folder:
            shutil.copyfile(release / "store.sqlite", f"{folder}/store.sqlite")  # without its read-only mode
            opens(commit, f"sqlite:///{folder}/store.sqlite")
        with postgresql_server() as server:
            load = [
                "psql",
                "-qX1",
                "-v",
                "ON_ERROR_STOP=1",
                "-d",
                server.address,
                "-f",
                str(release / "postgresql.sql"),
            ]
            subprocess.run(load, check=True)
            opens(commit, server.address)
        with redis_server() as server:
            client: Any = redis.Redis.from_url(server.address)  # pyright: ignore[reportUnknownMemberType]
            with client, client.pipeline() as batch:
                for key, value in json.loads((release / "redis.json").read_text("utf-8")).items():
                    batch.restore(b64decode(key), 0, b64decode(value))
                batch.execute()
            opens(commit, server.address)


def store(releases: list[str]) -> None:
    program("own_store.py")


def upgrade(releases: list[str]) -> None:
    for commit in releases:
        print(f"-- upgrade from {commit}", flush=True)
        with tempfile.TemporaryDirectory() as folder:
            archive = subprocess.run(
                ["git", "archive", commit], check=True, stdout=subprocess.PIPE, cwd=CHECKOUT
            ).stdout
            subprocess.run(["tar", "x", "-C", folder], input=archive, check=True)
            program("rolling.py", folder, str(CHECKOUT), "actors" if commit == FIRST else "objects")


CHECKS: dict[str, Callable[[list[str]], None]] = {"surface": surface, "data": data, "store": store, "upgrade": upgrade}


def main() -> int:
    words = sys.argv[1:]
    failed: list[str] = []
    if set(words) - {*CHECKS, *RELEASES}:
        print(f"check.py takes any of: {', '.join([*CHECKS, *RELEASES])}")
        return 2
    with apart():
        for name in [word for word in words if word in CHECKS] or CHECKS:
            began = time.monotonic()
            try:
                CHECKS[name]([word for word in words if word in RELEASES] or RELEASES)
            except (subprocess.SubprocessError, AssertionError) as error:
                failed.append(name)
                print(f"{name}: {error}")
            print(f"-- {name} took {time.monotonic() - began:.0f} s", flush=True)
    print("released: " + ("all well" if not failed else f"falls short: {', '.join(failed)}"))
    return 1 if failed else 0


if __name__ == "__main__":
    sys.exit(main())
