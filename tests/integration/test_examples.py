"""Each example runs as its first lines say, and prints what they promise."""

from __future__ import annotations

import contextlib
import importlib.util
import os
import socket
import subprocess
import sys
import threading
import time
from collections.abc import Callable, Iterator
from pathlib import Path
from types import ModuleType

import httpx
import pytest
from fastapi import FastAPI

from ringcast.security.private import write_private
from ringcast.security.secret import Secret, new_key
from tests.servers import free_port, postgresql_server

pytestmark = pytest.mark.slow

EXAMPLES = Path(__file__).resolve().parents[2] / "examples"


def output_of(example: str, *arguments: str, log_level: str = "warning") -> str:
    """Run an example to its end; return what it prints."""
    done = subprocess.run(
        [sys.executable, str(EXAMPLES / f"{example}.py"), *arguments],
        capture_output=True,
        text=True,
        timeout=60,
        env={**os.environ, "RINGCAST_LOG": log_level},
    )
    assert done.returncode == 0, done.stderr
    assert done.stderr == ""
    return done.stdout


@contextlib.contextmanager
def serving(log: Path, example: str, *arguments: str) -> Iterator[subprocess.Popen[bytes]]:
    """Run an example in the background, with its output in a file, and stop it with SIGTERM."""
    command = [sys.executable, "-u", str(EXAMPLES / f"{example}.py"), *arguments]
    with log.open("wb") as file, subprocess.Popen(command, stdout=file, stderr=file) as process:
        try:
            yield process
            process.terminate()
            process.wait(60)
        finally:
            process.kill()


def wait_until(condition: Callable[[], bool], log: Path) -> None:
    deadline = time.monotonic() + 90
    while not condition():
        assert time.monotonic() < deadline, log.read_text()
        time.sleep(0.2)


def loaded(example: str) -> ModuleType:
    """Import an example, which stays importable for as long as its actors are in use."""
    found = importlib.util.spec_from_file_location(example, EXAMPLES / f"{example}.py")
    assert found is not None
    assert found.loader is not None
    module = sys.modules[example] = importlib.util.module_from_spec(found)
    found.loader.exec_module(module)
    return module


def test_first_actor() -> None:
    assert output_of("first_actor") == "2\n3\n0 1 2\n"


def test_chat_is_heard_by_all_in_one_order() -> None:
    heard = "['ann: hello', 'bob: hello, ann', 'ann: bye']"
    *hearers, last = output_of("streaming_replies").splitlines()
    assert sorted(hearers) == [f"ann hears {heard}", f"bob hears {heard}"]
    assert last == "the room has 0 listeners"


def test_a_notebook_class_runs_in_a_process_that_never_saw_its_code() -> None:
    assert output_of("notebook") == "mean 2.0, counted by another process: True\nmedian 3.0\n"


def test_a_client_calls_what_it_may_from_outside() -> None:
    taken, closed, left_out = output_of("client").splitlines()
    assert taken == "items in the cart: 1"
    assert closed.startswith("refused: client:Cart['ann']: Cart.empty is not exposed to clients")
    assert left_out == "refused: the credential of client web allows Cart.add, Cart.empty; not Cart.items"


def test_the_mistake_example_explains_the_error_and_its_fix() -> None:
    error, after = output_of("cycle_mistake").splitlines()
    assert error.startswith("CallCycle: cycle_mistake:Left['l'].note was called by a chain of asks")
    assert "make the call with tell()" in error
    assert after == "the log of Left: ['told']"


def test_supervision_restarts_in_order_and_says_why() -> None:
    command = [sys.executable, str(EXAMPLES / "supervision.py")]
    done = subprocess.run(
        command, capture_output=True, text=True, timeout=60, env={**os.environ, "RINGCAST_LOG": "info"}
    )
    up = [f"  {name} is up" for name in ("database", "cache", "web")]
    assert done.stdout.splitlines() == [
        *up,
        "started, 200 OK",
        "  cache stops: failed",
        "  web stops: restarting",
        *up[1:],
        "the cache is back, 200 OK",
        "  database stops: failed",
        "  web stops: restarting",
        "  cache stops: restarting",
        "the database comes back",
        *up,
        "the page, 200 OK",
        "restarts are no ends: True",
        "stopping, the last that was started first",
        "  web stops: stopped",
        "  cache stops: stopped",
        "  database stops: stopped",
    ]
    assert "actor starts again" in done.stderr
    assert "the database is away" in done.stderr


def test_no_cent_is_lost_by_kills() -> None:
    *kills, transfers, money = output_of("outbox_transfers", "--transfers", "150", "--kills", "2").splitlines()
    assert [line.split()[:2] for line in kills] == [["killed", "a"]] * 2
    done, refused, unanswered = (int(part.split()[-2]) for part in transfers.split(","))
    assert done + refused + unanswered == 150
    assert done > 0
    assert money == "money: 2,000,000 cents before, 2,000,000 after, each account right"


def test_service_under_uvicorn() -> None:
    assert output_of("service") == "{'visits': 1}\n{'visits': 2}\n"


async def test_service_in_process() -> None:
    app = loaded("service").app
    assert isinstance(app, FastAPI)
    transport = httpx.ASGITransport(app)
    async with httpx.AsyncClient(transport=transport, base_url="http://service") as client:
        assert (await client.get("/ready")).status_code == 503
        async with app.router.lifespan_context(app):
            assert (await client.get("/ready")).json() == "ready"
            visits = [(await client.get(f"/visit/{page}")).json() for page in ("a", "b", "a")]
            assert visits == [{"visits": 1}, {"visits": 1}, {"visits": 2}]
        assert (await client.get("/ready")).status_code == 503


