"""Tasks in real worker processes, on two nodes with one slot each."""

from __future__ import annotations

import asyncio
import gc
import io
import itertools
import json
import os
import pickle
import signal
import sys
import threading
import types
from collections.abc import AsyncIterator, Callable
from concurrent.futures import BrokenExecutor
from dataclasses import dataclass
from functools import cache, partial
from pathlib import Path
from typing import Any

import numpy as np
import psutil
import pytest
import pytest_asyncio
from click.testing import CliRunner

from ringcast import (
    MAYBE_EXECUTED,
    Actor,
    CallTimeout,
    CodecError,
    Kept,
    Labels,
    Local,
    Node,
    NodeConfig,
    RemoteError,
    Seeds,
    Tasks,
    Unreachable,
    WorkerLost,
)
from ringcast.runtime.cli.commands import cli
from ringcast.runtime.tasks.peers.roster import Roster
from ringcast.runtime.tasks.running import runner
from ringcast.runtime.workers import idle
from tests.unit.runtime.places import eventually, new_cluster
from tests.unit.runtime.tasks import work
from tests.unit.runtime.tasks.machines import both_ways

pytestmark = pytest.mark.asyncio(loop_scope="module")
FAR = Labels(place="far")

starting = both_ways()


class Shelf(Actor):
    async def fetch(self, kept: Kept[Any]) -> Any:
        return await kept

    async def name(self) -> str:
        return "shelf"


async def until(condition: Callable[[], bool]) -> None:
    await eventually(condition, 30)


@pytest_asyncio.fixture(scope="module", loop_scope="module")
async def node(starting: None) -> AsyncIterator[Node]:
    options: dict[str, Any] = {
        "cluster": new_cluster(),
        "config": NodeConfig(task_slots=1, drain_timeout=1, profile="wan"),
    }
    async with (
        Node(**options, discovery=[]) as near,
        Node(**options, discovery=[Seeds([near.address])], labels={"place": "far"}),
    ):
        await near.wait_for_members(2, 30)
        yield near


@pytest.fixture(params=[Local(), FAR], ids=["near", "far"])
def tasks(node: Node, request: pytest.FixtureRequest) -> Tasks:
    return node.tasks(on=request.param)


async def test_values_keep_their_types(tasks: Tasks) -> None:
    values = [None, True, 1 << 80, "\ud800", "x" * 70_000, b"b", bytearray(b"a"), [1], {"error": 1}, (), b"y" * 70_000]
    assert repr(await tasks.map(work.echo, values)) == repr(values)
    assert await tasks.map(work.add, range(5000)) == list(range(1, 5001))
    assert await tasks.map(work.add, []) == []
    assert await tasks.submit(partial(work.add, other=5), 2) == 7
    assert await tasks.submit(lambda: asyncio.sleep(0, "awaited")) == "awaited"
    assert await tasks.submit(lambda: os.environ["OMP_NUM_THREADS"]) == "1"


async def test_arguments_and_globals_are_copied_at_submission(node: Node) -> None:
    script: dict[str, Any] = {"__name__": "__main__", "factor": 2}
    exec("def inner(): return factor\ndef scale(items): return items * inner()", script)
    items = [1]
    first = node.submit(script["scale"], items)
    items[0], script["factor"] = 2, 3
    assert (await node.submit(script["scale"], items), await first) == ([2, 2, 2], [1, 1])


async def test_a_cached_function_travels_by_value(node: Node) -> None:
    @cache
    def fibonacci(n: int) -> int:
        return n if n < 2 else fibonacci(n - 1) + fibonacci(n - 2)

    assert await node.submit(fibonacci, 60) == 1_548_008_755_920


async def test_a_class_by_value_returns_unchanged(tasks: Tasks) -> None:
    @dataclass
    class Point:
        x: int

        def moved(self) -> Point:
            return Point(self.x + 1)

    method = Point.moved
    assert await tasks.submit(Point(1).moved) == Point(2)
    assert await tasks.map(Point.moved, map(Point, range(50))) == list(map(Point, range(1, 51)))
    assert Point.moved is method


