"""`context.isolate` with real processes. Rules about time are in test_isolated_objects.py."""

from __future__ import annotations

import asyncio
import os
import pickle
import sys
import threading
import time
from collections.abc import AsyncIterator
from pathlib import Path
from typing import Any

import psutil
import pytest

from ringcast import CallTimeout, CodecError, Node, RemoteError, WorkerLost
from tests.unit.runtime.isolation import devices
from tests.unit.runtime.isolation.devices import Device, Driver, device_on, is_running, until
from tests.unit.runtime.places import new_cluster
from tests.unit.runtime.tasks.machines import both_ways, script

starting = both_ways()


@pytest.fixture
async def node() -> AsyncIterator[Node]:
    async with Node(cluster=new_cluster(), discovery=[]) as node:
        yield node


async def test_an_object_lives_in_one_process_until_after_on_stop(node: Node, tmp_path: Path) -> None:
    device = await device_on(node)
    driver = device.driver = await device.context.isolate(Driver, tmp_path / "log")
    pid = await driver.call(Driver.pid)
    assert pid != os.getpid()
    (process,) = node._parts.workers.links._cells
    assert (process.process.worker.resident_bytes() or 0) > 1_000_000
    assert await driver.call(lambda _: threading.current_thread() is threading.main_thread())
    assert [number async for number in driver.stream(Driver.count, 2)] == [0, 1]

    with pytest.raises(KeyError, match="in throw"):
        await driver.call(Driver.throw, KeyError("lens"))
    with pytest.raises(RemoteError, match="SystemExit"):
        await driver.call(lambda _: sys.exit(3))
    with pytest.raises(CodecError, match=r"<lambda> has run in the process of Driver .* result cannot be pickled"):
        await driver.call(lambda _: threading.Thread())
    with pytest.raises(CodecError, match=r"Driver\.note was not called, .* a lock"):
        await driver.call(Driver.note, threading.Lock())
    with pytest.raises(CodecError, match="cannot be sent or stored"):
        pickle.dumps(driver)
    assert await driver.call(Driver.pid) == pid

    helpers = [await driver.call(Driver.start_helper, is_detached=is_detached) for is_detached in (False, True)]
    await node.stop(node.ref(Device, "one"))
    assert (tmp_path / "log").read_text().split() == ["enter", "on_stop", "exit"]
    assert not any(map(is_running, [pid, *helpers]))


async def test_each_way_to_die_fails_only_the_owner(node: Node) -> None:
    neighbour, crashing, hanging, killed = [await device_on(node, key) for key in "abcd"]
    healthy = await neighbour.context.isolate(Driver)

    driver = await crashing.context.isolate(Driver)
    helper = await driver.call(Driver.start_helper, is_detached=False)
    with pytest.raises(WorkerLost, match=r"(?s)(SIGSEGV|0xC0000005).* in crash"):
        await driver.call(Driver.crash)
    assert not is_running(helper)

    driver = await hanging.context.isolate(Driver, call_timeout=0.05)
    with pytest.raises(CallTimeout, match=r"Driver\.note ran for longer than call_timeout=0\.05 s"):
        await driver.call(Driver.note, 1, after=100)

    driver = await killed.context.isolate(Driver)
    psutil.Process(await driver.call(Driver.pid)).kill()

    await until(lambda: crashing.stop_reason == hanging.stop_reason == killed.stop_reason == "failed")
    assert await healthy.call(Driver.note, 1) == [1]
    assert neighbour.stop_reason is None


@pytest.mark.slow
async def test_the_environment_applies_from_the_start_of_the_interpreter(node: Node) -> None:
    device = await device_on(node)
    driver = await device.context.isolate(Driver, env={"DEVICE_NUMBER": "3", "PYTHONHASHSEED": "0"})
    seen = await driver.call(lambda _: (devices.SEEN_AT_IMPORT, sys.flags.hash_randomization))
    assert seen == ("3", 0)
    assert await driver.call(lambda _: os.getenv("OMP_NUM_THREADS")) == os.getenv("OMP_NUM_THREADS")
    starter = await driver.call(lambda _: os.getppid())
    await driver.aclose()
    assert starter == os.getpid() or not is_running(starter)