def test_two_processes_with_one_secret_share_a_board(tmp_path: Path) -> None:
    secret = tmp_path / "lan.secret"
    write_private(secret, Secret((new_key(time.time()),)).render())
    command = [sys.executable, str(EXAMPLES / "lan.py"), str(secret), "--listen", "127.0.0.1:0", "--interval", "0.05"]
    quiet = {**os.environ, "RINGCAST_LOG": "error"}
    with contextlib.ExitStack() as stack:
        first, second = (
            stack.enter_context(subprocess.Popen(command, stdout=subprocess.PIPE, text=True, env=quiet))
            for _ in range(2)
        )
        for process in (first, second):
            stack.callback(process.terminate)
            limit = threading.Timer(60, process.kill)
            limit.start()
            stack.callback(limit.cancel)
        assert first.stdout is not None
        assert second.stdout is not None
        of_second = second.stdout.readline().split()[2]
        wanted = [f"+ {of_second} at 127.0.0.1:", f"the one before is by {socket.gethostname()} {of_second}"]
        for line in first.stdout:  # it sees the other come, and reads what that one has written
            wanted = [words for words in wanted if words not in line]
            if not wanted:
                break
        assert wanted == []


def test_orders_continue_on_a_new_node_and_each_payment_is_booked_once() -> None:
    assert output_of("order_workflow", log_level="error").splitlines() == [
        "  reserved the book",
        "  reserved the piano",
        "  reserved the yacht",
        "the node has stopped, and a new one starts",
        "  booked +950 cents",
        "book: shipped",
        "  booked +400000 cents",
        "  booked -400000 cents",
        "  released the piano",
        "piano: refunded",
        "  released the yacht",
        "yacht: denied",
    ]


def test_a_driver_on_another_node_is_replaced_after_a_crash_and_a_hang(tmp_path: Path) -> None:
    secret, log = tmp_path / "lab.secret", tmp_path / "scale.log"
    write_private(secret, Secret((new_key(time.time()),)).render())
    arguments = [str(secret), "--listen", "127.0.0.1:0"]
    with serving(log, "isolated_driver", *arguments, "--scale") as machine:
        wait_until(lambda: "serving the scale" in log.read_text(), log)
        lines = output_of("isolated_driver", *arguments, log_level="error").splitlines()
    assert machine.returncode == 0, log.read_text()
    assert [line.partition(" on ")[0] for line in lines] == [
        "salt: 12 g",
        "anvil: WorkerLost",
        "sand: 340 g",
        "feather: CallTimeout",
        "sugar: 75 g",
    ]
    pids = {int(line.split()[-1]) for line in lines[::2]}
    assert len(pids - {machine.pid}) == 3


def test_a_model_is_trained_although_the_node_of_its_server_is_killed() -> None:
    lines = output_of("training", log_level="critical").splitlines()
    killed = lines.index("killed the node of the parameter server")
    before, after = (
        [float(line.split()[-1]) for line in part if "loss" in line] for part in (lines[:killed], lines[killed:])
    )
    assert (len(before), len(after)) == (4, 8), lines
    assert after[-1] < after[0] < before[-1] < before[0]  # it has gone on from its checkpoint
    assert lines[-1].startswith("trained for 300 steps")
    assert float(lines[-1].split()[-1].removesuffix("%")) > 95


def test_django_jobs_wait_for_a_worker_and_are_retried(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    manage = "django_jobs/manage"
    address = f"127.0.0.1:{free_port()}"
    web_log, worker_log = tmp_path / "web.log", tmp_path / "worker.log"
    with contextlib.ExitStack() as stack:
        monkeypatch.setenv("DATABASE_URL", stack.enter_context(postgresql_server()).address)
        monkeypatch.setenv("RINGCAST_CLUSTER", f"signups-{os.getpid()}")
        monkeypatch.delenv("DJANGO_SETTINGS_MODULE", raising=False)
        output_of(manage, "migrate", "--run-syncdb")
        stack.enter_context(serving(web_log, manage, "runserver", "--noreload", address))
        wait_until(lambda: address in web_log.read_text(), web_log)
        web = stack.enter_context(httpx.Client(base_url=f"http://{address}/subscribers/", timeout=60, trust_env=False))
        for subscriber in ("ann@example.org", "ann@example.org", "bob@nowhere.invalid"):
            assert web.put(subscriber).json() == {"mail": "pending"}

        with serving(worker_log, manage, "ringcast", "up") as worker:
            wait_until(lambda: web.get("ann@example.org").json() == {"mail": "sent"}, worker_log)
            wait_until(lambda: web.get("bob@nowhere.invalid").json() == {"mail": "failed"}, worker_log)
    printed = worker_log.read_text()
    assert worker.returncode == 0, printed
    assert "the mail server is busy" in printed
    assert printed.count("To: ann@example.org") == 1


def test_each_example_has_a_test() -> None:
    here = Path(__file__)
    files = (here.name, "test_auction.py", "test_census.py", "test_compute_examples.py", "models/test_serving.py")
    tests = "".join((here.parent / name).read_text() for name in files)
    untested = [file.stem for file in EXAMPLES.glob("*.py") if f'"{file.stem}' not in tests]
    assert untested == []


@pytest.mark.parametrize("example", [file.stem for file in sorted(EXAMPLES.glob("*.py"))])
def test_the_first_lines_say_how_to_run_it_and_what_to_expect(example: str) -> None:
    text = (EXAMPLES / f"{example}.py").read_text().split('"""')[1]
    assert f"python examples/{example}.py" in text
    assert "Expect " in text
