"""`NodeConfig.job_memory` counts what a job uses, and not what it reserves. All processes here are real."""

from __future__ import annotations

import asyncio
import subprocess
import sys
import time
from collections.abc import AsyncIterator, Iterator
from pathlib import Path
from typing import Any

import pytest

from ringcast import Node
from ringcast.system.memory_rule import GRACE_SECONDS
from ringcast.system.memory_use import private_bytes
from tests.unit.runtime.isolation.applications import MIB, imported, node_for, result_of, until
from tests.unit.runtime.isolation.devices import is_running

pytestmark = pytest.mark.skipif(sys.platform != "linux", reason="only Linux has these limits")

LIMIT_MIB = 100

APPLICATION = """
import asyncio, ctypes, mmap, multiprocessing, os, pathlib, resource, signal, subprocess, sys, threading, time
from concurrent.futures import ThreadPoolExecutor
from ringcast import Actor, current_job, job, own_node

FOLDER = pathlib.Path(__file__).parent
MIB = 1 << 20
kept = []
libc = ctypes.PyDLL(None)  # Its functions hold the interpreter lock.
libc.malloc.restype = ctypes.c_void_p

@job
def evaluate(expression):
    return eval(expression)

@job(tries=2, retry_if=lambda error: isinstance(error, MemoryError))
def evaluate_at_first(expression):
    return eval(expression) if current_job().attempt == 1 else "retried"

def reserve(blocks, mib=60):
    kept.extend(mmap.mmap(-1, mib * MIB, flags=mmap.MAP_PRIVATE) for _ in range(blocks))
    return blocks

def reserve_in_c(blocks, mib):
    '''Repeat each allocation until it succeeds, as OpenBLAS does.'''
    for _ in range(blocks):
        while not libc.malloc(mib * MIB):
            pass
    return blocks

def start_threads(count):
    threading.stack_size(8 * MIB)
    barrier = threading.Barrier(count + 1)
    for _ in range(count):
        threading.Thread(target=barrier.wait, daemon=True).start()
    barrier.wait()
    return count

def fill_shared():
    with open(FOLDER / "mapped", "w+b") as file:
        file.truncate(150 * MIB)
        for memory in (mmap.mmap(-1, 150 * MIB), mmap.mmap(file.fileno(), 0)):
            memory[::4096] = bytes(150 * 256)
            kept.append(memory)
    time.sleep(0.1)
    return "filled"

def grow():
    while True:
        kept.append(b"x" * MIB)

def fill_reserved():
    reserve(5)
    for memory in kept:
        for offset in range(0, len(memory), MIB):
            memory[offset : offset + MIB] = bytes(MIB)
            time.sleep(0.005)

def exceed_and_wait():
    kept.extend(b"x" * MIB for _ in range(105))
    time.sleep(600)

def catch(function):
    try:
        function()
    except MemoryError:
        time.sleep(0.3)  # No second error may interrupt this,
    time.sleep(0.3)  # or this.
    kept.clear()
    return "caught"

def clean_up_after(function):
    try:
        function()
    finally:
        time.sleep(0.3)
        (FOLDER / "cleaned").write_bytes(bytes(MIB))

def fill_in_one_call():
    reserve(10)
    starts = [ctypes.addressof(ctypes.c_char.from_buffer(memory)) for memory in kept]
    (FOLDER / "began").write_text(str(os.getpid()))
    # No bytecode runs between these calls, and so no signal handler.
    list(map(ctypes.memset, starts, [1] * 10, [60 * MIB] * 10))

def ignore_errors():
    while True:
        try:
            grow()
        except MemoryError:
            time.sleep(0.05)

def hold(seconds):
    '''Grow until that fails, and go on with all the data.'''
    try:
        while True:
            kept.append(b"x" * MIB)
            time.sleep(0.002)
    except MemoryError:
        time.sleep(seconds)
    return len(kept)

def hold_without_handlers(seconds):
    for number in signal.valid_signals() - {signal.SIGKILL, signal.SIGSTOP}:
        signal.signal(number, signal.SIG_DFL)
    return hold(seconds)

def hold_in_a_pool(seconds):
    with multiprocessing.get_context("fork").Pool(1) as pool:
        return pool.apply_async(hold, (seconds,)).get(timeout=60)

def in_a_thread(function, *args):
    with ThreadPoolExecutor() as pool:
        return pool.submit(function, *args).result()

class Silent(Actor):
    async def wait(self):
        while not (FOLDER / "over").exists():
            await asyncio.sleep(0.05)

def exceed_and_call():
    node = own_node()
    threading.Timer(0.5, leak, (90,)).start()
    node.call(node.ref(Silent, "one").wait)

def run_python(code):
    subprocess.run([sys.executable, "-c", code], check=True, capture_output=True)

def leak(mib):
    kept.append(b"x" * (mib * MIB))
    return os.getpid()

def set_own_limit():
    resource.setrlimit(resource.RLIMIT_DATA, (70 * MIB, resource.getrlimit(resource.RLIMIT_DATA)[1]))
    reserve(1, mib=1)  # This waits for the watcher.
    return resource.getrlimit(resource.RLIMIT_DATA)[0]

def fill_under_limit(new_limit, mib):
    before = resource.getrlimit(resource.RLIMIT_DATA)
    reserve(1, mib=1)  # The watcher has just checked, so it will not overwrite the next line.
    resource.setrlimit(resource.RLIMIT_DATA, (new_limit(*before), before[1]))
    try:
        data = b"x" * (mib * MIB)
        reserve(1, mib=1)
        return len(data) // MIB
    finally:
        data = None
        resource.setrlimit(resource.RLIMIT_DATA, before)

def forbid_ctypes():
    def hook(event, args):
        if event.startswith("ctypes."):
            raise PermissionError(event)
    sys.addaudithook(hook)

def run_thread():
    thread = threading.Thread(target=kept.append, args=("ran",))
    thread.start()
    thread.join()
    return kept

def throw(error):
    raise error

def hide_refusal():
    try:
        bytes(200 * MIB)
    except MemoryError:
        raise KeyError("hidden") from None
"""


