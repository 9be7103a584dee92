"""What an operator does with the application: every command and every route, each with its result and its budget.

The cases run in the order of this file, and the later ones change the data. A budget says how a cost may grow: reading
each class's index once is ``statements=classes``, for example. Without one, the cost must not depend on the size.
"""

from __future__ import annotations

import json
import math
import os
import shutil
import subprocess
import sys
from collections.abc import Callable
from dataclasses import dataclass
from pathlib import Path
from typing import Any
from unittest import mock
from urllib.parse import urlencode, urlsplit

from tests.large.deployment import PATIENCE, eventually
from tests.large.operating import STATEMENTS, Operator
from tests.large.size import APPROVALS, CUSTOMERS, POOL_SIZE, class_name, job_name
from tests.servers import free_port

APPLICATION = "tests.large.application"
ACCOUNT = class_name(0)
DEVICE = "'shop.Device(/plant/device-7)'"
LONG_QUEUE = "shop.Order.export"

UNHEALTHY = (0, 1)
"""The exit codes of a command that judges the cluster's health, which a busy machine may impair."""

Check = Callable[[Operator], None]


@dataclass(frozen=True, slots=True)
class OperatorCase:
    """A check, and the commands and routes that it must use. One that `reads_only` also runs against older nodes."""

    check: Check
    covers: tuple[str, ...]
    reads_only: bool


CASES: list[OperatorCase] = []


def case(*covers: str, reads_only: bool = False) -> Callable[[Check], Check]:
    def register(check: Check) -> Check:
        CASES.append(OperatorCase(check, covers, reads_only))
        return check

    return register


def search_budget(operator: Operator, runs_read: int = 0) -> dict[str, Any]:
    """Return the budget for a look at each class's index of runs, and at some of the runs."""
    size = operator.size
    # A busy node answers for fewer classes at a time.
    return {"statements": STATEMENTS + 2 * size.jobs + 2 * runs_read, "requests": size.jobs / 5 + size.runs / 100}


# ---- looking ----


@case("status", "top", "members", reads_only=True)
def overview(operator: Operator) -> None:
    size = operator.size
    # A node's first report reads the latest failed job of each function.
    status = operator.json("status", exits=UNHEALTHY, statements=STATEMENTS + size.jobs)
    assert status["agreed"]
    assert len(status["nodes"]) == size.nodes
    operator.text("status", exits=UNHEALTHY, lines=100)
    operator.text("top --once", exits=UNHEALTHY, lines=300)
    assert len(operator.json("top --once", exits=UNHEALTHY)["nodes"]) == size.nodes
    with mock.patch.dict(os.environ, FORCE_COLOR="1", TERM="xterm", COLUMNS="180"):  # A pipe gets all classes.
        operator.text("members")
    assert all(len(member["hosts"]) > size.jobs for member in operator.json("members")["members"])


@case("status")
def every_queue_with_failures_is_in_the_json(operator: Operator) -> None:
    def failed() -> int:
        return sum(queue["failed"] for queue in operator.json("status", exits=UNHEALTHY)["run_queues"])

    eventually(lambda: failed() == operator.size.jobs, "the status counts each failed job")


@case("actors", "tree", "locate", "why", "tasks", reads_only=True)
def actors(operator: Operator) -> None:
    size = operator.size
    assert operator.json("actors --class shop.Device")["total"] == size.children
    operator.text("actors", lines=math.inf)
    operator.text("actors --count", lines=size.jobs + size.classes + 20)
    assert operator.json("tree")["total"] >= size.children + size.shared * POOL_SIZE
    operator.text("tree", lines=size.children + size.shared * (POOL_SIZE + 1) + 10)
    assert operator.json(f"locate {ACCOUNT} a-1")["class"] == ACCOUNT
    operator.text(f"why {ACCOUNT} a-1")
    operator.text(f"why {DEVICE}")
    operator.text("why shop.Plant plant")
    assert operator.json("tasks")["tasks"] == []


@case("profile")
def profile(operator: Operator) -> None:
    # The command asks each node for the outcome twice a second, also while the sampler starts.
    assert not operator.json("profile --seconds 1", requests=10)["silent"]


@case("logs")
def logs(operator: Operator) -> None:
    assert "a renderer has started" in operator.text("logs", lines=math.inf)
    assert not operator.text("logs --since 0s --level critical")


