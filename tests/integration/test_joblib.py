"""joblib, scikit-learn and Dask's local scheduler on an executor, in a cluster of two nodes."""
# pyright: basic

from __future__ import annotations

import asyncio
import importlib
import multiprocessing
import os
import threading
import time
from collections.abc import Iterator
from pathlib import Path
from typing import Any
from unittest.mock import Mock

import joblib
import numpy
import pytest
from joblib import Parallel, delayed
from structlog.testing import capture_logs

import ringcast.joblib
from ringcast import CodecError, ConfigError, Executor, Node, NodeConfig, Seeds
from tests.unit.runtime.places import new_cluster

ONE_SLOT = NodeConfig(task_slots=1)


@pytest.fixture(scope="module")
def pool() -> Iterator[Executor]:
    options: dict[str, Any] = {"cluster": new_cluster(), "config": ONE_SLOT, "hosts": []}
    with (
        Executor(discovery=[], **options) as far,
        Executor(discovery=[Seeds([far.node.address])], bootstrap="join", **options) as near,
    ):
        yield near


@pytest.fixture(autouse=True)
def backend(pool: Executor) -> Iterator[None]:
    with joblib.parallel_config(backend="ringcast"):
        yield


def on_both_nodes(folder: Path, function: Any, *args: object) -> Any:
    def meet(*args: object) -> object:
        (folder / str(os.getpid())).touch()
        while len(list(folder.iterdir())) < 2:
            time.sleep(0.01)
        return function(*args)

    return Parallel(timeout=60)(delayed(meet)(*args) for _ in range(2))


@pytest.mark.slow
@pytest.mark.smoke
def test_results_as_a_list_and_from_generators() -> None:
    assert joblib.effective_n_jobs() == 2
    for return_as, arrange in (("list", list), ("generator", list), ("generator_unordered", sorted)):
        results: Any = Parallel(return_as=return_as)(delayed(abs)(-n) for n in range(500))
        assert arrange(results) == list(range(500))
    assert Parallel()([]) == []
    assert Parallel(n_jobs=-2)([delayed(os.getpid)()]) == [os.getpid()]


