"""`NodeConfig.preload_jobs`: what the forks share, what is as without it, and when it is refused."""

from __future__ import annotations

import asyncio
import importlib
import logging
import os
import re
import signal
import sys
from pathlib import Path
from typing import Any

import pytest

from ringcast import ConfigError, NodeConfig, WorkerLost
from ringcast.logger import recent_warnings
from ringcast.runtime.workers.jobs import preloader
from tests.unit.runtime.isolation.devices import is_running
from tests.unit.runtime.workers.applications import MIB, imported, node_for, result_of, times_warned, until

pytestmark = pytest.mark.skipif(sys.platform != "linux", reason="only Linux preloads")

APPLICATION = """
import logging, os, pathlib, random, signal, socket, sqlite3, subprocess, sys, threading, time
from ringcast import Actor, job

FOLDER = pathlib.Path(__file__).parent
IMPORTED_BY = os.getpid()
VERSION = 1
if os.getpid() != {node}:
{in_workers}

@job
def evaluate(expression):
    return eval(expression)

class Probe:
    def is_imported_here(self):
        return IMPORTED_BY == os.getpid()

class Station(Actor):
    async def is_imported_here(self) -> bool:
        return await (await self.context.isolate(Probe)).call(Probe.is_imported_here)
"""

IS_PRELOADED = "IMPORTED_BY == os.getppid()"
REFUSED = "preload_jobs has no effect"


def application(*in_workers: str) -> str:
    """Return the source, with lines that only the node's other processes run at import."""
    return APPLICATION.format(node=os.getpid(), in_workers="".join(f"    {line}\n" for line in (*in_workers, "pass")))


async def test_processes_are_forked_after_the_imports_and_initialized_each(tmp_path: Path) -> None:
    def initializer() -> None:
        (module,) = (module for name, module in sys.modules.items() if name.startswith("app_"))
        vars(module).setdefault("initialized", []).append(os.getpid())

    with imported(tmp_path, application()) as app:
        async with node_for(app, initializer, preload_jobs=True, jobs_per_worker=1) as node:
            facts = f"{IS_PRELOADED}, initialized == [os.getpid()], IMPORTED_BY, random.random()"
            first, second = [await result_of(node, app.evaluate, facts) for _ in range(2)]
            assert first[:3] == second[:3] == (True, True, first[2])
            assert first[3] != second[3]
        assert not is_running(first[2])


@pytest.mark.slow
async def test_sigterm_still_ends_a_process_whose_handler_restores_the_one_that_its_import_found(
    tmp_path: Path,
) -> None:
    source = application(
        "import multiprocessing",
        "def pass_on(number, frame):",
        "    signal.signal(number, previous)",
        "    signal.raise_signal(number)",
        "previous = signal.signal(signal.SIGTERM, pass_on)",
        "def terminate_fork():",
        "    child = multiprocessing.get_context('fork').Process(target=signal.raise_signal, args=[signal.SIGTERM])",
        "    child.start()",
        "    child.join()",
        "    return child.exitcode",
    )
    with imported(tmp_path, source) as app:
        async with node_for(app, preload_jobs=True) as node:
            assert await result_of(node, app.evaluate, f"{IS_PRELOADED}, terminate_fork()") == (True, -signal.SIGTERM)
            with pytest.raises(WorkerLost, match="SIGTERM"):
                await result_of(node, app.evaluate, "signal.raise_signal(signal.SIGTERM)")


