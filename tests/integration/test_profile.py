"""`ringcast profile` finds the lines that use the processor, and other commands the line that a worker is running."""

import asyncio
import importlib
import json
import os
import signal
import subprocess
import sys
import tempfile
from collections.abc import AsyncIterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any

import pytest

from ringcast import Node, submit, using
from ringcast.runtime.cli.options import QueryOptions
from ringcast.runtime.profiles import node_profile
from ringcast.runtime.profiles.attribution import work_of
from ringcast.runtime.profiles.sampler import SampledProcess
from ringcast.runtime.reports.errors import RefusedError
from ringcast.runtime.workers.dedicated import requests
from ringcast.system.inspection import Frame, InspectionArea
from tests.integration import hot_lines
from tests.integration.hot_lines import SECRET, Driver, Mill, crunch, nap, wait_in_c
from tests.integration.web.processes import browser_pages
from tests.unit.runtime.cli.beside_nodes import Result, invoke
from tests.unit.runtime.places import new_cluster

pytestmark = [pytest.mark.slow, pytest.mark.skipif(sys.platform != "linux", reason="needs Linux")]


def line_of(name: str) -> str:
    lines = Path(hot_lines.__file__).read_text().splitlines()
    [number] = [number for number, line in enumerate(lines, 1) if line.endswith(f"# {name}")]
    return f"hot_lines.py:{number}"


@pytest.fixture
async def node() -> AsyncIterator[Node]:
    async with Node(cluster=new_cluster(), discovery=[], store="memory:") as node:
        yield node


async def command(node: Node, *words: object) -> Result:
    return await invoke(*words, f"--node={node.address}", f"--cluster={node.cluster}", "--timeout=30")


async def until_shown(node: Node, text: str, *words: object) -> None:
    async with asyncio.timeout(60):
        while text not in (await command(node, *words)).stdout:  # noqa: ASYNC110
            await asyncio.sleep(0.1)


def check_page(file: Path) -> None:
    with browser_pages(1) as [page]:
        loaded: list[str] = []
        page.on("request", lambda request: loaded.append(request.url))
        page.goto(file.as_uri())
        bar = page.get_by_role("button", name="handler: Mill.grind")
        before: Any = bar.bounding_box()
        bar.click()
        after: Any = bar.bounding_box()
        assert after["width"] > before["width"]
        assert not page.get_by_role("button", name="job: hot.crunch").is_visible()
        assert loaded == [file.as_uri()]


@pytest.mark.thorough
@pytest.mark.skipif(sys.version_info < (3, 15), reason="needs Python's sampler")
async def test_a_profile_finds_the_hot_lines_of_a_handler_and_of_a_job(node: Node, tmp_path: Path) -> None:
    async def call() -> None:
        while True:
            await node.ref(Mill, 1).grind(SECRET)
            await node.ref(Mill, 2).doze()

    await (await node.enqueue(crunch, 0)).result()
    running = await node.enqueue(crunch, 60)
    calling = asyncio.create_task(call())
    file = tmp_path / "profile.html"
    result = await command(node, "profile", "--seconds=3", "--json", f"--output={file}")
    calling.cancel()
    await running.cancel()

    assert result.exit_code == 0, result
    lines = {(row["kind"], row["name"]): row["line"] for row in json.loads(result.stdout)["work"][:3]}
    assert lines["job", "hot.crunch"] == line_of("burn")
    assert lines["handler", "Mill.grind"] == line_of("handler")
    assert ("handler", "Mill.doze") not in lines
    assert SECRET not in file.read_text()
    assert "sum(range" not in file.read_text()
    await asyncio.to_thread(check_page, file)


@pytest.mark.skipif(sys.version_info < (3, 15), reason="needs Python's sampler")
async def test_a_worker_that_starts_meanwhile_is_sampled_and_a_second_profile_is_refused(node: Node) -> None:
    profiling = asyncio.create_task(command(node, "profile", node.id[:4], "--seconds=10"))
    await node.submit(hot_lines.burn, 3)
    second = QueryOptions(node.address, node.cluster, 30, False, None, None).inquiry()
    with pytest.raises(RefusedError, match="another profile"):
        await second.ask(node.address, "profile", seconds=1, token="second")
    result = await profiling
    assert ["task", "burn"] in [line.split()[:2] for line in result.stdout.splitlines()], result