@case("locate", "runs list", "runs pause")
def a_mistyped_name_gets_a_short_answer(operator: Operator) -> None:
    operator.text("locate Acount00 a-1", exits=(1,), lines=4)
    operator.text("runs list send_invoce_007", exits=(1,), lines=4)
    operator.text("runs pause shop.Order.exprot", exits=(1,), lines=4)


@case("plan", "doctor")
def advice(operator: Operator) -> None:
    operator.text("plan --seconds 1 --add 1", exits=UNHEALTHY)
    operator.text("doctor --interface 127.0.0.1 --seconds 0.1", exits=UNHEALTHY, requests=10)


@case("state show", "state find", "state export", "state unsent", reads_only=True)
def stored_states(operator: Operator) -> None:
    size = operator.size
    assert operator.json(f"state show {ACCOUNT} a-1")["stored"]
    pages: dict[str, Any] = {"statements": STATEMENTS + size.rows_per_class / 20, "requests": size.rows_per_class / 50}
    found = operator.text(f"state find {ACCOUNT} by_customer c-1", lines=math.inf, **pages)
    assert len(found.splitlines()) == size.rows_per_class // CUSTOMERS
    # PostgreSQL finds the rows of a class by a scan of all row names.
    scan = {name: most + size.rows / 1000 for name, most in pages.items()}
    exported = operator.text(f"state export {ACCOUNT}", lines=math.inf, **scan)
    assert len(exported.splitlines()) == size.rows_per_class
    operator.text("state unsent", lines=math.inf, statements=STATEMENTS + size.jobs, requests=math.inf)


@case("runs list", "runs show", reads_only=True)
def runs(operator: Operator) -> None:
    size = operator.size
    operator.text("runs list", **search_budget(operator, 50))
    failed = operator.json(f"runs list --status failed --limit {size.jobs + 1}", **search_budget(operator, size.runs))
    assert sorted(run["class"] for run in failed["runs"]) == [job_name(number) for number in range(size.jobs)]
    operator.text("runs list --since 1d --limit 10", **search_budget(operator, size.runs))
    assert operator.json("runs show refund-0", **search_budget(operator))["status"] == "waiting"
    assert "ConnectionError" in operator.text(f"runs show {failed['runs'][0]['id']}", **search_budget(operator))


@case("queue list", "queue failed", "checkpoints list", "checkpoints show", reads_only=True)
def queues_and_checkpoints(operator: Operator) -> None:
    size = operator.size
    assert len(operator.json("queue list", statements=STATEMENTS + 10 * size.shared)["queues"]) == size.shared
    assert len(operator.json("queue failed mails-0")["items"]) == 1
    assert len(operator.json("checkpoints list", requests=size.children / 50)["checkpoints"]) == size.children
    assert "7" in operator.text(f"checkpoints show {DEVICE}")


# ---- the dashboard and the metrics ----

_DASHBOARD = ("/", "/session", "/api/overview", "/api/events", "/api/actor", "/api/runs")


def browse(operator: Operator, server: str) -> None:
    """Open each view of the dashboard."""
    size = operator.size
    assert "<html" in operator.fetch(server, "/")
    operator.fetch(server, "/session", b"{}")
    overview = operator.fetch(server, "/api/overview")
    assert len(json.loads(overview)["nodes"]) == size.nodes
    operator.limit("the overview", "bytes", len(overview), 250_000)
    assert operator.fetch(server, "/api/events").startswith("data: ")
    for name in (f"{ACCOUNT} a-1", "shop.Plant(/plant)"):
        assert json.loads(operator.fetch(server, "/api/actor?" + urlencode({"name": name})))["node"]

    def runs(**query: str) -> dict[str, list[dict[str, str]]]:
        page = operator.fetch(server, "/api/runs?" + urlencode(query), **search_budget(operator, size.jobs))
        return dict(json.loads(page))

    assert len(runs()["classes"]) > size.jobs
    first = runs(status="failed")
    second = runs(status="failed", after=str(first["after"]))
    assert len({run["class"] for run in first["runs"] + second["runs"]}) == 40
    [found] = runs(id="refund-0")["runs"]
    assert runs(**{name: found[name] for name in ("class", "row", "unique_id", "node")})["approvals"]


@case("dashboard", *_DASHBOARD, reads_only=True)
def dashboard_command(operator: Operator) -> None:
    words = ("dashboard", "--node", operator.address, "--timeout", "60", "--http", "127.0.0.1:0", "--json")
    with operator.deployment.background(*words) as dashboard:
        browse(operator, urlsplit(str(dashboard.read()["url"])).netloc)
    operator.used.add("dashboard")


