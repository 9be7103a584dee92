"""Devices with real processes: what a process gets and keeps, and that a device is free only once it is gone."""

from __future__ import annotations

import asyncio
import contextlib
import fcntl
import json
import os
import shutil
import signal
import sys
import tempfile
from collections.abc import AsyncIterator, Iterator
from pathlib import Path
from typing import Any

import pytest

from ringcast import CallTimeout, ConfigError, Device, Node, NodeConfig, WorkerLost, props
from tests.unit.runtime.cli.beside_nodes import invoke
from tests.unit.runtime.places import new_cluster
from tests.unit.runtime.workers.applications import MIB, imported, result_of, times_warned, until

pytestmark = pytest.mark.slow

GPU = Device("gpu")
UUID = "GPU-8932f937-d72c-4106-c12f-20bd9faed9f6"

APPLICATION = '''
import fcntl, os, pathlib, subprocess, sys, time
from ringcast import Actor, Device, job, own_node

FOLDER = pathlib.Path(__file__).parent
AT_IMPORT = os.environ.get("CUDA_VISIBLE_DEVICES")
opened = []

def use_gpu():
    """Lock the GPU's file until this process exits, like a CUDA context. Raise if another process has it."""
    if not opened:
        opened.append(open(FOLDER / os.environ["RINGCAST_DEVICE"], "w"))
        fcntl.flock(opened[0], fcntl.LOCK_EX | fcntl.LOCK_NB)
    return os.getpid()

def fit(seconds=0):
    use_gpu()
    time.sleep(seconds)
    return os.getpid(), AT_IMPORT

def with_helper():
    """Leave the GPU to a subprocess, and hang."""
    use_gpu()
    helper = [sys.executable, "-c", "import time; time.sleep(300)"]
    subprocess.Popen(helper, pass_fds=[opened[0].fileno()])
    (FOLDER / "pids").with_suffix(".new").write_text(f"{os.getpid()} {os.getppid()}")
    (FOLDER / "pids").with_suffix(".new").rename(FOLDER / "pids")
    time.sleep(300)

def classify(item):
    """An item of None breaks the process for good, like a CUDA error."""
    use_gpu()
    opened.extend([None] * (item is None))
    if None in opened:
        raise RuntimeError("CUDA error")
    return item

def leave_daemon(ending):
    """Leave the GPU to a process that is neither in this one's group nor among its descendants."""
    use_gpu()
    subprocess.run("sleep 300 &", shell=True, pass_fds=[opened[0].fileno()], start_new_session=True)
    eval(ending)

@job(name="devices.classify", placement=Device("gpu"))
def classify_as_job(item):
    return classify(item)

def call_out():
    node = own_node()
    return node.call(node.ref(Echo, 1).echo, os.environ["RINGCAST_DEVICE"])

@job(name="devices.transcribe", placement=Device("gpu"))
def transcribe(how="fit"):
    if how == "greedy":
        bytearray(600 << 20)
    return call_out() if how == "call" else fit()

@job(name="devices.hang", placement=Device("gpu"), timeout=1)
def hang():
    with_helper()

@job(name="devices.plain")
def plain():
    return AT_IMPORT, os.environ.get("RINGCAST_DEVICE")

class Echo(Actor, name="devices.Echo"):
    async def echo(self, value):
        return value

class Model(Actor, name="devices.Model", placement=Device("gpu")):
    async def on_start(self):
        self.model = await self.context.isolate(use_gpu)

    async def pid(self):
        return await self.model.call(int)

    async def hang(self):
        await self.model.call(lambda _: with_helper())
'''

VICTIM = """
import asyncio, importlib, sys
from ringcast import Device, Node, props

async def main(app, kind):
    async with Node(cluster=sys.argv[3], discovery=[], store="memory:", devices={sys.argv[4]: 24}) as node:
        if kind == "task":
            await node.tasks(on=Device("gpu")).submit(app.with_helper)
        else:
            await (await node.spawn(props(app.Model))).hang()

asyncio.run(main(importlib.import_module(sys.argv[1]), sys.argv[2]))
"""


