"""What programs that were written for `ProcessPoolExecutor` rely on."""

from __future__ import annotations

import multiprocessing
import operator
import os
import sys
import threading
import time
from collections.abc import Callable, Iterator
from concurrent.futures import CancelledError
from concurrent.futures.process import BrokenProcessPool
from pathlib import Path
from typing import Any

import numpy
import psutil
import pytest

from ringcast import CodecError, Executor, Labels, NodeConfig, Seeds
from ringcast.runtime.tasks.running import runner
from ringcast.runtime.workers.storage import folders
from ringcast.system.shared_files import MEMORY_FOLDER
from tests.unit.runtime.places import new_cluster
from tests.unit.runtime.tasks import work
from tests.unit.runtime.tasks.machines import both_ways, has_ended

starting = both_ways()


@pytest.fixture(scope="module")
def pool(starting: None) -> Iterator[Executor]:
    options: dict[str, Any] = {"cluster": new_cluster(), "config": NodeConfig(task_slots=2, profile="wan"), "hosts": []}
    with (
        Executor(discovery=[], labels={"place": "far"}, **options) as far,
        Executor(discovery=[Seeds([far.node.address])], **options) as near,
    ):
        yield near


def until(condition: Callable[[], object]) -> None:
    while not condition():
        time.sleep(0.005)


def test_max_workers_limits_the_tasks_in_the_whole_cluster(pool: Executor, tmp_path: Path) -> None:
    def alone(number: int) -> int:
        (tmp_path / "busy").mkdir()
        time.sleep(0.01)
        (tmp_path / "busy").rmdir()
        return number

    with pool.node.executor(1) as executor:
        futures, results = [executor.submit(alone, n) for n in range(10)], executor.map(alone, range(10))
        assert [future.result() for future in futures] == list(results) == list(range(10))
        assert (executor._max_workers, executor.slots) == (1, 4)


def test_max_workers_adds_the_slots_that_the_cluster_lacks() -> None:
    count = (os.cpu_count() or 1) + 3
    with Executor(count, multiprocessing.get_context("spawn"), cluster=new_cluster(), discovery=[]) as executor:
        assert executor.slots == count


@pytest.mark.parametrize("name", ["max_workers", "initializer", "max_tasks_per_child"])
def test_wrong_arguments_are_named(name: str) -> None:
    options: dict[str, Any] = {name: 0}
    with pytest.raises((TypeError, ValueError), match=name):
        Executor(**options)


def test_an_initializer_runs_once_in_workers_that_end_with_their_executor(pool: Executor, tmp_path: Path) -> None:
    def set_up(folder: Path, table: Any) -> None:
        os.chdir(folder)
        os.environ["SET_UP"] = os.environ.get("SET_UP", "") + str(len(table))

    def look(_: object) -> tuple[str | None, str, int]:
        return os.environ.get("SET_UP"), os.getcwd(), os.getpid()

    far = pool.node.tasks(on=Labels(place="far"))
    with far.executor(initializer=set_up, initargs=(tmp_path, bytes(100_000))) as executor:
        words, places, pids = map(set, zip(*executor.map(look, range(20)), strict=True))
        assert (words, places) == ({"100000"}, {str(tmp_path)})
        assert far.executor().submit(look, 0).result()[:2] == (None, os.getcwd())
    until(lambda: not any(map(psutil.pid_exists, pids)))


def test_a_failed_initializer_breaks_only_its_executor(pool: Executor, caplog: pytest.LogCaptureFixture) -> None:
    with pool.node.executor(2, initializer=work.fail_on_three, initargs=(3,)) as executor:
        with pytest.raises(BrokenProcessPool, match=r"KeyError\(3\)"):
            list(executor.map(work.echo, range(100)))
        with pytest.raises(BrokenProcessPool):
            executor.submit(int)
    assert caplog.text.count("Exception in initializer") == 1
    assert pool.submit(int).result() == 0
    with pytest.raises(CodecError, match="lock"):
        pool.node.executor(initializer=print, initargs=(threading.Lock(),))


def test_a_worker_is_replaced_after_its_tasks(pool: Executor) -> None:
    with pool.node.tasks(on=Labels(place="far")).executor(1, max_tasks_per_child=2) as executor:
        pids = list(executor.map(operator.call, [os.getpid] * 5, chunksize=5))
    assert [pids.index(pid) for pid in pids] == [0, 0, 2, 2, 4]


