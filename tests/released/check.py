"""Checks that the names and the stored data of every release go on working. `behaviour` checks what programs do.

    python -m tests.released.check [surface] [data] [store] [upgrade] [jobs] [functions] [owners] [RELEASE ...]
    python -m tests.released.check newest-upgrade | older-upgrades

surface   every public name, parameter, command, option, fixture, route and metric of a release is still there; from
          c998b3c on also its environment variables, exit codes and fields of `--json`; from 97e0fcf6 on the module
          paths under which its own classes are stored and sent (surface-RELEASE.json)
data      what a release has stored in SQLite, PostgreSQL and Redis opens, whole; a node starts on its data_dir; and
          from c998b3c on its backup is restored; from 8f42bf3a on its waiting agents go on, which needs their
          libraries; from 97e0fcf6 on what was enqueued in PostgreSQL is delivered, also from the backup; from d7a2022f
          on its jobs run once, in order and within their limits, and its checkpoints are read; from 8e773a15 on so do
          its functions with `@job`, its queues stay paused, and its provisional checkpoints are read (data-RELEASE/)
store     stores that an application wrote against the documented interface still serve a node
upgrade   a cluster of the release's nodes is replaced, one by one, by nodes of this checkout, under calls: none fails,
          durable state goes on, and from e849f8e on so do shared objects, streams, tasks and clients; from c998b3c on
          also sent messages, stored collections and background calls; from 973eae86 on also runs, indexes, actors that
          keep running, the cluster's row and a supervision tree; from 8f42bf3a on also handles, followers, parents, an
          SQL view and a tree whose declaration changes; from 97e0fcf6 on also approvals, rounds and forced ends. The
          release's code is taken from this checkout's history, so a shallow clone does not do.
jobs      from d7a2022f on, two nodes on PostgreSQL are upgraded and rolled back, with kills, under jobs and checkpoints
functions from 8e773a15 on, the same under functions with `@job` in each state, with their ids, keys and commands
owners    from 8e773a15 on, nodes of both versions join, leave and are killed, and each key always has exactly one owner

Without a word, all seven run. `newest-upgrade` is the last four for the newest release alone, which `.ci/run` has.
`older-upgrades` is the same for the other releases, which `.ci/full` has.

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
BEFORE_FUNCTIONS = *BEFORE_JOBS, "d7a2022f"
RELEASES = [*BEFORE_FUNCTIONS, "8e773a15"]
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
    if commit not in BEFORE_FUNCTIONS:  # it has changed no other stored form
        program("functions.py", "read", address)
        return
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
                if commit not in BEFORE_FUNCTIONS:
                    opens(commit, f"{address}_restored")
                    continue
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
        if commit not in BEFORE_FUNCTIONS:
            program("lone_starts.py", "read", release)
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


def roll(commit: str, name: str, *words: str) -> None:
    """Run a program that mixes the nodes of a release with those of this checkout."""
    with tempfile.TemporaryDirectory() as folder:
        program(name, extract(commit, Path(folder)), CHECKOUT, *words)


def roll_on_postgresql(commit: str, name: str) -> None:
    with postgresql_server() as server:
        roll(commit, name, server.address)


def upgrade(releases: list[str]) -> list[Job]:
    work = {FIRST: "actors", SECOND: "objects", THIRD: "sends", FOURTH: "runs", FIFTH: "handles"}
    jobs: list[Job] = []
    if FOURTH in releases:
        jobs.append((f"trees from {FOURTH}", partial(roll, FOURTH, "rolling_trees.py")))
    for commit in releases:
        jobs.append((f"upgrade from {commit}", partial(roll, commit, "rolling.py", work.get(commit, "approvals"))))
    return jobs


def mixed_jobs(releases: list[str]) -> list[Job]:
    commits = [commit for commit in releases if commit not in BEFORE_JOBS]
    return [(f"jobs from {commit}", partial(roll_on_postgresql, commit, "rolling_jobs.py")) for commit in commits]


def functions(releases: list[str]) -> list[Job]:
    commits = [commit for commit in releases if commit not in BEFORE_FUNCTIONS]
    return [
        (f"functions from {commit}", partial(roll_on_postgresql, commit, "rolling_functions.py")) for commit in commits
    ]


def owners(releases: list[str]) -> list[Job]:
    commits = [commit for commit in releases if commit not in BEFORE_FUNCTIONS]
    return [(f"owners from {commit}", partial(roll, commit, "rolling_owners.py")) for commit in commits]


def mixed_clusters(releases: list[str]) -> list[Job]:
    return [*upgrade(releases), *mixed_jobs(releases), *functions(releases), *owners(releases)]


def newest_upgrade(releases: list[str]) -> list[Job]:
    return mixed_clusters([one for one in releases if one == RELEASES[-1]])


def older_upgrades(releases: list[str]) -> list[Job]:
    return mixed_clusters([one for one in releases if one != RELEASES[-1]])


CHECKS: dict[str, Callable[[list[str]], list[Job]]] = {
    "surface": surface,
    "upgrade": upgrade,
    "jobs": mixed_jobs,
    "functions": functions,
    "owners": owners,
    "data": data,
    "store": store,
    "newest-upgrade": newest_upgrade,
    "older-upgrades": older_upgrades,
}
EVERYTHING = ["surface", "upgrade", "jobs", "functions", "owners", "data", "store"]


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