@case("/livez", "/readyz", "/metrics", *_DASHBOARD)
def port_of_a_node(operator: Operator) -> None:
    size = operator.size
    server = operator.deployment.members[0].http
    browse(operator, server)
    assert operator.fetch(server, "/livez") == operator.fetch(server, "/readyz") == "ok\n"
    series = [line for line in operator.fetch(server, "/metrics").splitlines() if not line.startswith("#")]
    print(f"A node has {len(series):,} series.")
    (operator.deployment.folder / "metrics.log").write_text("\n".join(series))
    # The series of classes and handlers have a fixed limit. Each queue adds a few.
    operator.limit("the metrics", "series", len(series), 6000 + 15 * size.jobs)


@case("gateway")
def gateway(operator: Operator) -> None:
    listen = f"127.0.0.1:{free_port()}"
    words = ("gateway", APPLICATION, "--node", operator.address, "--listen", listen, "--http", "127.0.0.1:0", "--json")
    with operator.deployment.background(*words) as gateway:
        server = urlsplit(str(gateway.read()["url"])).netloc
        paths = json.loads(operator.fetch(server, "/openapi.json", statements=math.inf))["paths"]
        deposits = sorted(path for path in paths if path.endswith("/deposit"))
        assert len(deposits) == operator.size.classes
        operator.fetch(server, "/docs", statements=math.inf)
        path = deposits[0].replace("{key}", "a-2")
        assert operator.fetch(server, path, b'{"customer": "c-2"}', statements=math.inf) == "2"
    operator.deployment.settle()
    operator.used.add("gateway")


# ---- checking and backing up ----


@case("check", "store backup", "store init", "store restore", "store copy", "store downgrade")
def check_and_back_up(operator: Operator) -> None:
    size = operator.size
    deployment = operator.deployment
    folder = deployment.folder
    in_batches = STATEMENTS + 50 + (size.rows + size.runs) / 100

    words = ("check", "--node", f"{APPLICATION}:node", "--json")
    with operator.budget("check", statements=in_batches), deployment.background(*words) as check:
        report = check.read()
    assert report["findings"] == []
    assert report["checked"]["states"] >= size.rows
    assert report["checked"]["reminders"] == size.schedules
    assert report["checked"]["runs"] >= size.backlog + APPROVALS
    operator.used.add("check")

    assert not operator.json(f"store init --store {deployment.store}", statements=100)["created"]
    backup = operator.json(f"store backup {folder}/backup --store {deployment.store}", statements=in_batches)
    assert backup["rows"] > size.rows
    restored = operator.json(f"store restore {folder}/backup --store sqlite:///{folder}/restored.db")
    copied = operator.json(f"store copy sqlite:///{folder}/restored.db sqlite:///{folder}/copied.db")
    assert backup["rows"] == restored["rows"] == copied["rows"]
    assert operator.json(f"store downgrade --store sqlite:///{folder}/copied.db")["jobs"] >= size.jobs


@case("checkpoints backup", "checkpoints delete", "checkpoints restore")
def repair_checkpoints(operator: Operator) -> None:
    children = operator.size.children
    file = operator.deployment.folder / "checkpoints"
    assert operator.json(f"checkpoints backup {file}", requests=children / 50)["count"] == children
    assert operator.json(f"checkpoints delete {DEVICE} --yes", requests=10)["deleted"]
    assert operator.json(f"checkpoints restore {file} --yes", requests=10 + children / 10)["count"] == children
    operator.deployment.members[0].order("verify")


# ---- repairing ----


@case("restart")
def restart(operator: Operator) -> None:
    assert operator.json(f"restart {DEVICE}", requests=math.inf)["restarted"]


@case("stop")
def stop(operator: Operator) -> None:
    assert operator.json(f"stop {DEVICE}", requests=math.inf)["stopped"]


@case("runs start")
def start_a_scheduled_job(operator: Operator) -> None:
    assert len(operator.json("status", exits=UNHEALTHY)["schedules"]) == operator.size.schedules
    started = operator.json(f"runs start {job_name(1)}")

    def has_succeeded() -> bool:
        listed = operator.json(f"runs list {job_name(1)} --status done")["runs"]
        return started["id"] in [run["id"] for run in listed]

    eventually(has_succeeded, "the job has run")


@case("runs approve", "runs deny")
def answer_approvals(operator: Operator) -> None:
    twice = {name: 2 * most for name, most in search_budget(operator).items()}
    operator.text("runs approve refund-1", **twice)
    operator.text("runs deny refund-2", **twice)


