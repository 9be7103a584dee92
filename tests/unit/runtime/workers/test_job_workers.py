"""The processes of plain-function jobs: how they get their code, and when they are reused."""

from __future__ import annotations

import asyncio
import importlib
import os
import sys
import time
import uuid
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from ringcast import ConfigError, Node, NodeConfig, WorkerLost, job
from ringcast.testing import cluster, simulated
from tests.unit.runtime.isolation.devices import is_running
from tests.unit.runtime.places import new_cluster

APPLICATION = """
import faulthandler, functools, os, sqlite3, subprocess, sys, time
from ringcast import current_job, job

engine = sqlite3.connect(":memory:", check_same_thread=False)  # it cannot be pickled
SETTING = os.environ.get("JOBS_SETTING")

def nameless(function):
    def wrapper(*args):
        return function(*args)
    return wrapper

@job
def describe():
    current_job().emit("begun")
    return os.getpid(), SETTING, engine.execute("select 7").fetchone()[0]

@job(name=__name__ + ".hidden")
@nameless
def hidden():
    return engine.execute("select 8").fetchone()[0]

@job(tries=1)
def fail(how):
    if how == "crash":
        getattr(faulthandler, "_read_null", faulthandler._sigsegv)()  # Python 3.15 has only the second
    if how == "helper":
        raise KeyError(subprocess.Popen([sys.executable, "-S", "-c", "import time; time.sleep(100)"]).pid)
    raise KeyError(how)

@job(tries=1, timeout=0.2)
def hang():
    time.sleep(100)
"""


@pytest.fixture
def app(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[Any]:
    name = f"app_{uuid.uuid4().hex[:8]}"
    (tmp_path / f"{name}.py").write_text(APPLICATION)
    monkeypatch.setattr(sys, "path", [str(tmp_path), *sys.path])
    module = importlib.import_module(name)
    yield module
    module.engine.close()
    del sys.modules[name]


def node_for(app: Any, initializer: Any = None, **config: Any) -> Node:
    return Node(
        cluster=new_cluster(),
        discovery=[],
        hosts=[app],
        store="memory:",
        config=NodeConfig(**config),
        job_initializer=initializer,
    )


async def result_of(node: Node, function: Any, *args: object) -> Any:
    run: Any = await node.enqueue(function, *args)
    return await run.result()


async def test_a_process_is_set_up_once_and_replaced_only_when_it_must_be(app: Any) -> None:
    async with node_for(app, lambda: os.environ.update(JOBS_SETTING="ready")) as node:
        pid, *found = await result_of(node, app.describe)
        assert pid != os.getpid()
        assert found == ["ready", 7]
        assert await result_of(node, app.hidden) == 8
        with pytest.raises(KeyError):
            await result_of(node, app.fail, "plainly")
        assert (await result_of(node, app.describe))[0] == pid

        with pytest.raises(TimeoutError):
            await result_of(node, app.hang)
        assert not is_running(pid)
        Path(app.__file__).write_text("raise ImportError('a half-finished deployment')")  # noqa: ASYNC240
        with pytest.raises(WorkerLost, match=r"(?s)(SIGSEGV|0xC0000005).* in fail"):
            await result_of(node, app.fail, "crash")
        with pytest.raises(KeyError) as raised:
            await result_of(node, app.fail, "helper")
        assert not is_running(raised.value.args[0])
        pid, *_ = await result_of(node, app.describe)
    assert not is_running(pid)


@pytest.mark.slow
async def test_a_process_is_replaced_after_jobs_per_worker(app: Any) -> None:
    async with node_for(app, jobs_per_worker=2) as node:
        pids = [(await result_of(node, app.describe))[0] for _ in range(4)]
    assert pids[0] == pids[1] != pids[2] == pids[3]


@pytest.mark.slow
async def test_a_failed_initializer_fails_the_attempt(app: Any) -> None:
    async with node_for(app, lambda: 1 / 0) as node:
        for _ in range(2):
            with pytest.raises(ZeroDivisionError):
                await result_of(node, app.fail, "plainly")


async def test_inline_jobs_see_mocks(app: Any) -> None:
    app.SETTING = "mocked"
    calls: list[str] = []
    async with node_for(app, lambda: calls.append("set up"), inline_jobs=True) as node:
        assert await result_of(node, app.describe) == (os.getpid(), "mocked", 7)
        with pytest.raises(KeyError):
            await result_of(node, app.fail, "plainly")
    assert calls == ["set up"]


@job(tries=1, timeout=11)
def long_job() -> None:
    time.sleep(10)


@job
def short_job() -> None: ...


def slow_initializer() -> None:
    time.sleep(3)


@simulated
async def test_long_jobs_stop_no_others_and_waiting_counts_towards_no_timeout() -> None:
    async with cluster(1, config=NodeConfig(job_workers=2), job_initializer=slow_initializer) as c:
        began = c.now
        runs = [await c.enqueue(long_job) for _ in range(6)]
        await asyncio.sleep(1)
        await (await c.enqueue(short_job)).result()
        assert c.now - began < 5
        for run in runs:
            await run.result()
        assert c.now - began == pytest.approx(3 + 30, abs=1)


@pytest.mark.parametrize("option", ["job_workers", "jobs_per_worker", "inline_jobs", "max_isolated"])
def test_an_invalid_option_is_named(option: str) -> None:
    options: dict[str, Any] = {option: -1}
    with pytest.raises(ConfigError, match=option):
        NodeConfig(**options)