SUBMITTER = """
import asyncio, importlib, os, sys
from ringcast import Device, Node, Seeds

def fit():
    return os.getpid(), None

async def main(app, cluster, secret, address):
    async with Node(cluster=cluster, secret=secret, discovery=[Seeds([address])], listen="127.0.0.1:0") as node:
        while line := await asyncio.to_thread(sys.stdin.readline):
            pid, _ = await node.tasks(on=Device("gpu")).submit(app.fit if line == "module\\n" else fit)
            print(pid, flush=True)

asyncio.run(main(importlib.import_module(sys.argv[1]), *sys.argv[2:]))
"""


@pytest.fixture
def machine(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    """The temporary folder of the test's nodes, so that they count devices apart from other tests."""
    folder = tmp_path / "machine"
    folder.mkdir()
    monkeypatch.setenv("TMPDIR", str(folder))
    monkeypatch.delenv("CUDA_VISIBLE_DEVICES", raising=False)
    monkeypatch.setattr(tempfile, "tempdir", str(folder))
    return folder


@pytest.fixture
def app(tmp_path: Path, machine: Path) -> Iterator[Any]:
    with imported(tmp_path, APPLICATION) as module:
        yield module


def node_with_gpu(app: Any, size: int = 24, secret: Path | None = None, **config: Any) -> Node:
    return Node(
        cluster=new_cluster(),
        discovery=[],
        hosts=[app],
        store="memory:",
        secret=secret,
        devices={f"gpu:{UUID}": size},
        config=NodeConfig(ask_timeout=90, **config),
    )


def is_gpu_in_use(app: Any) -> bool:
    with open(app.FOLDER / UUID, "w") as file:
        try:
            fcntl.flock(file, fcntl.LOCK_EX | fcntl.LOCK_NB)
        except BlockingIOError:
            return True
        return False


async def is_in_line(node: Node) -> None:
    """Wait until some work of a node has got in line for its device."""
    await until(lambda: node._host.devices.rows()[0]["waiting"])


async def test_a_process_inherits_no_variable_that_selects_another_gpu(
    app: Any, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.delenv("CUDA_DEVICE_ORDER", raising=False)
    for name in ("HIP_VISIBLE_DEVICES", "ROCR_VISIBLE_DEVICES"):
        monkeypatch.setenv(name, f"{UUID},GPU-other")
    async with node_with_gpu(app) as node:
        names = "CUDA_DEVICE_ORDER", "HIP_VISIBLE_DEVICES", "ROCR_VISIBLE_DEVICES"
        found = [await node.tasks(on=GPU).submit(os.getenv, name) for name in names]
    assert found == ["PCI_BUS_ID", UUID, None]


@pytest.mark.smoke
async def test_a_process_keeps_its_device_until_somebody_else_waits(app: Any) -> None:
    async with node_with_gpu(app) as node:
        first = await node.tasks(on=GPU).submit(app.fit)
        assert first[1] == UUID
        assert await node.tasks(on=GPU).submit(app.fit) == first
        of_job = await result_of(node, app.transcribe)
        assert of_job[0] != first[0]
        assert await result_of(node, app.transcribe) == of_job
        assert await (await node.spawn(props(app.Model))).pid() not in (first[0], of_job[0])
    assert not is_gpu_in_use(app)


@pytest.mark.skipif(sys.platform != "linux", reason="only Linux preloads, and limits memory")
async def test_a_job_is_not_preloaded_and_keeps_its_limits_and_its_node(app: Any) -> None:
    async with node_with_gpu(app, preload_jobs=True, job_memory=200 * MIB) as node:
        assert list(await result_of(node, app.plain)) == [None, None]
        assert (await result_of(node, app.transcribe))[1] == UUID
        assert await result_of(node, app.transcribe, "call") == UUID
        with pytest.raises(MemoryError, match="job_memory"):
            await result_of(node, app.transcribe, "greedy")
        with pytest.raises(CallTimeout):
            await result_of(node, app.hang)
        assert (await result_of(node, app.transcribe))[1] == UUID
        assert await node.tasks(on=GPU).submit(app.call_out) == UUID


async def test_a_cancelled_task_takes_its_subprocess_along_before_the_next_begins(app: Any) -> None:
    async with node_with_gpu(app) as node:
        hanging = asyncio.ensure_future(node.tasks(on=GPU).submit(app.with_helper))
        await until((app.FOLDER / "pids").exists)
        waiting = asyncio.ensure_future(node.tasks(on=GPU).submit(app.fit))
        await is_in_line(node)
        hanging.cancel()
        assert (await waiting)[1] == UUID


async def test_a_call_that_has_raised_fails_no_later_one(app: Any) -> None:
    async with node_with_gpu(app) as node:
        results = await node.tasks(on=GPU).map(app.classify, [*range(200), None, *range(200)], return_exceptions=True)
        assert isinstance(results.pop(200), RuntimeError)
        assert results == [*range(200), *range(200)]
        with pytest.raises(RuntimeError, match="CUDA"):
            await result_of(node, app.classify_as_job, None)
        assert await result_of(node, app.classify_as_job, 1) == 1


@pytest.mark.skipif(sys.platform != "linux", reason="only Linux lets a process adopt orphans")
@pytest.mark.parametrize("ending", ["None", "1 / 0", "os._exit(1)"])
async def test_a_detached_subprocess_ends_with_the_hold(app: Any, ending: str) -> None:
    async with node_with_gpu(app) as node:
        with contextlib.suppress(ZeroDivisionError, WorkerLost):
            await node.tasks(on=GPU, retries=0).submit(app.leave_daemon, ending)
        assert (await node.tasks(on=GPU).submit(app.fit))[1] == UUID


async def test_instances_of_the_shipped_unit_share_their_count(
    app: Any, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    unit = (Path(__file__).parents[3] / "deploy/ringcast@.service").read_text()
    settings = dict(line.split("=", 1) for line in unit.splitlines() if "=" in line)
    assert settings["RuntimeDirectoryPreserve"] == "yes"
    assert "%" not in settings["User"] + settings["RuntimeDirectory"]
    runtime = tmp_path / settings["RuntimeDirectory"]
    runtime.mkdir()
    monkeypatch.setenv("RUNTIME_DIRECTORY", f"{tmp_path / 'other'}:{runtime}")
    async with node_with_gpu(app) as one:
        monkeypatch.setattr(tempfile, "tempdir", tempfile.mkdtemp())
        async with node_with_gpu(app) as other:
            await (await one.spawn(props(app.Model))).pid()
            assert other._host.devices.rows()[0]["free"] == 0


async def test_an_executor_replaces_its_workers_on_a_device(app: Any) -> None:
    async with node_with_gpu(app) as node:
        executor = node.tasks(on=GPU).executor(max_tasks_per_child=2)
        pids = [(await asyncio.wrap_future(executor.submit(app.fit)))[0] for _ in range(3)]
        assert pids[0] == pids[1] != pids[2]
        await asyncio.to_thread(executor.shutdown)
        await until(lambda: not is_gpu_in_use(app))


async def test_two_nodes_on_one_machine_take_turns_even_with_other_units(app: Any) -> None:
    async with node_with_gpu(app, 24) as one, node_with_gpu(app, 24_000) as other:
        work = [node.tasks(on=GPU).submit(app.fit, 0.05) for _ in range(5) for node in (one, other)]
        assert len({pid for pid, _ in await asyncio.gather(*work)}) >= 2


async def test_submitters_share_a_process_only_for_the_same_code(app: Any, tmp_path: Path) -> None:
    async def pid(submitter: asyncio.subprocess.Process, where: bytes) -> int:
        assert submitter.stdin is not None
        assert submitter.stdout is not None
        submitter.stdin.write(where + b"\n")
        return int(await submitter.stdout.readline())

    changed = tmp_path / "changed"
    changed.mkdir()
    (changed / f"{app.__name__}.py").write_text(APPLICATION + "VERSION = 2\n")
    secret = tmp_path / "secret"
    await invoke("secret", "new", secret)
    options = {"cluster": new_cluster(), "secret": secret, "discovery": [], "listen": "127.0.0.1:0"}
    async with Node(hosts=[], devices={"gpu:0": 1}, **options) as node, contextlib.AsyncExitStack() as stack:
        command = [sys.executable, "-c", SUBMITTER, app.__name__, node.cluster, str(secret), node.address]
        pipe = asyncio.subprocess.PIPE
        submitters = []
        for folder in (app.FOLDER, app.FOLDER, changed):
            submitters.append(await asyncio.create_subprocess_exec(*command, cwd=folder, stdin=pipe, stdout=pipe))
            stack.push_async_callback(submitters[-1].communicate, b"")
        one, same, newer = submitters
        first = await pid(one, b"module")
        assert await pid(same, b"module") == first
        assert await pid(one, b"module") == first
        assert await pid(newer, b"module") != first
        assert await pid(one, b"script") != await pid(same, b"script")


@contextlib.asynccontextmanager
async def orphan(app: Any, kind: str) -> AsyncIterator[None]:
    """Have a killed node's worker and its subprocess use the GPU during a block."""
    arguments = [app.__name__, kind, new_cluster(), f"gpu:{UUID}"]
    victim = await asyncio.create_subprocess_exec(sys.executable, "-c", VICTIM, *arguments, cwd=app.FOLDER)
    try:
        await until((app.FOLDER / "pids").exists)
        _, server = map(int, (app.FOLDER / "pids").read_text().split())
        os.kill(server, signal.SIGSTOP)  # It would otherwise end the orphans within a moment.
    finally:
        victim.kill()
        await victim.wait()
    try:
        yield
    finally:
        os.kill(server, signal.SIGCONT)


@pytest.mark.parametrize(("kind", "is_cleaned"), [("task", False), ("actor", sys.platform == "linux")])
async def test_a_device_is_not_given_away_while_an_orphan_uses_it(
    app: Any, machine: Path, kind: str, is_cleaned: bool
) -> None:
    async with contextlib.AsyncExitStack() as stack:
        async with orphan(app, kind):
            if is_cleaned:
                shutil.rmtree(machine / f"ringcast-devices-{os.geteuid()}")
            node = await stack.enter_async_context(node_with_gpu(app))
            waiting = asyncio.ensure_future(node.tasks(on=GPU, retries=0).submit(app.fit))
            await is_in_line(node)
            done, _ = await asyncio.wait([waiting], timeout=1)
            assert not done
            assert is_gpu_in_use(app)
        assert (await waiting)[1] == UUID


async def test_a_node_does_not_start_on_a_folder_that_is_a_link(app: Any, machine: Path) -> None:
    (machine / f"ringcast-devices-{os.geteuid()}").symlink_to(app.FOLDER)
    with pytest.raises(ConfigError, match=r"devices cannot be counted: .* is a symbolic link"):
        async with node_with_gpu(app):
            pass


async def test_work_waits_while_the_folder_is_open_to_others(app: Any, machine: Path) -> None:
    folder = machine / f"ringcast-devices-{os.geteuid()}"
    async with node_with_gpu(app) as node:
        folder.chmod(0o777)
        waiting = asyncio.ensure_future(node.tasks(on=GPU).submit(app.fit))
        await until(lambda: times_warned(node, "devices cannot be counted"))
        [wait] = node._host.devices.waits()
        assert "is open to other users" in wait["waits_for"]
        folder.chmod(0o700)
        assert (await waiting)[1] == UUID


async def test_status_lists_the_holders_and_names_who_waits(app: Any, tmp_path: Path) -> None:
    secret = tmp_path / "secret"
    await invoke("secret", "new", secret)
    async with node_with_gpu(app, secret=secret) as node:
        await (await node.spawn(props(app.Model), "chat")).pid()
        await node.enqueue(app.transcribe)
        await is_in_line(node)
        command = ["status", "--cluster", node.cluster, "--secret", secret, "--node", node.address]
        shown = " ".join((await invoke(*command, COLUMNS="200")).stdout.split())
        assert f"gpu:{UUID} 24 0 devices.Model(/chat) job devices.transcribe" in shown
        assert "waiting for a device" in shown
        assert 'The job devices.transcribe waits for Device("gpu")' in shown
        found = json.loads((await invoke(*command, "--json")).stdout)
        # The first isolation reads all modules that the tests have imported, which can stall a busy machine's loop.
        assert [one["rule"] for one in found["attention"] if one["rule"] != "stall"] == ["no_device"]
        assert found["devices"][0]["holders"] == ["devices.Model(/chat)"]