@pytest.fixture
def app(tmp_path: Path) -> Iterator[Any]:
    with imported(tmp_path, APPLICATION) as module:
        yield module


@pytest.fixture
async def node(app: Any) -> AsyncIterator[Node]:
    async with node_for(app, job_memory=LIMIT_MIB * MIB, job_workers=1) as node:
        yield node


async def test_reserved_addresses_do_not_add_up_but_one_larger_block_is_refused(app: Any, node: Node) -> None:
    assert await result_of(node, app.evaluate, "reserve(20), start_threads(50)") == (20, 50)
    assert await result_of(node, app.evaluate, "reserve_in_c(10, 32)") == 10
    with pytest.raises(MemoryError, match="job_memory"):
        await result_of(node, app.evaluate, f"len(bytes({LIMIT_MIB + 2} * MIB))")


@pytest.mark.slow
async def test_a_library_that_insists_on_a_large_buffer_does_not_hang(app: Any, node: Node) -> None:
    assert await result_of(node, app.evaluate, "reserve_in_c(2, 128)") == 2


@pytest.mark.slow
async def test_shared_memory_and_mapped_files_do_not_count(app: Any, node: Node) -> None:
    assert await result_of(node, app.evaluate, "fill_shared()") == "filled"


@pytest.mark.slow
@pytest.mark.parametrize("how", ["grow", "fill_reserved", "exceed_and_wait", "lambda: bytes(200 * MIB)"])
async def test_a_job_can_catch_the_error_and_clean_up(app: Any, node: Node, how: str) -> None:
    assert await result_of(node, app.evaluate, f"catch({how})") == "caught"
    pid = await result_of(node, app.evaluate, "os.getpid()")
    with pytest.raises(MemoryError, match="job_memory") as raised:
        await result_of(node, app.evaluate, f"clean_up_after({how})")
    assert str(raised.value).count("job_memory") == 1
    assert (app.FOLDER / "cleaned").exists()
    assert await result_of(node, app.evaluate, "os.getpid()") != pid


@pytest.mark.slow
@pytest.mark.parametrize("how", ["hold", "hold_in_a_pool"])
async def test_code_that_has_caught_the_error_may_work_on_with_its_data(app: Any, node: Node, how: str) -> None:
    assert await result_of(node, app.evaluate, f"{how}({GRACE_SECONDS + 1})") > LIMIT_MIB / 2


@pytest.mark.slow
async def test_a_job_that_has_reset_all_signals_gets_the_error_from_an_allocation(app: Any, node: Node) -> None:
    assert await result_of(node, app.evaluate, "hold_without_handlers(0.3)") > LIMIT_MIB / 2


@pytest.mark.slow
async def test_a_thread_that_handles_the_error_does_not_fail_the_job_that_waits_for_it(app: Any, node: Node) -> None:
    assert await result_of(node, app.evaluate, "in_a_thread(catch, grow)") == "caught"


@pytest.mark.slow
@pytest.mark.parametrize("wait", ["threading.Event().wait()", "asyncio.run(asyncio.sleep(600))"])
async def test_a_job_that_only_waits_beyond_the_limit_still_gets_the_error(app: Any, node: Node, wait: str) -> None:
    grow_later = "threading.Timer(0.5, leak, (90,)).start()"
    assert await result_of(node, app.evaluate, f"catch(lambda: ({grow_later}, {wait}))") == "caught"


@pytest.mark.slow
async def test_a_job_that_waits_for_an_actor_gets_the_error(app: Any, node: Node) -> None:
    assert await result_of(node, app.evaluate, "catch(exceed_and_call)") == "caught"
    (app.FOLDER / "over").touch()


