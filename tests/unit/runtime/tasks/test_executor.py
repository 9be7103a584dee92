"""`ringcast.Executor`."""

from __future__ import annotations

import itertools
import signal
import subprocess
import sys
import threading
import time
from collections.abc import Iterator
from concurrent.futures import CancelledError, Future, ThreadPoolExecutor, as_completed, wait
from pathlib import Path
from typing import Any

import pytest

from ringcast import CodecError, ConfigError, Executor, NodeConfig, NodeStopped
from tests.unit.runtime.places import new_cluster
from tests.unit.runtime.tasks import work


@pytest.fixture(scope="module")
def pool() -> Iterator[Executor]:
    with Executor(cluster=new_cluster(), discovery=[], config=NodeConfig(task_slots=1), retries=1) as executor:
        yield executor
        last = executor.submit(work.add, 1)
        executor.shutdown(wait=False)
    assert last.result(0) == 2
    assert not executor.node.ready


def test_threads_submit(pool: Executor) -> None:
    def submit(number: int) -> Future[int]:
        return pool.submit(work.add, number)

    with ThreadPoolExecutor(4) as threads:
        futures = list(threads.map(submit, range(200)))
    assert sorted(future.result() for future in as_completed(futures)) == list(range(1, 201))
    assert pool.submit(work.add, pool.put(2)).result() == 3
    assert pool.slots == pool._max_workers == 1
    assert isinstance(pool.submit(work.echo, threading.Lock()).exception(), CodecError)
    assert isinstance(pool.submit(work.Unloadable).exception(), CodecError)


def test_maps_are_lazy_and_read_generators_on_the_callers_thread(pool: Executor) -> None:
    assert list(pool.map(work.add, [1, 2, 3], (10, 20), chunksize=2)) == [11, 22]
    assert list(pool.map(work.add, pool.map(work.add, range(100)))) == list(range(2, 102))
    idents = pool.map(work.echo, (threading.get_ident() for _ in itertools.count()))
    assert set(itertools.islice(idents, 200)) == {threading.get_ident()}
    numbers = itertools.count()
    assert next(pool.map(work.echo, numbers, buffersize=2)) == 0
    assert next(numbers) == 3


def test_a_map_raises_in_place(pool: Executor, tmp_path: Path) -> None:
    for results in (pool.map(work.fail_on_three, range(9)), pool.map(work.echo, map(work.fail_on_three, range(9)))):
        assert list(itertools.islice(results, 3)) == [0, 1, 2]
        with pytest.raises(KeyError):
            next(results)
    with pytest.raises(TimeoutError):
        next(pool.map(work.hold, [tmp_path], timeout=0.01))
    with pytest.raises(ValueError, match="chunksize"):
        pool.map(work.echo, [], chunksize=0)


def test_only_waiting_futures_are_cancelled_unless_aborted(pool: Executor, tmp_path: Path) -> None:
    executor = pool.node.executor()
    running, waiting = executor.submit(work.hold, tmp_path), executor.submit(work.echo, 1)
    results = executor.map(work.echo, range(9))  # a declared task would wait in another lane, whose turn may come first
    while not running.running():
        time.sleep(0.005)
    executor.shutdown(wait=False, cancel_futures=True)
    assert wait([waiting]).done == {waiting}
    assert (waiting.cancelled(), running.cancel()) == (True, False)
    executor.abort()
    for result in (running.result, results.__next__):
        with pytest.raises(CancelledError):
            result()


def test_shutdown_finishes_the_work_but_not_an_abandoned_endless_map(pool: Executor) -> None:
    with pool.node.executor() as executor:
        future, sized = executor.submit(work.add, 1), executor.map(work.echo, range(300))
        generated, endless = executor.map(work.echo, iter(range(300))), executor.map(work.echo, itertools.count())
        next(endless)
    assert future.result(0) == 2
    assert list(sized) == list(generated) == list(range(300))
    with pytest.raises(RuntimeError, match="shut down"):
        list(endless)
    with pytest.raises(RuntimeError, match="after shutdown"):
        executor.submit(int)


def test_a_failed_start_leaves_no_thread(pool: Executor) -> None:
    wrong: list[dict[str, Any]] = [{"slots": 0}, {"workers": 2}, {"listen": pool.node.address}]
    for options in wrong:
        with pytest.raises(ConfigError):
            Executor(discovery=[], **options)
    assert [thread.name for thread in threading.enumerate()].count("ringcast-executor") == 1


def test_shutdown_runs_all_items_of_a_map_that_nobody_reads(
    pool: Executor, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    def convert(number: int) -> bytes:
        (tmp_path / str(number)).touch()
        return bytes(1000)

    monkeypatch.setattr(pool._dispatcher, "task_bytes", 20_000)
    with pool.node.executor() as executor:
        executor.map(convert, iter(range(500)))
        read_later = executor.map(bytes, iter([1000] * 100))
    assert (len(list(tmp_path.iterdir())), len(list(read_later))) == (500, 100)
    (executor := pool.node.executor()).map(convert, iter(range(500, 700)))
    read_meanwhile = executor.map(work.echo, iter(range(500)))
    executor.shutdown(wait=False)
    assert list(read_meanwhile) == list(range(500))
    while not (tmp_path / "699").exists():
        time.sleep(0.005)


def test_shutdown_raises_if_an_unread_map_is_cut_short(pool: Executor, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(pool._dispatcher, "task_bytes", 20_000)
    endless = (executor := pool.node.executor()).map(bytes, itertools.repeat(1000))
    for step in (executor.shutdown, lambda: list(endless)):
        with pytest.raises(RuntimeError, match="map of builtins:bytes had read all items"):
            step()
    (executor := pool.node.executor()).map(work.echo, map(work.fail_on_three, range(9)))
    with pytest.raises(RuntimeError, match="after 3 items: KeyError"):
        executor.shutdown()
    executor.shutdown()


@pytest.mark.slow
def test_an_executor_whose_cluster_is_gone_says_so_and_ends(tmp_path: Path) -> None:
    name, config = new_cluster(), NodeConfig(task_slots=0, ask_timeout=1.5, drain_timeout=0.1)
    with Executor(cluster=name, discovery=[], config=config) as executor:
        options = "--cluster", name, "--seed", executor.node.address
        with subprocess.Popen([sys.executable, "-m", "ringcast", "up", *options], cwd=tmp_path) as worker:
            try:
                running = executor.submit(time.sleep, 60)
                while not running.running() and worker.poll() is None:
                    time.sleep(0.01)
                worker.send_signal(signal.SIGSTOP)
                for future in (running, executor.submit(abs, 1)):
                    with pytest.raises(NodeStopped, match="the cluster of this executor is gone"):
                        future.result(60)
            finally:
                worker.kill()