def test_exits_arrive_as_themselves_and_hang_nothing(pool: Executor, caplog: pytest.LogCaptureFixture) -> None:
    class Exits:
        def __reduce__(self) -> tuple[Any, ...]:
            return sys.exit, (1,)

    def interrupt(_: object) -> None:
        raise KeyboardInterrupt

    with pool.node.executor() as executor:
        error = executor.submit(sys.exit, 3).exception()
        assert (type(error), getattr(error, "code", None)) == (SystemExit, 3)
        with pytest.raises(KeyboardInterrupt):
            next(executor.map(interrupt, [1]))
        assert isinstance(executor.submit(Exits).exception(), CodecError)
        executor.submit(time.sleep, 0.2).add_done_callback(lambda _: sys.exit())
    assert pool.submit(int).result() == 0


def test_results_are_writable(pool: Executor) -> None:
    def parts(array: Any) -> Any:
        return [array, array[:3], array.reshape(100, -1).T]

    array = numpy.arange(100_000)
    for result, expected in zip(pool.submit(parts, array).result(), parts(array), strict=True):
        assert result.flags.writeable
        assert numpy.array_equal(result, expected)


def test_a_changed_folder_ends_with_its_task(pool: Executor, tmp_path: Path) -> None:
    def move(_: int) -> str:
        before = os.getcwd()
        os.chdir(tmp_path)
        return before

    assert set(pool.map(move, range(20), chunksize=10)) == {os.getcwd()}


@pytest.mark.parametrize("is_detached", [False, True])
def test_a_cancelled_task_takes_its_subprocesses_along(
    pool: Executor, tmp_path: Path, is_detached: bool, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(runner, "GRACE_SECONDS", 60.0)
    future = pool.submit(work.start_a_family, tmp_path, is_detached=is_detached)
    until((tmp_path / "pids").exists)
    family = [psutil.Process(int(pid)) for pid in (tmp_path / "pids").read_text().split()]
    future.abort()
    with pytest.raises(CancelledError):
        future.result()
    until(lambda: all(map(has_ended, family)))


def test_the_proxy_of_a_manager_works_on_this_node_and_is_refused_elsewhere(pool: Executor) -> None:
    def report(queue: Any) -> None:
        queue.put(1)

    with multiprocessing.get_context("spawn").Manager() as manager:
        queue = manager.Queue()
        assert len(list(pool.map(report, [queue] * 8))) == queue.qsize() == 8
        with pytest.raises(CodecError, match="multiprocessing manager"):
            pool.node.tasks(on=Labels(place="far")).executor().submit(report, queue).result()


@pytest.mark.parametrize("hard", [None, 48])
def test_a_task_takes_more_kept_values_than_it_may_open_files(pool: Executor, hard: int | None) -> None:
    resource = pytest.importorskip("resource")

    def limit() -> None:
        resource.setrlimit(resource.RLIMIT_NOFILE, (48, hard or resource.getrlimit(resource.RLIMIT_NOFILE)[1]))

    def total(arrays: Any) -> int:
        return sum(int(array[0]) for array in arrays)

    parts = [pool.put(numpy.ones(1 << 17)) for _ in range(50)]
    with pool.node.executor(initializer=limit) as executor:
        assert executor.submit(total, parts).result() == 50


@pytest.mark.skipif(sys.platform != "linux", reason="the score is Linux's")
def test_a_worker_is_killed_before_its_node_when_memory_runs_out(pool: Executor) -> None:
    score = Path("/proc/self/oom_score_adj")
    assert int(pool.submit(score.read_text).result()) == min(int(score.read_text()) + 500, 1000)


@pytest.mark.slow
@pytest.mark.thorough
def test_a_start_removes_the_folders_of_killed_nodes_only(tmp_path: Path) -> None:
    parent = MEMORY_FOLDER if MEMORY_FOLDER and os.path.isdir(MEMORY_FOLDER) else str(tmp_path)
    (abandoned, lock), (held, other_lock) = folders.make_folder(parent), folders.make_folder(parent)
    assert lock is not None
    assert other_lock is not None
    Path(abandoned, "value").touch()
    os.close(lock)
    with Executor(cluster=new_cluster(), discovery=[], data_dir=tmp_path) as executor:
        if parent != MEMORY_FOLDER:
            executor.put(1)
        assert (os.path.exists(abandoned), os.path.exists(held)) == (False, True)
    folders.remove_folder(held)
    os.close(other_lock)
