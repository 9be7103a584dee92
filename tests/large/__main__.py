"""Runs one large application in real processes, because most tests have two classes and a cluster that is seconds old.

    python -m tests.large [--whole] [--store postgresql|sqlite] [--keep FOLDER]

Nodes of the newest release fill the store, and this checkout's commands look at them. The nodes are then replaced one
by one under calls. Finally every command and route runs against the new nodes; see `cases`. Each line of the output
says what one step has cost the nodes. It exits with 1 if a step has failed or has exceeded its budget.
"""

from __future__ import annotations

import argparse
import contextlib
import math
import os
import shutil
import signal
import sys
import tempfile
import time
import traceback
from collections.abc import Iterator
from pathlib import Path

from click.testing import CliRunner

from ringcast.runtime.cli.commands import cli
from tests.large.cases import CASES, OperatorCase
from tests.large.deployment import Deployment
from tests.large.operating import STATEMENTS, Operator
from tests.large.size import DONE_PER_JOB, SMALL, VARIABLE, WHOLE, ApplicationSize
from tests.released.check import CHECKOUT, RELEASES, apart, extract
from tests.servers import postgresql_server

CONFIG = "profile=wan handshake_timeout=15 store_timeout=30 task_slots=1"
"""The loopback's usual lease is one second, which a node on a busy machine would lose."""

IDLE_SECONDS = {SMALL: 2.0, WHOLE: 30.0}


@contextlib.contextmanager
def deployed(size: ApplicationSize, kind_of_store: str, folder: Path) -> Iterator[Deployment]:
    """Prepare an empty store, and the environment of the nodes and the commands."""
    with contextlib.ExitStack() as stack:
        store = f"sqlite:///{folder}/store.db"
        if kind_of_store == "postgresql":
            server = stack.enter_context(postgresql_server(settings={"shared_preload_libraries": "pg_stat_statements"}))
            store = server.address
        deployment = stack.enter_context(contextlib.closing(Deployment(size, folder, store)))
        if kind_of_store == "postgresql":
            deployment.sql("CREATE EXTENSION pg_stat_statements")

        secret = str(folder / "secret")
        assert CliRunner().invoke(cli, ["secret", "new", secret]).exit_code == 0
        os.environ[VARIABLE] = size.name
        os.environ.update(
            RINGCAST_CLUSTER=f"large-{os.getpid()}",
            RINGCAST_CONFIG=CONFIG,
            RINGCAST_LOG="warning",
            RINGCAST_SECRET_FILE=secret,
            RINGCAST_STORE=store,
        )
        yield deployment


def fill(deployment: Deployment, release: Path) -> None:
    """Let nodes of the release create the application's data."""
    writer = deployment.add(release)
    writer.order("store_rows")
    if deployment.size is WHOLE:  # Otherwise the actors of all rows would stay active.
        deployment.remove(writer)

    while len(deployment.members) < deployment.size.nodes:
        deployment.add(release)
    for member in deployment.members:
        member.order("open_shared")
    deployment.members[0].order("store_work")


def change_budget(size: ApplicationSize) -> float:
    """Return the statements that a node's start or departure may cost."""
    return 1000 + 20 * (size.jobs + size.classes) + size.rows / 500


def upgrade(operator: Operator) -> None:
    """Replace each node by one of this checkout, while another makes calls."""
    deployment = operator.deployment
    size = deployment.size
    for member in deployment.members:
        member.order("remember_departures")
    for number, old in enumerate(list(deployment.members)):
        # The first new node migrates all stored jobs, and SQLite counts each row of a batch as a statement.
        migrated = size.jobs * (DONE_PER_JOB + 1) if number == 0 and deployment.store.startswith("sqlite") else 0
        with operator.budget("a new node joins", statements=change_budget(size) + 30 * migrated):
            new = deployment.add(CHECKOUT)
            new.order("open_shared")
        new.order("begin_traffic")
        failed = operator.json(f"runs list --status failed --limit {size.jobs}", statements=math.inf, requests=math.inf)
        assert len(failed["runs"]) == size.jobs
        deployment.members.remove(old)
        with operator.budget("an old node leaves", statements=change_budget(size)):
            old.wait()
            deployment.settle(has_traffic=True)
        new.order("end_traffic")
        deployment.settle()
    deployment.members[0].order("verify")
    for member in deployment.members:
        operator.limit("a new node", "peers in its memory", member.order("count_peers"), 2 * size.nodes + 1)


def rest(operator: Operator) -> None:
    deployment = operator.deployment
    size = deployment.size
    with operator.budget("idle nodes", statements=0):
        time.sleep(IDLE_SECONDS[size])
    with operator.budget("the hourly clean-up of one node", statements=STATEMENTS + 2 * size.jobs + size.rows / 500):
        deployment.members[0].order("clean_up")
    deployment.settle()
    # These nodes have not inherited the departed ones, but may see as many leave in one day.
    for member in deployment.members:
        member.order("remember_departures")


def start_cold(operator: Operator) -> None:
    """Stop all nodes, and start one. It must check the indexes of all classes again."""
    deployment = operator.deployment
    for member in list(deployment.members):
        deployment.remove(member)
    with operator.budget("a cold start, until all indexes answer", statements=change_budget(deployment.size)):
        deployment.add(CHECKOUT).order("count_rows")


def passes(operator: Operator, case: OperatorCase) -> bool:
    operator.used.clear()
    try:
        case.check(operator)
        unused = set(case.covers) - operator.used
        assert not unused, f"the case has not used {unused}"
    except Exception:  # The other cases may still tell something.
        traceback.print_exc(file=sys.stdout)
        return False
    return True


def play(deployment: Deployment) -> list[str]:
    """Return what has gone wrong."""
    release = extract(RELEASES[-1], deployment.folder / "release")
    shutil.rmtree(release / "tests")  # Its nodes import the application from this checkout.
    operator = Operator(deployment)
    fill(deployment, release)

    print(f"{'':64} statements requests       kB   CPU s       s\n-- nodes of release {RELEASES[-1]}")
    # Only the results count here, because this checkout cannot change what the release costs.
    on_release = Operator(deployment)
    failed = [
        f"{case.check.__name__} on the release" for case in CASES if case.reads_only and not passes(on_release, case)
    ]
    print("-- the upgrade")
    upgrade(operator)
    print("-- nodes of this checkout")
    rest(operator)
    failed += [case.check.__name__ for case in CASES if not passes(operator, case)]
    if deployment.size is WHOLE:  # The rows of the small form fit one page.
        start_cold(operator)
    return [f"{name} has failed" for name in failed] + operator.overruns


class RunInterrupted(BaseException):
    """Ends the run with its clean-up. A command would catch `KeyboardInterrupt` and `SystemExit`."""


def interrupt(number: int, frame: object) -> None:
    raise RunInterrupted


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--whole", action="store_true", help="the whole application, instead of its small form")
    parser.add_argument("--store", choices=("postgresql", "sqlite"), default="postgresql")
    parser.add_argument("--keep", type=Path, metavar="FOLDER", help="create this folder, and leave the logs there")
    arguments = parser.parse_args()

    signal.signal(signal.SIGINT, interrupt)
    signal.signal(signal.SIGTERM, interrupt)
    with apart(), tempfile.TemporaryDirectory() as temporary:
        folder = (arguments.keep or Path(temporary, "large")).resolve()
        folder.mkdir()
        with deployed(WHOLE if arguments.whole else SMALL, arguments.store, folder) as deployment:
            problems = play(deployment)
    print("\n".join(problems) or "The large application passes.")
    return 1 if problems else 0


if __name__ == "__main__":
    sys.exit(main())
