"""Checks that the names and the stored data of every release go on working. `behaviour` checks what programs do.

    python -m tests.released.check [surface] [data] [store] [jobs] [upgrade | newest-upgrade | older-upgrades]
                                   [RELEASE ...]

surface   every public name, parameter, command, option, fixture, route and metric of a release is still there; from
          c998b3c on also its environment variables, exit codes and fields of `--json`; from 97e0fcf6 on the module
          paths under which its own classes are stored and sent (surface-RELEASE.json)
data      what a release has stored in SQLite, PostgreSQL and Redis opens, whole; a node starts on its data_dir; and
          from c998b3c on its backup is restored; from 8f42bf3a on its waiting agents go on, which needs their
          libraries; from 97e0fcf6 on what was enqueued in PostgreSQL is delivered, also from the backup; from d7a2022f
          on its jobs run once, in order and within their limits, and its checkpoints are read (data-RELEASE/)
store     stores that an application wrote against the documented interface still serve a node
upgrade   a cluster of the release's nodes is replaced, one by one, by nodes of this checkout, under calls: none fails,
          durable state goes on, and from e849f8e on so do shared objects, streams, tasks and clients; from c998b3c on
          also sent messages, stored collections and background calls; from 973eae86 on also runs, indexes, actors that
          keep running, the cluster's row and a supervision tree; from 8f42bf3a on also handles, followers, parents, an
          SQL view and a tree whose declaration changes; from 97e0fcf6 on also approvals, rounds and forced ends. The
          release's code is taken from this checkout's history, so a shallow clone does not do.
jobs      from d7a2022f on, two nodes on PostgreSQL are upgraded and rolled back, with kills, under jobs and checkpoints

Without a word, all five run. `newest-upgrade` is the upgrade from the newest release alone, which `.ci/run` has, and
`older-upgrades` are the others, which `.ci/full` has.

It exits with 1 for what falls short. `tests.servers` installs the servers that are missing. Two parts run at a time.
Only bytecode is written to this folder, and several checks may run at once. The files in programs/ stand for users'
programs: they stay as they were written for a release, and no linter reads them.
"""

from __future__ import annotations

import contextlib
import json
import os
import shutil
import subprocess
import sys
import tempfile
import threading
import time
from base64 import b64decode
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from pathlib import Path
from typing import Any

import redis

from tests.servers import postgresql_server, redis_server

HERE = Path(__file__).resolve().parent
CHECKOUT = HERE.parent.parent
FIRST = "02c5fa4"
"""The release that has actors only: no shared objects and no tasks."""
SECOND = "e849f8e"
"""The release that has those, but no stored collections, sent messages or backups."""
THIRD = "c998b3c"
"""The release that has those too, but no runs, indexes or cluster's row."""
FOURTH = "973eae86"
"""The release that has those too, but no handles, agents or SQL views."""
FIFTH = "8f42bf3a"
"""The release that has those too, but no approvals, strict runs or enqueued messages."""
BEFORE_APPROVALS = FIRST, SECOND, THIRD, FOURTH, FIFTH
BEFORE_JOBS = *BEFORE_APPROVALS, "97e0fcf6"
RELEASES = [*BEFORE_JOBS, "d7a2022f"]
"""The commits that were released, oldest first."""
PSQL = ("psql", "-qX", "-v", "ON_ERROR_STOP=1", "-d")
AT_ONCE = 2
SAID = threading.local()
"""`lines` has the output of the job that a thread is doing."""

Job = tuple[str, Callable[[], None]]


@contextlib.contextmanager
def apart() -> Iterator[None]:
    """Give the programs a secret of their own, and none of the user's settings."""
    with tempfile.TemporaryDirectory() as folder:
        for name in [name for name in os.environ if name.startswith(("RINGCAST_", "PYTEST_"))]:
            del os.environ[name]
        os.environ.update(RINGCAST_LOG="error", XDG_DATA_HOME=folder, PGCLIENTENCODING="UTF8", PYTHONOPTIMIZE="")
        # Dozens of programs start, so they need cached bytecode. A cache of their own is the second choice, because
        # every library must first be compiled into it.
        if os.environ.pop("PYTHONDONTWRITEBYTECODE", None):
            os.environ["PYTHONPYCACHEPREFIX"] = f"{folder}/bytecode"
        yield