@pytest.mark.skipif(sys.version_info < (3, 15), reason="needs Python's sampler")
async def test_jobs_that_share_a_file_name_or_a_decorator_are_told_apart(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(sys, "path", [str(tmp_path), *sys.path])
    source = f"import ringcast, {hot_lines.__name__} as hot\n@ringcast.job\ndef run(s: int) -> None: hot.burn(s)\n"
    packages = ["hot_billing", "hot_mail"]
    for package in packages:
        (tmp_path / package).mkdir()
        (tmp_path / package / "jobs.py").write_text(source)
    jobs = [*(importlib.import_module(f"{package}.jobs").run for package in packages), hot_lines.first]
    async with Node(cluster=new_cluster(), discovery=[], store="memory:") as node:
        await (await node.enqueue(hot_lines.second, 0)).result()
        running = [await node.enqueue(one, 60) for one in jobs]
        for handle in running:
            await until_shown(node, "Its process is at hot_lines.py", "runs", "show", handle.id)
        result = await command(node, "profile", "--seconds=2", "--json")
        for handle in running:
            await handle.cancel()
    names = {row["name"] for row in json.loads(result.stdout)["work"] if row["kind"] == "job"}
    assert names == {"hot_billing.jobs:run", "hot_mail.jobs:run", "first"}


@pytest.mark.skipif(sys.version_info < (3, 15), reason="needs Python's sampler")
async def test_a_profile_ends_although_the_application_occupies_the_threads_of_the_loop(node: Node) -> None:
    asyncio.get_running_loop().set_default_executor(ThreadPoolExecutor(1))  # The command occupies that one.
    async with asyncio.timeout(30):
        assert (await command(node, "profile", "--seconds=0.1")).exit_code == 0


@pytest.mark.skipif(sys.version_info < (3, 15), reason="needs Python's sampler")
async def test_a_profile_ends_although_a_fork_of_the_node_has_the_samplers_input(
    node: Node, monkeypatch: pytest.MonkeyPatch
) -> None:
    copies: list[int] = []

    def copy_input(pid: int) -> None:
        copies.append(os.open(f"/proc/{pid}/fd/0", os.O_WRONLY))

    monkeypatch.setattr(node_profile, "allow_sampler", copy_input)
    try:
        async with asyncio.timeout(30):
            await command(node, "profile", "--seconds=0.1")
    finally:
        os.close(*copies)


@pytest.mark.skipif(sys.version_info < (3, 15), reason="needs Python's sampler")
def test_a_worker_that_ends_before_its_first_sample_has_not_refused() -> None:
    with subprocess.Popen([sys.executable, "-c", "input()"], stdin=subprocess.PIPE) as worker:
        process = SampledProcess(worker.pid)
        assert worker.stdin is not None
        os.write(worker.stdin.fileno(), b"\n")
        os.waitid(os.P_PID, worker.pid, os.WEXITED | os.WNOWAIT)
        process.sample()
    assert process.refusal is None


@pytest.mark.skipif(sys.version_info < (3, 15), reason="needs Python's sampler")
async def test_the_time_of_a_very_deep_stack_is_not_left_out(node: Node) -> None:
    running = await node.enqueue(hot_lines.burn_deep_down, 3000)
    await until_shown(node, line_of("burn"), "runs", "show", running.id)
    result = await command(node, "profile", "--seconds=1")
    await running.cancel()
    assert "a stack too deep to read" in result.stdout


def test_the_import_of_a_jobs_module_is_not_called_isolated() -> None:
    stack = [Frame(requests.__file__, 1, "RequestHandler.handle"), Frame("/srv/shop.py", 4, "<module>")]
    assert work_of(stack, {})[0] == ("other", "module shop.py", "shop.py:4")


@pytest.mark.skipif(sys.version_info >= (3, 15), reason="has Python's sampler")
async def test_without_the_sampler_the_error_says_what_to_do(node: Node) -> None:
    result = await command(node, "profile", "--seconds=1")
    assert result.exit_code == 1
    assert "Python 3.15" in result.stdout


@pytest.mark.thorough
async def test_why_shows_the_line_on_which_c_code_holds_the_gil(node: Node) -> None:
    driver = using(node.ref(Driver, "a"), timeout=60)
    await driver.hold_the_gil(0)
    holding = submit(driver.hold_the_gil, 8)
    for _ in range(3):
        await until_shown(node, f"at {line_of('gil')}", "why", "Driver", "a")
    assert await holding == 0, "its sleep was cut short"


async def test_why_shows_the_line_of_the_main_thread_among_many(node: Node) -> None:
    driver = using(node.ref(Driver, "a"), timeout=60)
    await driver.hold_the_gil(0)
    holding = submit(driver.hold_among_threads, 8)
    for _ in range(2):  # The first might be the answer that comes when the GIL is free.
        await until_shown(node, "at größe.py:1", "why", "Driver", "a")
    await holding


async def test_a_worker_whose_threads_share_the_gil_gets_no_signal(node: Node, monkeypatch: pytest.MonkeyPatch) -> None:
    """On Python 3.14, `faulthandler` can crash a process whose frames change."""
    signalled: list[int] = []
    monkeypatch.setattr(InspectionArea, "send_signal", signalled.append)
    driver = using(node.ref(Driver, "a"), timeout=60)
    await driver.hold_the_gil(0)
    sharing = asyncio.ensure_future(driver.share_the_gil(4))
    while not sharing.done():
        await command(node, "why", "Driver", "a")
    await sharing
    assert not signalled


async def test_runs_show_has_the_line_of_a_job_and_does_not_interrupt_it(node: Node) -> None:
    handle = await node.enqueue(wait_in_c, 6)
    await until_shown(node, line_of("job"), "runs", "show", handle.id)
    assert await handle.result() == 0, "its sleep was cut short"


async def test_tasks_has_the_line_of_a_task(node: Node) -> None:
    task = asyncio.ensure_future(node.submit(nap, 60))
    await until_shown(node, line_of("task"), "tasks")
    task.cancel()


@pytest.mark.skipif(sys.version_info < (3, 15), reason="needs Python's sampler")
async def test_ctrl_c_ends_the_sampling_on_the_node(node: Node) -> None:
    words = "profile", "--seconds=600", f"--node={node.address}", f"--cluster={node.cluster}"
    process = await asyncio.create_subprocess_exec(sys.executable, "-m", "ringcast", *words, stderr=subprocess.PIPE)
    assert process.stderr is not None
    async with asyncio.timeout(60):
        assert b"sampling" in await process.stderr.readline()
        process.send_signal(signal.SIGINT)
        await process.wait()
    await until_shown(node, '"silent": []', "profile", "--seconds=0.1", "--json")


@pytest.mark.skipif(sys.version_info < (3, 15), reason="needs Python's sampler")
def test_a_profile_needs_no_root() -> None:
    as_user: dict[str, Any] = {"user": 65534, "group": 65534, "extra_groups": []} if os.getuid() == 0 else {}
    python = os.path.realpath(sys.executable)  # The links to it may lead through root's own folders.
    paths = os.pathsep.join(map(os.path.realpath, [Path(__file__).parents[2], *sys.path]))
    with tempfile.TemporaryDirectory() as home:
        os.chmod(home, 0o777)
        options: dict[str, Any] = {"cwd": home, "env": {"HOME": home, "PYTHONPATH": paths}, **as_user}
        try:
            subprocess.run([python, "-c", "import ringcast, msgpack"], check=True, **options)
        except PermissionError, subprocess.CalledProcessError:
            pytest.skip("only root may read this Python or this checkout")
        output = subprocess.check_output([python, "-m", "tests.integration.profiled_node"], **options)
    found = json.loads(output)
    assert (found["missing"], found["silent"]) == ([], [])
    assert {line_of("burn"), line_of("handler")} <= {row["line"] for row in found["work"]}