@pytest.mark.slow
async def test_what_imports_set_up_is_as_without_the_option(tmp_path: Path, caplog: pytest.LogCaptureFixture) -> None:
    (tmp_path / "lines").write_text("one\ntwo\n")
    source = application(
        "os.environ['FROM_DOTENV'] = 'yes'",
        "del os.environ['REMOVED_AT_IMPORT']",
        "THREADS = os.environ['OMP_NUM_THREADS']",
        "sys.path.insert(0, '/vendored')",
        "os.chdir(FOLDER)",
        "socket.setdefaulttimeout(0.01)",
        "previous = signal.signal(signal.SIGTERM, handler := lambda *_: None)",
        "logging.getLogger('chosen').setLevel(5)",
        "logging.warning('at import')",
        "logging.getLogger('to_file').addHandler(logging.FileHandler(FOLDER / 'log'))",
        "lines = open(FOLDER / 'lines', 'rb', buffering=0)",
        "subprocess.run(['true'])",
        "sqlite3.connect(FOLDER / 'closed.db').close()",
    )
    facts = """[
        os.environ['FROM_DOTENV'], 'REMOVED_AT_IMPORT' in os.environ, THREADS, sys.path[0], os.getcwd(), sys.argv,
        signal.getsignal(signal.SIGTERM) is handler, signal.getsignal(signal.SIGCHLD) == signal.SIG_DFL,
        list(signal.pthread_sigmask(signal.SIG_BLOCK, [])), logging.getLogger('chosen').level, lines.read(4),
        time.sleep(0.1), previous is signal.SIG_DFL,
        logging.getLogger('to_file').warning('a line'), logging.getLogger('to_node').warning('a record'),
    ]"""
    found: list[Any] = []
    logging.getLogger("chosen").setLevel(logging.ERROR)
    with pytest.MonkeyPatch.context() as patch, imported(tmp_path, source) as app:
        patch.setenv("REMOVED_AT_IMPORT", "1")
        for preloads in (False, True):
            async with node_for(app, preload_jobs=preloads, jobs_per_worker=2) as node:
                for _ in range(2):
                    assert await result_of(node, app.evaluate, IS_PRELOADED) == preloads
                    await asyncio.sleep(0.1)  # longer than the default timeout of sockets
                    found.append(await result_of(node, app.evaluate, facts))
    assert found == [found[0]] * 4
    assert (tmp_path / "log").read_text() == "a line\n" * 4
    assert caplog.messages.count("a record") == 4


@pytest.mark.parametrize(
    ("line", "reason"),
    [
        ("threading.Thread(target=time.sleep, args=(100,), daemon=True, name='beat').start()", "thread.*beat"),
        ("pair = socket.socketpair()", "socket"),
        ("database = sqlite3.connect(FOLDER / 'new.db')", "database.*new.db"),
        ("assert 'INITIALIZED' in os.environ, 'too early'", "raised AssertionError: too early"),
        ("'INITIALIZED' in os.environ or os._exit(3)", "ended their process"),
        ("'INITIALIZED' in os.environ or time.sleep(1000)", "not ended within 8 s"),
    ],
)
@pytest.mark.slow
async def test_unsafe_imports_are_refused_once_and_jobs_run_as_without_the_option(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, line: str, reason: str
) -> None:
    if "1000" in line:
        monkeypatch.setattr(preloader, "IMPORT_SECONDS", 8)
    with imported(tmp_path, application(line)) as app:
        async with node_for(app, lambda: os.environ.update(INITIALIZED="1"), preload_jobs=True) as node:
            runs = [await node.enqueue(app.evaluate, IS_PRELOADED) for _ in range(3)]
            assert [await run.result() for run in runs] == [False] * 3
            assert times_warned(node, REFUSED) == 1
            (why,) = (warning.why for warning in recent_warnings(node.id) if REFUSED in warning.event)
            assert re.search(reason, why)


@pytest.mark.slow
async def test_a_node_stops_while_an_import_hangs(tmp_path: Path) -> None:
    with imported(tmp_path, application("(FOLDER / str(os.getpid())).mkdir()", "time.sleep(1000)")) as app:
        async with node_for(app, preload_jobs=True, drain_timeout=1) as node:
            await node.enqueue(app.evaluate, "1")
            await until(lambda: list(tmp_path.glob("[0-9]*")))
        assert not any(is_running(int(path.name)) for path in tmp_path.glob("[0-9]*"))  # noqa: ASYNC240
        assert times_warned(node, REFUSED) == 0