@pytest.mark.slow
@pytest.mark.smoke
async def test_a_job_that_cannot_be_interrupted_is_killed_although_the_loop_is_busy(app: Any, node: Node) -> None:
    def block_the_loop_until_it_has_ended() -> None:
        pid = int((app.FOLDER / "began").read_text())
        deadline = time.monotonic() + 60
        while is_running(pid):
            assert time.monotonic() < deadline
            time.sleep(0.01)

    run = await node.enqueue(app.evaluate, "fill_in_one_call()")
    await until(lambda: (app.FOLDER / "began").exists() and (app.FOLDER / "began").read_text())
    block_the_loop_until_it_has_ended()
    with pytest.raises(MemoryError, match=r"job_memory.*was killed"):
        await run.result()
    assert await result_of(node, app.evaluate_at_first, "fill_in_one_call()") == "retried"


@pytest.mark.slow
async def test_a_job_that_stays_beyond_the_limit_is_killed(app: Any, node: Node) -> None:
    with pytest.raises(MemoryError, match=r"job_memory.*was killed"):
        await result_of(node, app.evaluate, "ignore_errors()")


@pytest.mark.slow
async def test_a_subprocess_has_a_limit_of_its_own_whatever_its_parent_has_reserved(app: Any, node: Node) -> None:
    await result_of(node, app.evaluate, "reserve(20), leak(50), run_python('b\"x\" * (60 << 20)')")
    with pytest.raises(subprocess.CalledProcessError) as raised:
        await result_of(node, app.evaluate, "run_python('import time; time.sleep(1); bytes(120 << 20)')")
    assert any("job_memory" in note for note in raised.value.__notes__)


@pytest.mark.slow
async def test_a_subprocess_that_outlives_its_job_has_its_own_limit_too(app: Any, node: Node) -> None:
    pid = await result_of(node, app.evaluate, "reserve(20) and os.posix_spawnp('sleep', ['sleep', '600'], os.environ)")

    def data_limit() -> int:
        return int(Path(f"/proc/{pid}/limits").read_text().partition("Max data size")[2].split()[0])

    await until(lambda: data_limit() < (LIMIT_MIB + 10) * MIB)


@pytest.mark.slow
async def test_a_limit_that_the_application_has_set_stays(app: Any, node: Node) -> None:
    assert await result_of(node, app.evaluate, "set_own_limit()") == 70 * MIB


@pytest.mark.slow
@pytest.mark.parametrize("new_limit", ["hard", "soft + 300 * MIB"])
async def test_a_job_may_raise_its_limit_until_it_restores_it(app: Any, node: Node, new_limit: str) -> None:
    pid = await result_of(node, app.evaluate, "os.getpid()")
    assert await result_of(node, app.evaluate, f"fill_under_limit(lambda soft, hard: {new_limit}, 200)") == 200
    assert await result_of(node, app.evaluate, "reserve(20), os.getpid()") == (20, pid)
    assert await result_of(node, app.evaluate, "catch(fill_reserved)") == "caught"


@pytest.mark.slow
async def test_threads_run_under_an_audit_hook_that_forbids_ctypes(app: Any, node: Node) -> None:
    assert await result_of(node, app.evaluate, "forbid_ctypes() or run_thread()") == ["ran"]
    assert await result_of(node, app.evaluate, "start_threads(50)") == 50


async def test_an_error_that_the_limit_may_have_caused_gets_a_note_and_keeps_its_type(app: Any, node: Node) -> None:
    for expression, kind, notes in [
        ("reserve(1, mib=200)", OSError, 1),
        ("hide_refusal()", KeyError, 1),
        ("throw(RuntimeError('std::exception'))", RuntimeError, 1),
        ("throw(ValueError('out of memory for query result'))", ValueError, 1),
        ("os.system('exit 1') and throw(ValueError('no output'))", ValueError, 1),
        ("throw(ValueError('no such order'))", ValueError, 0),
    ]:
        with pytest.raises(kind) as raised:
            await result_of(node, app.evaluate, expression)
        assert (
            sum(note.startswith("The job's process") and "job_memory" in note for note in raised.value.__notes__)
            == notes
        ), expression


async def test_a_process_is_retired_once_later_jobs_have_used_half_of_its_room(app: Any, node: Node) -> None:
    first = await result_of(node, app.evaluate, "leak(20)")
    room_mib = LIMIT_MIB - private_bytes(first) // MIB  # A free-threaded Python starts larger.
    pids = [await result_of(node, app.evaluate, f"leak({room_mib * percent // 100})") for percent in (20, 10, 35, 0)]
    assert pids[:3] == [first] * 3
    assert pids[3] != first


@pytest.mark.slow
async def test_an_idle_process_is_not_watched(app: Any, node: Node) -> None:
    def count_wakeups(pid: int) -> int:
        return int(Path(f"/proc/{pid}/status").read_text().partition("\nvoluntary_ctxt_switches:")[2].split()[0])

    server = await result_of(node, app.evaluate, "os.getppid()")
    before = count_wakeups(server)
    began = time.monotonic()
    await asyncio.sleep(1)
    # The server checks twice a second that its node lives.
    assert count_wakeups(server) - before <= 2 * (time.monotonic() - began) + 5