@pytest.mark.slow
async def test_cancelling_isolate_kills_the_factory(node: Node, tmp_path: Path) -> None:
    def load() -> None:
        (tmp_path / f"{os.getpid()}.pid").touch()
        time.sleep(100)

    device = await device_on(node)
    loading = asyncio.create_task(device.context.isolate(load))
    await until(lambda: list(tmp_path.glob("*.pid")))
    loading.cancel()
    await asyncio.wait([loading])
    assert not any(is_running(int(Path(name).stem)) for name in os.listdir(tmp_path) if name.endswith(".pid"))
    assert await device_on(node) is device


@pytest.mark.slow
async def test_large_arrays_are_writable_copies_and_leave_no_file(node: Node) -> None:
    numpy = pytest.importorskip("numpy")

    def double(_: object, array: Any) -> Any:
        array *= 2
        return array

    device = await device_on(node)
    driver = await device.context.isolate(Driver)
    ones = numpy.ones(500_000)
    result = await driver.call(double, ones)
    result += 1
    assert (ones.max(), result.min()) == (1, 3)

    cancelled = [asyncio.create_task(driver.call(double, ones)) for _ in range(2)]  # one runs, and one waits
    await asyncio.sleep(0)
    for call in cancelled:
        call.cancel()
    del result  # Windows keeps a file while it is mapped
    await driver.call(Driver.pid)
    launcher = node._parts.workers.launcher
    assert not [name for folder in launcher.pool._folders for name in os.listdir(folder) if name[0].isdigit()]


@pytest.mark.slow
async def test_the_globals_of_a_script_last_between_calls(node: Node, capfd: pytest.CaptureFixture[str]) -> None:
    names = script(
        "cache = []\nfactor = 1\n"
        "class Model:\n    def add(self, x):\n        cache.append(x)\n        print('added', x)\n"
        "def total(model):\n    return factor * sum(cache)\n"
    )
    device = await device_on(node)
    model = await device.context.isolate(names["Model"])
    for number in (1, 2):
        await model.call(names["Model"].add, number)
    assert await model.call(names["total"]) == 3
    names["factor"] = 10
    assert await model.call(names["total"]) == 30
    assert "added 2" in capfd.readouterr().out


@pytest.mark.skipif(sys.platform == "win32", reason="Windows has no fork")
async def test_a_forked_child_does_not_answer_in_place_of_its_parent(node: Node) -> None:
    def exit_code_of_child(_: object, code: int | None) -> int | None:
        assert sys.platform != "win32"
        if child := os.fork():
            return os.waitstatus_to_exitcode(os.waitpid(child, 0)[1])
        if code is not None:
            sys.exit(code)
        return None

    device = await device_on(node)
    driver = await device.context.isolate(Driver)
    pid = await driver.call(Driver.pid)
    assert await driver.call(exit_code_of_child, 3) == 3
    assert await driver.call(exit_code_of_child, None) == 0
    assert await driver.call(Driver.pid) == pid


async def test_the_output_of_a_call_that_crashes_is_not_lost(
    capfd: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    def print_and_die(_: object) -> None:
        print("waiting for the scale")
        os._exit(1)

    monkeypatch.delenv("PYTHONUNBUFFERED", raising=False)
    monkeypatch.setattr(sys, "stdout", sys.__stdout__)  # otherwise the node takes itself for a notebook
    async with Node(cluster=new_cluster(), discovery=[]) as node:
        driver = await (await device_on(node)).context.isolate(Driver)
        with pytest.raises(WorkerLost):
            await driver.call(print_and_die)
    assert "waiting for the scale" in capfd.readouterr().out