@case("runs pause", "runs cancel", "runs resume")
def cancel_a_backlog(operator: Operator) -> None:
    backlog = operator.size.backlog
    assert operator.json(f"runs pause {LONG_QUEUE}")["queued"] == backlog - 1
    budget = {"statements": 40 * backlog, "requests": math.inf}
    assert operator.json("runs cancel --status queued --yes", **budget)["changed"] == backlog - 1
    assert not operator.json(f"runs resume {LONG_QUEUE}", statements=math.inf)["paused"]
    operator.deployment.settle()


@case("runs retry", "state retry", "runs drop", "state drop")
def repair_the_failed_jobs(operator: Operator) -> None:
    jobs = operator.size.jobs
    # Each retried job runs and fails again. A command asks for the outcome of its work twice a second.
    budget: dict[str, Any] = {"statements": 60 * jobs, "requests": 3 * jobs}

    def wait_for_failures() -> None:
        def count() -> int:
            return len(operator.json(f"runs list --status failed --limit {jobs}", **budget)["runs"])

        eventually(lambda: count() == jobs, "all jobs have failed again")

    operator.text("runs retry --status failed --yes", lines=jobs + 70, **budget)
    wait_for_failures()
    assert len(operator.json("state retry --all", **budget)["ids"]) == jobs
    wait_for_failures()
    assert operator.json(f"runs drop --class {job_name(0)} --yes", **budget)["changed"] == 1
    assert len(operator.json("state drop --all --yes", **budget)["ids"]) == jobs - 1
    operator.deployment.settle()


@case("queue retry", "queue drop", "queue clear")
def repair_work_queues(operator: Operator) -> None:
    assert operator.json("queue retry mails-0 --all")["retried"]
    assert operator.json("queue drop mails-1 --all --yes")["dropped"]
    assert "deleted" in operator.json("queue clear mails-2 --yes")


@case("state delete", "state erase")
def remove_states(operator: Operator) -> None:
    assert operator.json(f"state delete {ACCOUNT} a-3 --yes")["deleted"]
    operator.text(f"state erase {ACCOUNT} a-4 --yes")
    count = operator.text(f"state find {ACCOUNT} by_balance --count")
    assert int(count) == operator.size.rows_per_class - 2


# ---- changing the cluster ----


@case("secret new", "secret show", "secret issue", "secret rotate")
def secrets(operator: Operator) -> None:
    folder = operator.deployment.folder
    secret = os.environ["RINGCAST_SECRET_FILE"]
    operator.text(f"secret new {folder}/other-secret")
    operator.text(f"secret issue --role client --name shop --out {folder}/credential")
    operator.text(f"secret rotate {secret}")
    assert len(operator.json(f"secret show {secret}")["keys"]) == 2


@case("up", "drain")
def add_and_drain_a_node(operator: Operator) -> None:
    words = ("up", "--node", f"{APPLICATION}:node", "--seed", operator.address, "--listen", "127.0.0.1:0", "--json")
    with operator.deployment.background(*words) as node:
        assert operator.json(f"drain {node.read()['node']}", statements=math.inf, requests=math.inf)["gone"]
        node.wait()
    operator.deployment.settle()
    operator.used.add("up")


@case("deploy")
def deploy_to_a_new_worker(operator: Operator) -> None:
    words = ("up", "--code", "code", "--seed", operator.address, "--listen", "127.0.0.1:0", "--json")
    with operator.deployment.background(*words) as worker:
        worker.read()
        # In this process, and from the checkout, all tests would count as the application's package.
        laptop = operator.deployment.folder / "laptop"
        (laptop / "tests/large").mkdir(parents=True)
        for name in ("application.py", "size.py"):
            shutil.copy(Path(__file__).with_name(name), laptop / "tests/large")
        line = f"deploy {APPLICATION} --node {operator.address} --wait {PATIENCE} --timeout {PATIENCE} --json"
        command = [sys.executable, "-m", "ringcast", *line.split()]
        with operator.budget("deploy", statements=math.inf, requests=math.inf):
            done = subprocess.run(command, cwd=laptop, capture_output=True, text=True, check=False)
        assert done.returncode == 0, done.stderr
        operator.used.add("deploy")
        deployed = json.loads(done.stdout)
        assert [one["release"] for one in deployed["workers"]] == [deployed["release"]]
    operator.deployment.settle()


@case("dissolve")
def dissolve(operator: Operator) -> None:
    operator.text(f"dissolve {operator.deployment.members[-1].id} --yes", statements=math.inf)
    operator.deployment.settle()