@pytest.mark.slow
async def test_only_jobs_with_the_same_code_come_from_that_server_which_is_replaced_if_it_dies(tmp_path: Path) -> None:
    with imported(tmp_path, application()) as app:
        async with node_for(app, preload_jobs=True) as node:
            server = await result_of(node, app.evaluate, "IMPORTED_BY")
            assert await node.ref(app.Station, 1).is_imported_here()
            with pytest.raises(WorkerLost):
                await result_of(node, app.evaluate, "os.kill(os.getppid(), signal.SIGKILL), time.sleep(100)")
            await until(lambda: not is_running(server))
            assert await result_of(node, app.evaluate, IS_PRELOADED)

            Path(app.__file__).write_text(application().replace("VERSION = 1", "VERSION = 22"))  # noqa: ASYNC240
            assert await result_of(node, app.evaluate, "VERSION") == 1
            importlib.reload(app)
            assert await result_of(node, app.evaluate, f"VERSION, {IS_PRELOADED}") == (22, False)


@pytest.mark.slow
async def test_a_preloaded_process_has_its_memory_limit_and_outlasts_sigterm(tmp_path: Path) -> None:
    with imported(tmp_path, application()) as app:
        async with node_for(app, preload_jobs=True, job_memory=100 * MIB) as node:
            with pytest.raises(MemoryError, match="job_memory"):
                await result_of(node, app.evaluate, "bytearray(200 << 20)")
            to_both = f"[os.kill(pid, {signal.SIGTERM}) for pid in (os.getppid(), os.getpid())], time.sleep(1.5)"
            assert await result_of(node, app.evaluate, f"({to_both}) and {IS_PRELOADED}")


async def test_inline_jobs_are_not_preloaded(tmp_path: Path) -> None:
    with imported(tmp_path, application()) as app:
        async with node_for(app, preload_jobs=True, inline_jobs=True) as node:
            assert await result_of(node, app.evaluate, "os.getpid()") == os.getpid()


def test_an_invalid_value_is_refused() -> None:
    options: dict[str, Any] = {"preload_jobs": "yes"}
    with pytest.raises(ConfigError, match="preload_jobs"):
        NodeConfig(**options)


def with_log(handler: str) -> str:
    """Return an application whose `log` has a handler from `logging.handlers`."""
    return application(
        "import logging.handlers",
        "log = logging.Logger('audit')",
        f"handler = logging.handlers.{handler}",
        "log.addHandler(handler)",
    )


@pytest.mark.slow
async def test_a_fork_writes_to_the_present_file_of_a_log_that_has_been_rotated(tmp_path: Path) -> None:
    source = with_log("RotatingFileHandler(FOLDER / 'audit.log', maxBytes=35, backupCount=2)")
    with imported(tmp_path, source) as app:
        async with node_for(app, preload_jobs=True, jobs_per_worker=1) as node:
            for number in range(8):
                assert await result_of(node, app.evaluate, f"log.info('charged {number}') or {IS_PRELOADED}")
    text = "".join((tmp_path / name).read_text() for name in ("audit.log.2", "audit.log.1", "audit.log"))
    assert text.splitlines() == [f"charged {number}" for number in range(8)]


@pytest.mark.slow
async def test_a_fork_does_not_repeat_a_rotation_that_was_due_at_the_imports(tmp_path: Path) -> None:
    (tmp_path / "audit.log").write_text("old\n")
    os.utime(tmp_path / "audit.log", (1e9, 1e9))
    with imported(tmp_path, with_log("TimedRotatingFileHandler(FOLDER / 'audit.log', 'D', backupCount=2)")) as app:
        async with node_for(app, preload_jobs=True, jobs_per_worker=1) as node:
            for number in range(3):
                assert await result_of(node, app.evaluate, f"log.info('{number}') or {IS_PRELOADED}")
    logs = [tmp_path / name for name in sorted(os.listdir(tmp_path)) if name.startswith("audit.log")]
    assert [log.read_text() for log in logs] == ["0\n1\n2\n", "old\n"]
