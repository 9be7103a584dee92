"""The table of job workers, whose programs are in benchmarks/fleet."""

import os
import subprocess
import sys
from tempfile import NamedTemporaryFile

from benchmarks.fleet.loads import LOADS, QUICK
from benchmarks.harness.comparison import markdown
from benchmarks.jobs.command import PEERS
from benchmarks.servers import postgresql_server, redis_server


def _seconds(system: str, load: str) -> float:
    is_celery = system == "celery"
    python = str(PEERS["celery"].python) if is_celery else sys.executable
    new_server = redis_server(settings={"appendonly": "no"}) if is_celery else postgresql_server()
    with new_server as server, NamedTemporaryFile() as log:
        variable = "BENCHMARK_BROKER" if is_celery else "BENCHMARK_DATABASE"
        environment = os.environ | {variable: server.address, "BENCHMARK_LOG": log.name}
        output = subprocess.check_output([python, "-m", f"benchmarks.fleet.with_{system}", load], env=environment)
    print(f"  {system}, {load}: {float(output):.2f} s", flush=True)
    return float(output)


def table(is_quick: bool) -> str:
    lines: list[list[str]] = []
    for name, load in ({"quick": QUICK} if is_quick else LOADS).items():
        ideal = load.ideal()
        shares = [f"{ideal / _seconds(system, name):.2f}" for system in ("ringcast", "celery")]
        lines.append([load.title, f"{ideal:.1f} s", *shares])
    return markdown(["Workload", "Ideal queue", "ringcast's share", "Celery's share"], lines)