async def test_a_module_that_workers_lack_travels_by_value(tasks: Tasks, monkeypatch: pytest.MonkeyPatch) -> None:
    module: Any = types.ModuleType("only_here")
    monkeypatch.setitem(sys.modules, "only_here", module)
    exec("class Box: size = 3\ndef twin(box): return box.size, Box()", module.__dict__)
    boxes: list[Any] = [module.Box(), await tasks.put(module.Box())]
    results: list[Any] = await tasks.map(module.twin, boxes)
    assert [(size, box.__class__) for size, box in results] == [(3, module.Box)] * 2
    module.__file__ = "lib/site-packages/library.py"
    module.__name__ = module.twin.__module__ = "library"
    monkeypatch.setitem(sys.modules, "library", module)
    with pytest.raises(CodecError, match="No module named 'library'"):
        await tasks.submit(module.twin, None)


async def test_a_node_refuses_a_function_whose_code_differs(node: Node, monkeypatch: pytest.MonkeyPatch) -> None:
    assert await node.tasks(on=FAR).map(work.fail_on_three, [1])  # a worker now has the function
    monkeypatch.setattr(work.fail_on_three, "__code__", work.echo.__code__)
    with pytest.raises(CodecError, match="code differs"):
        await node.tasks(on=FAR).map(work.fail_on_three, [3])


@pytest.mark.parametrize("is_up_to_date", [True, False])
async def test_a_node_refuses_a_function_whose_sets_differ(
    node: Node, monkeypatch: pytest.MonkeyPatch, is_up_to_date: bool
) -> None:
    monkeypatch.setattr(Roster, "is_up_to_date", lambda *_: is_up_to_date)
    tasks = node.tasks(on=FAR)
    assert await tasks.map(work.is_vowel, "ay") == [True, False]  # a worker now has the function
    code = work.is_vowel.__code__
    constants = tuple(one | {"y"} if type(one) is frozenset else one for one in code.co_consts)
    monkeypatch.setattr(work.is_vowel, "__code__", code.replace(co_consts=constants))
    if is_up_to_date:
        with pytest.raises(CodecError, match="code differs"):
            await tasks.map(work.is_vowel, "y")
    else:  # A node of 0.12 gets the digest that it knows, and sends such a one itself. Until 0.14.
        assert await tasks.map(work.is_vowel, "a") == [True]


def positive(number: int) -> int:
    assert number > 0
    return number


async def test_a_function_that_pytest_has_rewritten_is_no_other_code(node: Node) -> None:
    assert await node.tasks(on=FAR).submit(positive, 1) == 1


async def test_failures_reach_the_caller_and_spare_other_items(tasks: Tasks) -> None:
    def picky() -> None:
        raise work.Picky(4, reason="no")

    def call(function: Any) -> Any:
        return function()

    items = [picky, sys.exit, threading.Lock, threading.Lock(), work.Unloadable, work.Unloadable(), int]
    error, *others = await tasks.map(call, items, return_exceptions=True)
    assert [other.__class__ for other in others] == [RemoteError, *[CodecError] * 4, int]
    assert isinstance(error, work.Picky)
    assert error.code == 4
    assert 'raise work.Picky(4, reason="no")' in error.__notes__[0]
    assert "item 0" in error.__notes__[1]


async def test_a_task_that_kills_its_worker_fails_alone_after_four_runs(node: Node, tmp_path: Path) -> None:
    results = await node.map(partial(work.die_on, 500, tmp_path / "runs"), range(1000), return_exceptions=True)
    lost = results.pop(500)
    assert isinstance(lost, WorkerLost)
    assert (lost.certainty, "exit code 7" in str(lost)) == (MAYBE_EXECUTED, True)
    assert (tmp_path / "runs").read_text() == "xxxx"
    assert results == [n for n in range(1000) if n != 500]
    if sys.platform != "win32":
        with pytest.raises(WorkerLost, match=r"SIGKILL.*run 1,"):
            await node.tasks(retries=0).submit(signal.raise_signal, signal.SIGKILL)


