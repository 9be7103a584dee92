"""`NodeConfig.job_memory`, the size of the default pool, and the warning about the largest job, with real processes."""

from __future__ import annotations

import asyncio
import os
import resource
import sys
import time
from collections.abc import Iterator
from pathlib import Path
from typing import Any
from unittest import mock

import pytest

from ringcast import ConfigError, Node, NodeConfig, Seeds, WorkerLost, job
from ringcast.runtime.node.config_variable import config_from_environment
from ringcast.runtime.workers import service
from ringcast.runtime.workers.jobs import job_workers, pool_memory
from ringcast.system.hardware import memory_limit
from ringcast.testing import cluster, simulated
from tests.unit.runtime.isolation.devices import is_running
from tests.unit.runtime.places import new_cluster
from tests.unit.runtime.workers.applications import MIB, imported, node_for, result_of, times_warned, until

pytestmark = pytest.mark.skipif(sys.platform != "linux", reason="only Linux has these limits")

APPLICATION = """
import os, pathlib, resource, subprocess, sys, time
from ringcast import current_job, job

FOLDER = pathlib.Path(__file__).parent
kept = []

@job
def take(how):
    if how == "at once":
        bytearray(600 << 20)
    while how == "in crumbs":
        kept.append([len(kept)])
    if how == "in a subprocess":
        return subprocess.run([sys.executable, "-c", "bytearray(600 << 20)"], capture_output=True, text=True).stderr
    if how == "for the result":
        return "é" * (50 << 20)  # pickle encodes it, which takes twice as much again
    if how == "by hand":
        raise MemoryError("mine")
    if how == "and exit":
        os._exit(3)
    return os.getpid(), resource.getrlimit(resource.RLIMIT_DATA)[0]

@job(tries=2, retry_if=lambda error: isinstance(error, MemoryError))
def take_at_first():
    if current_job().attempt == 1:
        bytearray(600 << 20)
    return current_job().attempt

def wait(mib):
    held = b"x" * (mib << 20)
    (FOLDER / f"began-{current_job().id}").touch()
    while not (FOLDER / "end").exists():
        time.sleep(0.05)
    return os.getpid()

@job(concurrency=None)
def hold(mib):
    return wait(mib)

@job
def other(mib):
    return wait(mib)
"""

HELD_BACK = "job_workers"
LARGEST = "is the largest"


@pytest.fixture
def app(tmp_path: Path) -> Iterator[Any]:
    with imported(tmp_path, APPLICATION) as module:
        yield module


# ---- job_memory ----


@pytest.mark.parametrize(
    "how", ["at once", *(pytest.param(how, marks=pytest.mark.slow) for how in ("in crumbs", "for the result"))]
)
async def test_a_job_beyond_the_limit_fails_alone_and_its_process_is_replaced(app: Any, how: str) -> None:
    own_limit = resource.getrlimit(resource.RLIMIT_DATA)
    async with node_for(app, job_memory=100 * MIB) as node:
        pid, _ = await result_of(node, app.take, "nothing")
        with pytest.raises(MemoryError, match=r"job_memory=104857600\), which is 100 MiB"):
            await result_of(node, app.take, how)
        next_pid, _ = await result_of(node, app.take, "nothing")
        assert next_pid != pid
        await until(lambda: not is_running(pid))
    assert resource.getrlimit(resource.RLIMIT_DATA) == own_limit


@pytest.mark.slow
async def test_reaching_the_limit_uses_a_try_and_subprocesses_count_too(app: Any) -> None:
    async with node_for(app, job_memory=100 * MIB) as node:
        assert await result_of(node, app.take_at_first) == 2
        with pytest.raises(MemoryError, match="job_memory"):
            await result_of(node, app.take, "in a subprocess")
        with pytest.raises(WorkerLost, match="exit code 3"):
            await result_of(node, app.take, "and exit")


@pytest.mark.slow
async def test_the_limit_covers_the_initializer(app: Any) -> None:
    async with node_for(app, lambda: bytearray(600 * MIB), job_memory=100 * MIB) as node:
        with pytest.raises(MemoryError, match="job_memory"):
            await result_of(node, app.take, "nothing")


@pytest.mark.slow
async def test_a_limit_below_the_size_of_an_idle_process_is_named(app: Any) -> None:
    async with node_for(app, job_memory=MIB) as node:
        with pytest.raises((MemoryError, WorkerLost), match="job_memory"):
            await result_of(node, app.take, "at once")


@pytest.mark.slow
async def test_without_the_option_a_memory_error_is_like_any_other(app: Any) -> None:
    async with node_for(app) as node:
        before = await result_of(node, app.take, "nothing")
        with pytest.raises(MemoryError) as raised:
            await result_of(node, app.take, "by hand")
        assert raised.value.args == ("mine",)
        assert await result_of(node, app.take, "nothing") == before
    assert before[1] == resource.getrlimit(resource.RLIMIT_DATA)[0]