def extract(commit: str, folder: Path) -> Path:
    """Put the files of a commit into a folder, and return that."""
    archive = subprocess.run(["git", "archive", commit], check=True, stdout=subprocess.PIPE, cwd=CHECKOUT).stdout
    folder.mkdir(exist_ok=True)
    subprocess.run(["tar", "x", "-C", folder], input=archive, check=True)
    return folder


def run(*words: object) -> None:
    with tempfile.TemporaryFile("w+", errors="replace") as said:  # a pipe would wait for a failed program's children
        try:
            subprocess.run(list(map(str, words)), stdout=said, stderr=said, check=True, timeout=900)
        finally:
            said.seek(0)
            (SAID.lines.append if hasattr(SAID, "lines") else sys.stdout.write)(said.read())


def program(name: str, *words: object) -> None:
    run(sys.executable, HERE / "programs" / name, *words)


def surface(releases: list[str]) -> list[Job]:
    return [("surface", partial(program, "surface.py", *(HERE / f"surface-{one}.json" for one in releases)))]


def opens(commit: str, address: str, *how: str) -> None:
    if commit not in BEFORE_JOBS:
        program("jobs.py", "read", address)  # first, because any node would serve its queues
        if not address.startswith("sqlite"):  # only SQLite's own file has the programs that send nothing
            if address.startswith("postgresql"):
                program("tables.py", "read", address)
            program("outboxes.py", "read", address)
            program("ledger.py", "read", address)
            return
    if commit not in (FIRST, SECOND, THIRD):
        program("runs.py", "read", address, *how)
    if commit not in (FIRST, SECOND, THIRD, FOURTH):
        program("handles.py", "read", address, *how)
        program("assistants.py" if commit == FIFTH else "inboxes.py", "read", address)
    if commit not in BEFORE_APPROVALS:
        program("approvals.py", "read", address)
        if address.startswith("postgresql"):
            program("tables.py", "read", address)
    if commit not in (FIRST, SECOND):
        program("outboxes.py", "read", address)
    if commit != FIRST:
        program("objects.py", "read", address)
    program("ledger.py", "read", address)


def restore(release: Path, address: str) -> None:
    run(sys.executable, "-m", "ringcast", "store", "restore", release / "store.backup", "--store", address)


def in_sqlite(folders: dict[str, Path]) -> None:
    for commit, release in folders.items():
        with tempfile.TemporaryDirectory() as folder:
            for file in release.glob("store.sqlite*"):  # the cluster's row has a file of its own
                shutil.copyfile(file, f"{folder}/{file.name}")  # without its read-only mode
            opens(commit, f"sqlite:///{folder}/store.sqlite")


def in_postgresql(folders: dict[str, Path]) -> None:
    with postgresql_server() as server:
        for commit, release in folders.items():
            run(*PSQL, server.address, "-c", f"CREATE DATABASE of_{commit}")
            run(*PSQL, address := f"{server.address.rpartition('/')[0]}/of_{commit}", "-1f", release / "postgresql.sql")
            opens(commit, address)
            if commit not in BEFORE_APPROVALS:  # only this store delivers the enqueued messages of a backup
                run(*PSQL, server.address, "-c", f"CREATE DATABASE of_{commit}_restored")
                restore(release, f"{address}_restored")
                if commit not in BEFORE_JOBS:
                    program("jobs.py", "read", f"{address}_restored")
                program("tables.py", "read", f"{address}_restored", "restored")


def in_redis(folders: dict[str, Path]) -> None:
    for commit, release in folders.items():
        with redis_server() as server:
            client: Any = redis.Redis.from_url(server.address)  # pyright: ignore[reportUnknownMemberType]
            with client, client.pipeline() as batch:
                for key, value in json.loads((release / "redis.json").read_text("utf-8")).items():
                    batch.restore(b64decode(key), 0, b64decode(value))
                batch.execute()
            opens(commit, server.address)