@pytest.mark.parametrize("victim", [os.getpid, pytest.param(os.getppid, marks=pytest.mark.slow)])
async def test_a_killed_worker_or_fork_server_loses_no_task(
    node: Node, tmp_path: Path, victim: Callable[[], int]
) -> None:
    if victim is os.getppid and sys.platform == "win32":
        pytest.skip("a node starts its workers itself there")
    tasks, before = node.tasks(on=Local()), node.stats()
    pid = await tasks.submit(victim)
    held, others = tasks.submit(work.hold, tmp_path), [tasks.submit(work.add, n) for n in range(1000)]
    await until((tmp_path / "begun").exists)
    psutil.Process(pid).kill()
    await until(lambda: node.stats()["workers_lost"] > before["workers_lost"])
    (tmp_path / "go").touch()
    assert await asyncio.gather(*others) == list(range(1, 1001))
    assert await held != pid
    assert node.stats()["tasks_again"] > before["tasks_again"]


async def test_a_long_task_holds_up_nothing_else_in_its_chunk(node: Node, tmp_path: Path) -> None:
    def hold_one(number: int) -> int:
        return work.hold(tmp_path) if number == 300 else number

    async with node.map(hold_one, range(600), ordered=False) as results:
        for _ in range(599):
            await anext(results)
        (tmp_path / "go").touch()
        assert len(await results) == 1


