"""The CPU time and the memory of a Django project's worker with four slots, when it is full and when it is idle.

Each worker gets servers of its own, and runs four jobs at once. Then all idle at the same time. After 65 s, by when
ringcast has ended its job processes, one minute is measured. Finally each runs one more job. Figures are sums over a
worker's processes, without the servers. Every system has its default settings, except that ringcast has those of a
replica in production: the profile ``lan``, and the store as its arbiter.
"""

import time
from contextlib import ExitStack
from dataclasses import dataclass
from pathlib import Path
from typing import Any, NamedTuple, cast

import psycopg
import redis

from benchmarks.servers import postgresql_server, redis_server

from . import django_project
from .deployment import Deployment, cpu_seconds, megabytes, next_line, tell, wait_until
from .django_project import CELERY, JobSystem

SLOTS = 4

_SENDER = """
import sys, django
django.setup()
from shop.tasks import enqueue
print("ready", flush=True)
input()
for _ in range(int(sys.argv[2])):
    enqueue(path=sys.argv[1], together=int(sys.argv[2]))
"""
_STATEMENTS = """
SELECT coalesce(sum(calls), 0) FROM pg_stat_statements JOIN pg_database ON oid = dbid WHERE datname = 'postgres'
"""
_CONNECTIONS = "SELECT count(*) FROM pg_stat_activity WHERE datname = 'postgres' AND backend_type = 'client backend'"


class WorkerCase(NamedTuple):
    """A job system, the checkout that ringcast is imported from, and additions to ``RINGCAST_CONFIG``."""

    system: JobSystem
    source: Path
    options: tuple[str, ...] = ()


@dataclass
class WorkerCosts:
    """The idle CPU time and the requests are those of one minute."""

    full_megabytes: float = 0
    idle_megabytes: float = 0
    idle_cpu_seconds: float = 0
    idle_requests: float = 0
    idle_connections: int = 0
    next_job_cpu_seconds: float = 0


class DjangoWorker:
    def __init__(self, stack: ExitStack, python: Path, case: WorkerCase, apps: int) -> None:
        database = stack.enter_context(postgresql_server(settings={"shared_preload_libraries": "pg_stat_statements"}))
        # In another database, so that the counting is not counted.
        self._observer = stack.enter_context(psycopg.connect(database.address, dbname="template1", autocommit=True))
        self._observer.execute("CREATE EXTENSION pg_stat_statements")
        broker = stack.enter_context(redis_server()).address if case.system is CELERY else ""
        self._redis = stack.enter_context(cast("Any", redis.Redis).from_url(broker)) if broker else None

        config = ",".join(["profile=lan", f"job_workers={SLOTS}", *case.options])
        variables = {"DJANGO_SETTINGS_MODULE": "shop.settings", "RINGCAST_CONFIG": config}
        self._deployment = deployment = Deployment(stack, python, case.source, **variables)
        django_project.write(deployment.folder, case.system, apps=apps, database_port=database.port, broker=broker)
        deployment.run("-m", "compileall", "-q", ".")
        if case.system.migrated:
            deployment.run("-m", "django", "migrate", case.system.migrated, "--verbosity=0", "--skip-checks")
        self.processes = [deployment.start(*command.split()) for command in case.system.workers]

    def run_jobs(self, count: int) -> float:
        """Run some jobs at once, and return the CPU time that the worker has used for them."""
        marks = self._deployment.folder / "marks"
        marks.write_text("")
        sender = self._deployment.start("-c", _SENDER, str(marks), str(count))
        next_line(sender)
        before = cpu_seconds(self.processes)
        tell(sender, "now")
        wait_until(lambda: len(marks.read_text()) == count, f"{count} jobs run")
        time.sleep(1)  # the worker records their results
        used = cpu_seconds(self.processes) - before
        sender.wait()
        return used

    def requests(self) -> int:
        """Return how many statements PostgreSQL has run, and how many commands Redis has."""
        [(statements,)] = self._observer.execute(_STATEMENTS)
        return int(statements + (self._redis.info()["total_commands_processed"] if self._redis else 0))

    def connections(self) -> int:
        [(connections,)] = self._observer.execute(_CONNECTIONS)
        return int(connections + (self._redis.info()["connected_clients"] - 1 if self._redis else 0))


def measure(python: Path, cases: list[WorkerCase], *, is_quick: bool) -> list[WorkerCosts]:
    apps, settling_seconds, idle_seconds = (1, 1, 2) if is_quick else (20, 65, 60)
    results = [WorkerCosts() for _ in cases]
    with ExitStack() as stack:
        workers: list[DjangoWorker] = []
        for case, costs in zip(cases, results, strict=True):
            workers.append(worker := DjangoWorker(stack, python, case, apps))
            worker.run_jobs(SLOTS)
            costs.full_megabytes = megabytes(worker.processes)

        time.sleep(settling_seconds)
        before = [(cpu_seconds(worker.processes), worker.requests()) for worker in workers]
        time.sleep(idle_seconds)
        for worker, costs, (seconds, requests) in zip(workers, results, before, strict=True):
            costs.idle_cpu_seconds = (cpu_seconds(worker.processes) - seconds) * 60 / idle_seconds
            costs.idle_requests = (worker.requests() - requests) * 60 / idle_seconds
            costs.idle_megabytes = megabytes(worker.processes)
            costs.idle_connections = worker.connections()

        for worker, costs in zip(workers, results, strict=True):
            costs.next_job_cpu_seconds = worker.run_jobs(1)
    return results