def in_files(folders: dict[str, Path]) -> None:
    program("data_dir.py", "read", *folders.values())
    for commit, release in folders.items():
        if commit not in BEFORE_JOBS:
            program("checkpoints.py", "read", release)
        elif commit not in (FIRST, SECOND):
            with tempfile.TemporaryDirectory() as folder:
                address = f"sqlite:///{folder}/store.sqlite"
                restore(release, address)
                opens(commit, address, "restored")


def data(releases: list[str]) -> list[Job]:
    # A release without a folder has changed no stored form.
    folders = {one: HERE / f"data-{one}" for one in releases if (HERE / f"data-{one}").is_dir()}
    kinds = {"data_dir and backup": in_files, "PostgreSQL": in_postgresql, "Redis": in_redis, "SQLite": in_sqlite}
    return [(f"data in {name}", partial(check, folders)) for name, check in kinds.items()]


def store(releases: list[str]) -> list[Job]:
    return [("store", partial(program, "own_store.py"))]


def upgrade(releases: list[str]) -> list[Job]:
    def roll(commit: str) -> None:
        with tempfile.TemporaryDirectory() as folder:
            extract(commit, Path(folder))
            work = {FIRST: "actors", SECOND: "objects", THIRD: "sends", FOURTH: "runs", FIFTH: "handles"}
            program("rolling.py", folder, CHECKOUT, work.get(commit, "approvals"))

    def roll_trees(commit: str) -> None:
        with tempfile.TemporaryDirectory() as folder:
            program("rolling_trees.py", extract(commit, Path(folder)), CHECKOUT)

    trees: list[Job] = [
        (f"trees from {commit}", partial(roll_trees, commit)) for commit in releases if commit == FOURTH
    ]
    return [*trees, *((f"upgrade from {commit}", partial(roll, commit)) for commit in releases)]


def newest_upgrade(releases: list[str]) -> list[Job]:
    return upgrade([one for one in releases if one == RELEASES[-1]])


def older_upgrades(releases: list[str]) -> list[Job]:
    return upgrade([one for one in releases if one != RELEASES[-1]])


def mixed_jobs(releases: list[str]) -> list[Job]:
    def roll(commit: str) -> None:
        with tempfile.TemporaryDirectory() as folder, postgresql_server() as server:
            program("rolling_jobs.py", extract(commit, Path(folder)), CHECKOUT, server.address)

    return [(f"jobs from {commit}", partial(roll, commit)) for commit in releases if commit not in BEFORE_JOBS]


CHECKS: dict[str, Callable[[list[str]], list[Job]]] = {
    "surface": surface,
    "upgrade": upgrade,
    "jobs": mixed_jobs,
    "data": data,
    "store": store,
    "newest-upgrade": newest_upgrade,
    "older-upgrades": older_upgrades,
}
EVERYTHING = ["surface", "upgrade", "jobs", "data", "store"]


def passes(job: Job) -> bool:
    """Do a job, and print what it has said in one piece."""
    (name, work), began, is_well = job, time.monotonic(), True
    lines = SAID.lines = list[str]()
    try:
        work()
    except (subprocess.SubprocessError, AssertionError) as error:
        is_well = False
        lines.append(f"{name}: {error}\n")
    print(f"-- {name} took {time.monotonic() - began:.0f} s\n{''.join(lines)}", end="", flush=True)
    return is_well


def main() -> int:
    words = sys.argv[1:]
    if set(words) - {*CHECKS, *RELEASES}:
        print(f"check.py takes any of: {', '.join([*CHECKS, *RELEASES])}")
        return 2
    releases = [word for word in words if word in RELEASES] or RELEASES
    checks = [word for word in words if word in CHECKS] or EVERYTHING
    jobs = [job for name in checks for job in CHECKS[name](releases)]
    with apart(), ThreadPoolExecutor(AT_ONCE) as pool:
        failed = [name for (name, _), is_well in zip(jobs, pool.map(passes, jobs), strict=True) if not is_well]
    print("released: " + ("all well" if not failed else f"falls short: {', '.join(failed)}"))
    return 1 if failed else 0


if __name__ == "__main__":
    sys.exit(main())