async def test_cancelling_interrupts_and_then_kills(
    tasks: Tasks, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    for is_stubborn in (False, True):
        monkeypatch.setattr(runner, "GRACE_SECONDS", 60.0)
        (folder := tmp_path / str(is_stubborn)).mkdir()
        pid = await tasks.submit(os.getpid)
        held, waiting = tasks.submit(work.hold, folder, is_stubborn=is_stubborn), tasks.submit((folder / "ran").touch)
        await until((folder / "begun").exists)
        waiting.cancel()
        held.cancel()
        await until((folder / "cancelled").exists)
        monkeypatch.setattr(runner, "GRACE_SECONDS", 0.0 if is_stubborn else 60.0)
        assert (await tasks.submit(os.getpid) != pid) == is_stubborn
        assert not (folder / "ran").exists()
    with pytest.raises(CallTimeout, match=r"timeout=0\.01"):
        await tasks.tasks(timeout=0.01).submit(work.hold, tmp_path)


async def test_an_idle_worker_ends(node: Node, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(idle, "IDLE_SECONDS", 0.01)
    node._parts.workers.pool._idle.retire_all()  # Their timer was set for the former period.
    pid = await node.submit(os.getpid)
    await until(lambda: not psutil.pid_exists(pid))


async def test_large_arrays_are_mapped_and_their_files_removed(node: Node) -> None:
    def doubled(array: Any) -> Any:
        array *= 2
        return array

    far, array = node.tasks(on=FAR), np.arange(300_000)
    kept = await far.tasks(keep=True).submit(doubled, array)
    result = await far.submit(doubled, kept)
    result += await node.ref(Shelf, 1).fetch(kept)
    assert kept.node != node.id
    assert (result == array * 6).all()
    copy = Kept[Any](kept._handle)
    del kept
    engine = node._parts.tasks._engine
    assert engine is not None
    gc.collect()
    if sys.platform != "win32":  # where each worker has a file, and a mapped one goes later
        await until(lambda: not any(map(os.listdir, engine._pool._folders)))
    await until(lambda: not engine._pool.files.has(copy._handle))
    with pytest.raises(Unreachable, match="released"):
        await far.submit(len, copy)


async def test_refs_work_in_async_tasks_and_pass_through_workers(node: Node, tasks: Tasks) -> None:
    async def ask(shelf: Any) -> Any:
        return await shelf.name()

    shelf = await tasks.submit(work.echo, node.ref(Shelf, 1))
    assert await tasks.submit(ask, shelf) == "shelf"
    with pytest.raises(RuntimeError, match="cannot call actors"):
        await tasks.submit(lambda: shelf.name())
    with pytest.raises(TypeError, match=r"ringcast\.submit\(ref\.name"):
        await tasks.submit(shelf.name)


async def test_an_executor_refuses_to_block_its_own_loop(node: Node) -> None:
    executor = await asyncio.to_thread(node.executor)
    future = executor.submit(work.add, 1)
    for block in (future.result, future.exception, executor.map(work.add, [1]).__next__, executor.shutdown):
        with pytest.raises(RuntimeError, match="wait for itself"):
            block()
    assert await asyncio.wrap_future(future) == executor.slots == 2
    with pytest.raises(RuntimeError, match="other threads"):
        await asyncio.to_thread(lambda: node.map(work.add, [1]))


async def test_the_command_lists_tasks(node: Node, tmp_path: Path) -> None:
    async def output(*options: str) -> str:
        arguments = ["tasks", "--node", node.address, "--cluster", node.cluster, "--timeout", "30", *options]
        return (await asyncio.to_thread(CliRunner().invoke, cli, arguments)).stdout

    held = [node.tasks(on=FAR, retries=0).submit(work.hold, tmp_path) for _ in range(3)]
    await until((tmp_path / "begun").exists)
    groups = [it for it in json.loads(await output("--json"))["tasks"] if it["function"].endswith(":hold")]
    assert [(it["state"], it["count"], it["node"] == node.id) for it in groups] == [
        ("running", 1, False),
        ("waiting", 2, True),
    ]
    assert "work:hold" in await output()
    (tmp_path / "go").touch()
    await asyncio.gather(*held)
    assert "no task" in await output()


async def test_progress_is_a_bar_on_a_terminal(node: Node, monkeypatch: pytest.MonkeyPatch) -> None:
    class Terminal(io.StringIO):
        def isatty(self) -> bool:
            return True

    monkeypatch.setattr(sys, "stderr", terminal := Terminal())
    await asyncio.gather(node.map(work.add, range(3), progress="[/a]"), node.map(work.add, range(5), progress="b"))
    assert all(part in terminal.getvalue() for part in ("[/a]", "3/3", "5/5"))
    assert sys.stderr is terminal


@pytest.mark.parametrize("value", [1 << 8000, "λ" * 1000, "x" * 1000 + "🙂"], ids=["int", "greek", "emoji"])
async def test_unread_results_count_with_their_real_size(
    node: Node, value: object, monkeypatch: pytest.MonkeyPatch
) -> None:
    # A str grows by its cached UTF-8 form when it is pickled, so an earlier run of this test would raise the limit.
    value = pickle.loads(pickle.dumps(value))
    monkeypatch.setattr(node._task_dispatcher(), "task_bytes", 40 * sys.getsizeof(value))
    async with node.tasks(on=Local()).map(work.echo, itertools.repeat(value)) as results:
        await until(lambda: results._run.is_reader_behind)
        assert results._run.done <= 90  # the limit, and at most as much that was already under way


async def test_the_loop_runs_functions_in_the_executor_which_outlives_a_lost_worker(node: Node) -> None:
    in_executor = partial(asyncio.get_running_loop().run_in_executor, node.tasks(retries=0).executor())
    with pytest.raises(BrokenExecutor, match="exit code 7"):
        await in_executor(os._exit, 7)
    assert await in_executor(work.add, 1) == 2


@pytest.mark.slow
@pytest.mark.thorough
async def test_workers_share_the_hash_seed_of_their_generation(node: Node, monkeypatch: pytest.MonkeyPatch) -> None:
    near, workers = node.tasks(on=Local()), node._parts.tasks._started()._pool
    kept = await node.put("text")
    before = await near.submit(hash, kept)
    assert await node.tasks(on=FAR).submit(hash, kept) == before
    assert workers.generation == node._membership.view.lineage
    monkeypatch.setattr(workers, "generation", "after a merge")
    assert await near.submit(hash, kept) != before
    await until(lambda: len(workers._workers) == 1)
    with pytest.raises(WorkerLost):
        await near.tasks(retries=1).submit(os._exit, 1)  # starting a worker ends the former fork server
    assert len(workers._starters) == 1
    assert await kept == "text"