def test_a_list_of_results_is_not_polled_for(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("joblib.parallel.time", clock := Mock(wraps=time))
    for pre_dispatch in ("2 * n_jobs", "all"):
        assert Parallel(pre_dispatch=pre_dispatch)(delayed(abs)(-n) for n in range(30)) == list(range(30))
    clock.sleep.assert_not_called()


@pytest.mark.slow
def test_an_error_of_the_input_does_not_wait_for_running_tasks(tmp_path: Path) -> None:
    def jobs() -> Iterator[Any]:
        yield delayed(time.sleep)(600)
        yield from (delayed(int)() for _ in range(9))
        raise LookupError

    on_both_nodes(tmp_path, int)
    with pytest.raises(LookupError):
        Parallel()(jobs())


def test_the_input_is_never_read_on_the_nodes_loop() -> None:
    assert Parallel()(delayed(bool)(asyncio._get_running_loop() is not None) for _ in range(50)) == [False] * 50


@pytest.mark.slow
def test_large_arrays_are_stored_once_a_call_and_small_ones_are_writable(
    pool: Executor, monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> None:
    large, small, put = numpy.ones(1 << 17), numpy.ones(1 << 16), Mock(wraps=pool.put)
    monkeypatch.setattr(pool, "put", put)
    look = delayed(lambda arrays: [(one[0], one.flags.writeable) for one in arrays["deep"]])
    with Parallel(batch_size=1) as parallel:  # pyright: ignore[reportArgumentType]
        for value in (1, 2):
            large[0] = value
            assert parallel(look({"deep": [large, small]}) for _ in range(9)) == [[(value, False), (1, True)]] * 9
            assert [call.args[0].size for call in put.call_args_list] == [large.size, small.size] * value
    assert Parallel(max_nbytes=None)([look({"deep": [large]})]) == [[(2, True)]]
    assert Parallel()(delayed(numpy.max)(numpy.full(1 << 17, n)) for n in range(20)) == list(range(20))
    assert all(result.flags.writeable for result in on_both_nodes(tmp_path, numpy.negative, large))


@pytest.mark.slow
def test_a_memory_map_that_is_open_for_writing_cannot_lose_writes_silently(tmp_path: Path) -> None:
    output = numpy.memmap(tmp_path / "output", mode="w+", shape=4)
    with pytest.raises(ValueError, match="read-only"):
        Parallel()([delayed(output.fill)(1)])


@pytest.mark.slow
def test_a_failure_cancels_its_own_call_only(tmp_path: Path) -> None:
    other = Parallel(return_as="generator", timeout=60)(delayed(time.sleep)(0.02) for _ in range(30))
    with pytest.raises(ZeroDivisionError):
        Parallel()([delayed(divmod)(1, 0), delayed(time.sleep)(600)])
    assert list(other) == [None] * 30
    with pytest.raises(multiprocessing.TimeoutError):
        Parallel(timeout=0.2)(delayed(time.sleep)(600) for _ in range(9))
    with pytest.raises(KeyboardInterrupt):
        Parallel()([delayed(exec)("raise KeyboardInterrupt")])
    with pytest.raises(CodecError):
        Parallel()(delayed(id)(threading.Lock() if n == 20 else n) for n in range(30))
    assert on_both_nodes(tmp_path, int) == [0, 0]


@pytest.mark.slow
def test_calls_inside_a_task_stay_in_its_worker(pool: Executor) -> None:
    def is_sequential(**options: Any) -> object:
        importlib.import_module("ringcast.joblib")
        return Parallel(**options)(delayed(os.getpid)() for _ in range(3)) == [os.getpid()] * 3

    assert Parallel()([delayed(is_sequential)(n_jobs=2)]) == [True]
    assert pool.submit(is_sequential, n_jobs=-1).result()
    assert pool.submit(is_sequential, n_jobs=2, backend="ringcast").result()


@pytest.mark.slow
def test_n_jobs_limits_the_tasks_and_a_shutdown_fails_the_call(pool: Executor) -> None:
    with pool.node.executor() as inner:
        results = Parallel(n_jobs=2, return_as="generator")(delayed(time.sleep)(0.05) for _ in range(10_000))
        assert sum(not future.done() for future in list(inner._futures)) <= 2
    with pytest.raises(RuntimeError, match="after shutdown"):
        list(results)


def test_an_initializer_and_a_thread_limit_take_effect_and_other_options_are_named() -> None:
    def set_up(word: str) -> None:
        os.environ["SET_UP"] = os.environ.get("SET_UP", "") + word

    read = delayed(os.getenv)
    for _ in range(2):
        assert Parallel(initializer=set_up, initargs=("a",))([read("SET_UP")] * 4) == ["a"] * 4
    with joblib.parallel_config(backend="ringcast", inner_max_num_threads=8, initializer=set_up, initargs=("b",)):
        assert Parallel()([read("SET_UP"), read("OMP_NUM_THREADS")]) == ["b", "1"]
    with capture_logs() as logs:
        assert Parallel(idle_worker_timeout=5)([read("SET_UP")]) == [None]
    assert [line["options"] for line in logs if "options" in line] == [["idle_worker_timeout"]]


@pytest.mark.slow
@pytest.mark.thorough
def test_large_arrays_of_every_kind_are_shared(tmp_path: Path) -> None:
    numpy.save(tmp_path / "table.npy", plain := numpy.arange(1 << 19))
    masked, records = numpy.ma.masked_less(plain, 5), plain.view([("n", plain.dtype)]).view(numpy.rec.recarray)
    arrays: list[Any] = [numpy.load(tmp_path / "table.npy", mmap_mode="r"), masked, records, plain[::2]]

    def look(array: Any) -> object:
        return type(array), array[:9].tolist(), array.flags.writeable

    assert Parallel()(map(delayed(look), arrays)) == [(type(it), it[:9].tolist(), False) for it in arrays]


@pytest.mark.slow
async def test_misuse_is_explained(monkeypatch: pytest.MonkeyPatch) -> None:
    with pytest.raises(ValueError, match="no meaning"):
        Parallel(n_jobs=0)([])
    with pytest.raises(ConfigError, match="cannot write"):
        Parallel(mmap_mode="r+")([])
    async with Node(cluster=new_cluster(), discovery=[], config=ONE_SLOT) as node:
        with pytest.raises(ConfigError, match=r"node\.executor"):
            joblib.parallel_config(backend="ringcast", executor=node)
        parallel = Parallel(backend=ringcast.joblib.RingcastBackend(node.executor()))
        with pytest.raises(RuntimeError, match="own event loop"):
            parallel([delayed(int)()])
    monkeypatch.setattr("ringcast.runtime.tasks.executor._open", {})
    with pytest.raises(ConfigError, match="has no executor"):
        Parallel()([])


@pytest.mark.slow
def test_a_daemon_process_without_an_executor_computes_in_place(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("ringcast.runtime.tasks.executor._open", {})
    monkeypatch.setattr(multiprocessing.current_process(), "daemon", True)
    with pytest.warns(UserWarning, match="daemon process has no executor"):
        assert Parallel()([delayed(os.getpid)()]) == [os.getpid()]


@pytest.mark.slow
def test_scikit_learn_gives_its_usual_answers(pool: Executor) -> None:
    from tests.integration.sklearn_workloads import MODELS

    for name, fit in MODELS.items():
        before = pool.node.stats()["tasks_run"]
        ours = fit(200)
        with joblib.parallel_config(backend="sequential"):  # loky is slow to start
            assert ours == fit(200), name
        assert name != "GridSearchCV" or pool.node.stats()["tasks_run"] > before


@pytest.mark.slow
def test_text_has_the_same_hash_on_all_nodes(tmp_path: Path) -> None:
    assert len(set(on_both_nodes(tmp_path, hash, "a key by which Dask groups"))) == 1


@pytest.mark.slow
def test_dask_collections_give_what_the_synchronous_scheduler_gives(pool: Executor) -> None:
    dask, bag, dataframe = map(importlib.import_module, ("dask", "dask.bag", "dask.dataframe"))
    words = bag.range(200, npartitions=4).groupby(lambda n: f"key {n % 9}", shuffle="tasks").map(lambda it: sum(it[1]))
    graph = dask.delayed(sum)([dask.delayed(pow)(n, 2) for n in range(20)])
    groups = dataframe.from_dict({"key": list("abcd") * 50, "n": range(200)}, npartitions=4).groupby("key").n.sum()
    with dask.config.set(scheduler="processes", pool=pool, chunksize=1):
        assert sorted(words.compute()) == sorted(words.compute(scheduler="sync"))
        assert graph.compute() == graph.compute(scheduler="sync")
        assert groups.compute().equals(groups.compute(scheduler="sync"))
        assert dask.delayed(hash)("key").compute() != pool.submit(hash, "key").result(), "Dask has a seed of its own"