async def test_inline_jobs_do_not_limit_the_node(app: Any) -> None:
    own_limit, _ = resource.getrlimit(resource.RLIMIT_DATA)
    async with node_for(app, job_memory=100 * MIB, inline_jobs=True) as node:
        assert await result_of(node, app.take, "nothing") == (os.getpid(), own_limit)


@pytest.mark.slow
async def test_on_other_systems_the_option_only_warns(app: Any, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(service, "LIMITS_MEMORY", False)
    monkeypatch.setattr(job_workers, "LIMITS_MEMORY", False)
    async with node_for(app, job_memory=100 * MIB) as node:
        assert times_warned(node, "job_memory has no effect") == 1
        await result_of(node, app.take, "at once")


@pytest.mark.parametrize("value", [0, 300, -1, 3e8, True, "300MB"])
def test_an_invalid_limit_is_refused(value: Any) -> None:
    with pytest.raises(ConfigError, match="job_memory"):
        NodeConfig(job_memory=value)


@pytest.mark.parametrize(
    ("text", "size"),
    [("300MiB", 300 * MIB), ("512Mi", 512 * MIB), ("1Gi", 1024 * MIB), ("512M", 512 * 10**6), ("0.5G", 500 * 10**6)],
)
def test_the_variable_takes_units(text: str, size: int) -> None:
    assert config_from_environment(f"job_memory={text}").job_memory == size


def test_a_space_may_stand_before_the_unit() -> None:
    config = config_from_environment("job_memory=512 MiB max_isolated=2")
    assert (config.job_memory, config.max_isolated) == (512 * MIB, 2)


def test_a_unit_in_code_is_refused_with_the_places_that_take_it() -> None:
    with pytest.raises(ConfigError, match=r"300 << 20.*RINGCAST_CONFIG"):
        NodeConfig(job_memory="512M")  # type: ignore[arg-type]


@pytest.mark.parametrize("text", ["", "M", "1.G", "1e9", "nanG", "512Mx", "1.2.3G"])
def test_a_size_that_cannot_be_read_is_refused_with_the_units(text: str) -> None:
    with pytest.raises(ConfigError, match=r"job_memory takes .*512Mi.*decimal.*512M"):
        config_from_environment(f"job_memory={text}")


# ---- the size of the pool ----


class SmallContainer:
    """The files of a cgroup with 512 MiB on a host with 16 cores. The test says how much of that is used."""

    def __init__(self, root: Path) -> None:
        self._root = root
        self._group = root / "sys/fs/cgroup"
        self._group.mkdir(parents=True)
        self.limit(512)
        (self._group / "memory.stat").write_text(f"active_file 0\ninactive_file {40 * MIB}\n")
        self.use(100)

    def limit(self, mib: int) -> None:
        (self._group / "memory.max").write_text(str(mib * MIB))

    def use(self, mib: int) -> None:
        (self._root / "next").write_text(str((mib + 40) * MIB))
        (self._root / "next").replace(self._group / "memory.current")

    def count_begun(self) -> int:
        return len(list(self._root.glob("began-*")))

    async def settle_at(self, count: int) -> None:
        """Wait until so many jobs have begun, and check that no other follows."""
        await until(lambda: self.count_begun() >= count)
        await asyncio.sleep(1)
        assert self.count_begun() == count

    async def end(self, runs: list[Any]) -> None:
        (self._root / "end").touch()
        for run in runs:
            await run.result()


@pytest.fixture
def container(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> SmallContainer:
    monkeypatch.setattr(os, "sched_getaffinity", mock.Mock(return_value=set(range(16))))
    monkeypatch.setattr(pool_memory, "memory_limit", lambda: memory_limit(tmp_path))
    return SmallContainer(tmp_path)


@pytest.mark.slow
async def test_the_default_pool_grows_only_while_a_tenth_stays_free(
    app: Any, container: SmallContainer, caplog: pytest.LogCaptureFixture
) -> None:
    container.use(458)
    async with node_for(app) as node:
        runs = [await node.enqueue(app.hold, 0) for _ in range(8)]
        await container.settle_at(4)
        runs += [await node.enqueue(app.other, 0) for _ in range(2)]
        await container.settle_at(5)
        assert node._parts.workers.free_job_processes == 0

        container.use(100)
        await container.settle_at(10)
        await until(lambda: node._parts.workers.free_job_processes == 1)
        container.use(458)
        await until(lambda: node._parts.workers.free_job_processes == 0)
        await container.end(runs)
        assert times_warned(node, HELD_BACK) == 1
        assert times_warned(node, LARGEST) == 0
    assert [record.levelname for record in caplog.records if HELD_BACK in record.message] == ["WARNING"]


@pytest.mark.slow
@pytest.mark.parametrize("is_backlog", [False, True])
async def test_a_nodes_first_jobs_are_held_back_if_they_come_all_at_once(
    app: Any, container: SmallContainer, is_backlog: bool
) -> None:
    container.use(458)
    options: dict[str, Any] = {"cluster": new_cluster(), "hosts": [app], "store": f"sqlite:///{app.FOLDER}/store.db"}

    async def enqueue(node: Node) -> list[Any]:
        return await asyncio.gather(*(node.enqueue(app.hold.using(idempotency_key=str(key)), 0) for key in range(8)))

    if is_backlog:
        async with Node(discovery=[], **options) as former:
            former._parts.workers.job_line.pause()
            await enqueue(former)
    async with Node(discovery=[], **options) as node:
        runs = await enqueue(node)
        await container.settle_at(4)
        await container.end(runs)


@pytest.mark.slow
async def test_jobs_move_only_to_processes_that_fit(app: Any, container: SmallContainer) -> None:
    container.use(458)
    options: dict[str, Any] = {"cluster": new_cluster(), "hosts": [app], "store": f"sqlite:///{app.FOLDER}/store.db"}
    async with Node(discovery=[], config=NodeConfig(profile="wan", job_workers=1), **options) as giver:
        seeds = Seeds([giver.address])
        async with Node(discovery=[seeds], bootstrap="join", config=NodeConfig(profile="wan"), **options):
            await giver.wait_for_members(2, 60)
            runs = [await giver.enqueue(app.hold, 0) for _ in range(14)]
            await container.settle_at(1 + 4)
            container.use(100)
            await container.settle_at(14)
            await container.end(runs)


@pytest.mark.slow
async def test_small_jobs_that_fit_all_get_a_process_without_a_warning(app: Any, container: SmallContainer) -> None:
    async with node_for(app) as node:
        runs = [await node.enqueue(app.hold, 0) for _ in range(12)]
        await container.settle_at(12)
        await container.end(runs)
        assert times_warned(node, HELD_BACK) == 0


@pytest.mark.slow
@pytest.mark.parametrize(("loaded_mib", "in_jobs_mib", "processes"), [(170, 0, 4), (0, 30, 8)])
async def test_one_process_for_each_128_mib_starts_unless_they_are_too_large_before_any_job(
    app: Any,
    container: SmallContainer,
    monkeypatch: pytest.MonkeyPatch,
    loaded_mib: int,
    in_jobs_mib: int,
    processes: int,
) -> None:
    monkeypatch.setattr(pool_memory, "node_bytes_without", lambda _: 200 * MIB)  # The size of pytest's process varies.
    container.limit(1024)
    container.use(1000)
    async with node_for(app, lambda: setattr(sys, "imported", b"x" * (loaded_mib << 20))) as node:
        runs = [await node.enqueue(app.hold, in_jobs_mib) for _ in range(9)]
        await container.settle_at(processes)
        await container.end(runs)


@pytest.mark.slow
@pytest.mark.parametrize("options", [{"job_workers": 7}, {"inline_jobs": True}], ids=str)
async def test_a_chosen_size_and_inline_jobs_are_not_held_back(
    app: Any, container: SmallContainer, options: dict[str, Any]
) -> None:
    container.use(458)
    async with node_for(app, **options) as node:
        runs = [await node.enqueue(app.hold, 0) for _ in range(7)]
        await container.settle_at(7)
        await container.end(runs)
        assert times_warned(node, HELD_BACK) == 0


@job(concurrency=None)
def nap() -> None:
    time.sleep(10)


@simulated
async def test_a_simulation_is_not_held_back_or_limited(container: SmallContainer) -> None:
    container.use(500)
    own_limit = resource.getrlimit(resource.RLIMIT_DATA)
    async with cluster(1, config=NodeConfig(job_memory=MIB)) as c:
        began = c.now
        # A simulated machine has two cores, whatever the real one has, and so runs four jobs at once.
        for run in [await c.enqueue(nap) for _ in range(4)]:
            await run.result()
        assert c.now - began < 15
    assert resource.getrlimit(resource.RLIMIT_DATA) == own_limit


# ---- the largest job ----


@pytest.mark.slow
async def test_the_largest_job_is_logged_once_when_the_container_is_nearly_full(
    app: Any, container: SmallContainer, caplog: pytest.LogCaptureFixture
) -> None:
    async with node_for(app, job_workers=4) as node:
        runs = [await node.enqueue(app.hold, mib) for mib in (0, 40, 10)]
        container.use(455)  # with the cache, it is over nine tenths
        await container.settle_at(3)
        assert times_warned(node, LARGEST) == 0
        container.use(465)
        await until(lambda: times_warned(node, LARGEST) > 0)
        await container.settle_at(3)
        await container.end(runs)
        assert times_warned(node, LARGEST) == 1
    (record,) = (record for record in caplog.records if LARGEST in record.message)
    assert "job_workers" in vars(record)["ringcast"]["advice"]
    assert runs[1].id in record.message
    assert vars(record)["ringcast"]["job"] == app.hold.name
    assert vars(record)["ringcast"]["process_mib"] >= 40
