"""Time empty Django tasks, compared with the database backend of django-tasks: ``python -m benchmarks django``.

It needs Django 6, django-tasks-db and psycopg in this environment. Each backend gets its own PostgreSQL server, and the
same number of processes that run tasks. One transaction enqueues a burst for warm workers, and the time runs from its
commit until all results are stored. CPU time includes the server's, and that of ringcast's node.

Both keep their connections, and get an ``ANALYZE`` before the commit. ``db_worker`` polls every 50 ms and is quiet.
"""

import argparse
import os
import subprocess
import sys
import time
from contextlib import ExitStack, suppress
from importlib.metadata import version
from importlib.util import find_spec
from pathlib import Path
from statistics import median
from tempfile import TemporaryDirectory
from typing import Any, NamedTuple, cast

import psutil
import psycopg

from benchmarks.harness.comparison import duration, markdown, rate
from benchmarks.harness.machine import machine
from benchmarks.servers import postgresql_server
from ringcast.runtime.jobs.ledger.keys import JobList, ledger_row

BURSTS = 3
BURST_SECONDS = 300
"""A burst that takes longer has failed."""
WARM_UP_TASKS = 300
SPARE_SLOTS = 64
"""A declared ``concurrency`` with which a process does not wait for the writes between two tasks."""

SETTINGS = """
DATABASES = dict(default={database})
INSTALLED_APPS = [{backend.app!r}]
TASKS = dict(default=dict(BACKEND={backend.path!r}, OPTIONS={options}))
"""

WORK = """
from django.db import connection, transaction
from django.tasks import task

@task
def empty(): ...

def enqueue(count):
    with transaction.atomic():
        for _ in range(count):
            empty.enqueue()
        connection.cursor().execute("ANALYZE")
    print("committed", flush=True)
"""


class ComparedBackend(NamedTuple):
    app: str
    path: str
    count_finished: str


RINGCAST = ComparedBackend(
    "ringcast.django",
    "ringcast.django.TaskBackend",
    # The key of an entry ends with the number of its jobs, in two hexadecimal digits.
    "SELECT sum(('x' || right(key, 2))::bit(8)::int) FROM ringcast.ringcast_item "
    f"WHERE id = '{ledger_row('tasks.default')}' AND key LIKE '{JobList.DONE}%'",
)
DATABASE = ComparedBackend(
    "django_tasks_db",
    "django_tasks_db.DatabaseBackend",
    "SELECT count(*) FROM django_tasks_database_dbtaskresult WHERE status = 'SUCCESSFUL'",
)


class MicrosecondsPerTask(NamedTuple):
    elapsed: float
    cpu: float


def measure(
    backend: ComparedBackend, processes: int, tasks: int, concurrency: int | None = None
) -> MicrosecondsPerTask:
    """Return the medians of some bursts."""
    with ExitStack() as stack:
        server = stack.enter_context(postgresql_server())
        folder = Path(stack.enter_context(TemporaryDirectory()))
        database: dict[str, Any] = {"ENGINE": "django.db.backends.postgresql", "NAME": "postgres", "USER": "ringcast"}
        database |= {"HOST": "127.0.0.1", "PORT": server.port, "CONN_MAX_AGE": None}
        options = {} if concurrency is None else {"default": {"concurrency": concurrency}}
        (folder / "settings.py").write_text(SETTINGS.format(database=database, backend=backend, options=options))
        (folder / "work.py").write_text(WORK)
        environment = os.environ | {
            "DJANGO_SETTINGS_MODULE": "settings",
            "RINGCAST_CONFIG": f"job_workers={processes}",
            "RINGCAST_DISCOVERY": "none",
            "RINGCAST_LOG": "error",
            "XDG_DATA_HOME": str(folder),
        }

        def start(*arguments: str) -> subprocess.Popen[bytes]:
            command = [sys.executable, "-m", "django", *arguments]
            process = stack.enter_context(
                subprocess.Popen(command, cwd=folder, env=environment, stdout=subprocess.PIPE)
            )
            stack.callback(process.terminate)
            return process

        start("migrate", "-v0").wait()
        if backend is RINGCAST:
            workers = [start("ringcast", "up")]
        else:
            workers = [start("db_worker", "-v0", "--interval=0.05", "--no-reload") for _ in range(processes)]
        assert server.process is not None
        pids = [server.process.pid, *(worker.pid for worker in workers)]
        connection = stack.enter_context(psycopg.connect(server.address, autocommit=True))

        bursts: list[MicrosecondsPerTask] = []
        total = 0
        for count in [WARM_UP_TASKS] + [tasks] * BURSTS:
            sender = start("shell", "-v0", "-c", f"import work; work.enqueue({count})")
            if sender.stdout is None or not sender.stdout.readline():
                raise SystemExit(f"{backend.app} has enqueued nothing")
            total += count
            began = time.perf_counter()
            cpu_before = _cpu_seconds(pids)
            while connection.execute(backend.count_finished.encode()).fetchone() != (total,):
                if time.perf_counter() > began + BURST_SECONDS:
                    raise SystemExit(f"{backend.app} has not finished its tasks")
                time.sleep(0.1)
            elapsed = time.perf_counter() - began
            cpu = _cpu_seconds(pids) - cpu_before
            bursts.append(MicrosecondsPerTask(1e6 * elapsed / count, 1e6 * cpu / count))
    timed = bursts[1:]
    return MicrosecondsPerTask(median(burst.elapsed for burst in timed), median(burst.cpu for burst in timed))


def _cpu_seconds(pids: list[int]) -> float:
    """Return the CPU time of some processes and all their descendants, including those that have ended."""
    library = cast("Any", psutil)
    seconds = 0.0
    for root in map(library.Process, pids):
        for process in (root, *root.children(recursive=True)):
            with suppress(library.NoSuchProcess):
                seconds += sum(process.cpu_times()[:4])
    return seconds


def main(arguments: list[str]) -> int:
    parser = argparse.ArgumentParser(prog="python -m benchmarks django", description=__doc__)
    parser.add_argument("--processes", type=int, default=4, help="the processes that run tasks; default 4")
    parser.add_argument("--tasks", type=int, default=2000, help="the size of a burst; default 2,000")
    options = parser.parse_args(arguments)
    if find_spec("django_tasks_db") is None or find_spec("django.tasks") is None:
        parser.error("install 'django>=6' and django-tasks-db")

    peer = measure(DATABASE, options.processes, options.tasks)
    results = {
        "ringcast": measure(RINGCAST, options.processes, options.tasks),
        f"ringcast, `concurrency` of {SPARE_SLOTS}": measure(RINGCAST, options.processes, options.tasks, SPARE_SLOTS),
        f"django-tasks-db {version('django-tasks-db')}": peer,
    }
    rows = [
        [name, rate(cost.elapsed), f"{peer.elapsed / cost.elapsed:.2f}×", duration(cost.cpu)]
        for name, cost in results.items()
    ]
    print(markdown(["Backend", "Tasks", "Relative rate", "CPU time per task"], rows))
    print(f"Django {version('django')}, {options.processes} processes. {machine()}.")
    return 0
