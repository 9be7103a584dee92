"""`NodeConfig.job_memory` counts what a job uses, and not what it reserves. All processes here are real."""

from __future__ import annotations

import asyncio
import sys
import time
from collections.abc import AsyncIterator, Iterator
from pathlib import Path
from typing import Any

import pytest

from ringcast import Node
from ringcast.interpreter.gil import IS_FREE_THREADED
from ringcast.system.memory_use import private_bytes
from tests.unit.runtime.isolation.devices import is_running
from tests.unit.runtime.workers.applications import MIB, imported, node_for, result_of, times_warned, until

pytestmark = pytest.mark.skipif(sys.platform != "linux", reason="only Linux has these limits")

LIMIT_MIB = 100

APPLICATION = """
import asyncio, ctypes, mmap, multiprocessing, os, pathlib, signal, subprocess, sys, threading, time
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
        time.sleep(0.005)

def exceed_and_wait():
    kept.extend(b"x" * MIB for _ in range(90))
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

def reset_signals():
    for number in signal.valid_signals() - {signal.SIGKILL, signal.SIGSTOP}:
        signal.signal(number, signal.SIG_DFL)

def allocate_in_a_frame():
    data = []
    while True:
        data.append(b"x" * MIB)
        time.sleep(0.005)

def touch(is_writing):
    if is_writing:
        for offset in range(0, len(kept[0]), 4096):
            kept[0][offset] = 1
    time.sleep(0.2)

def share_with_forks(count, is_writing):
    kept.append(bytearray(50 * MIB))
    with multiprocessing.get_context("fork").Pool(count) as pool:
        time.sleep(0.1)
        pool.map(touch, [is_writing] * count, chunksize=1)
        time.sleep(600 * is_writing)
    return "shared"

def spawn_often(count):
    leak(60)
    for _ in range(count):
        subprocess.run("true", check=True)
    return count

HOG = "import os, time; open(%r, 'w').write(str(os.getpid())); data = b'x' * (600 << 20); time.sleep(600)"
HOG %= str(FOLDER / "hog")

def orphan_hog(line, **options):
    subprocess.run(["sh", "-c", line, sys.executable, HOG], **options)
    while True:
        try:
            time.sleep(600)
        except MemoryError:
            pass

def note_and_take(mib):
    with open(FOLDER / "attempts", "a") as file:
        print(current_job().attempt, file=file)
    data = b"x" * (mib * MIB)
    time.sleep(600 if sum(map(len, [data, *kept])) > 100 * MIB else 0)
    return "fitted"

@job
def use_model():
    if "model" not in globals():
        globals()["model"] = b"x" * (51 * MIB)  # A free-threaded worker has 45 of its own.
    return os.getpid()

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

def hide(function):
    try:
        function()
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


async def test_reserved_addresses_do_not_count(app: Any, node: Node) -> None:
    assert await result_of(node, app.evaluate, "reserve(20), start_threads(50)") == (20, 50)
    assert await result_of(node, app.evaluate, "reserve_in_c(10, 32)") == 10
    if not IS_FREE_THREADED:  # whose allocator writes the zeros, and so uses the memory
        assert await result_of(node, app.evaluate, "len(bytes(500 * MIB))") == 500 * MIB


@pytest.mark.slow
async def test_a_library_that_insists_on_a_large_buffer_does_not_hang(app: Any, node: Node) -> None:
    assert await result_of(node, app.evaluate, "reserve_in_c(2, 128)") == 2


@pytest.mark.slow
async def test_shared_memory_and_mapped_files_do_not_count(app: Any, node: Node) -> None:
    assert await result_of(node, app.evaluate, "fill_shared()") == "filled"


@pytest.mark.parametrize("how", [pytest.param("grow", marks=pytest.mark.slow), "exceed_and_wait"])
async def test_a_job_can_catch_the_error_and_clean_up(app: Any, node: Node, how: str) -> None:
    assert await result_of(node, app.evaluate, f"catch({how})") == "caught"
    pid = await result_of(node, app.evaluate, "os.getpid()")
    with pytest.raises(MemoryError, match="job_memory") as raised:
        await result_of(node, app.evaluate, f"clean_up_after({how})")
    assert str(raised.value).count("job_memory") == 1
    assert (app.FOLDER / "cleaned").exists()
    assert await result_of(node, app.evaluate, "os.getpid()") != pid


@pytest.mark.slow
async def test_a_caught_error_frees_its_frames_and_can_come_again(app: Any, node: Node) -> None:
    assert await result_of(node, app.evaluate, "catch(allocate_in_a_frame), catch(grow)") == ("caught", "caught")


@pytest.mark.slow
async def test_a_job_that_has_reset_all_signals_is_still_limited(app: Any, node: Node) -> None:
    with pytest.raises(MemoryError, match=r"job_memory.*was killed"):
        await result_of(node, app.evaluate, "reset_signals(), grow()")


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
async def test_a_job_that_goes_on_growing_is_killed(app: Any, node: Node) -> None:
    with pytest.raises(MemoryError, match=r"job_memory.*was killed"):
        await result_of(node, app.evaluate, "ignore_errors()")


async def test_subprocesses_are_added_up(app: Any, node: Node) -> None:
    wait = "import time; data = b'x' * (50 << 20); time.sleep(600)"
    with pytest.raises(MemoryError, match="job_memory"):
        await result_of(node, app.evaluate, f"leak(50), run_python({wait!r})")


@pytest.mark.slow
async def test_pages_that_forks_share_count_once_until_they_are_copied(app: Any, node: Node) -> None:
    assert await result_of(node, app.evaluate, "share_with_forks(3, False), kept.clear()") == ("shared", None)
    with pytest.raises(MemoryError, match="job_memory"):
        await result_of(node, app.evaluate, "share_with_forks(3, True)")


@pytest.mark.slow
async def test_a_subprocess_that_is_starting_does_not_count_its_parent_again(app: Any, node: Node) -> None:
    assert await result_of(node, app.evaluate, "spawn_often(500)") == 500


@pytest.mark.slow
@pytest.mark.parametrize(
    "how",
    [
        """orphan_hog('"$0" -c "$1" &')""",
        """orphan_hog('(sleep 1; "$0" -c "$1") & sleep 0.5', start_new_session=True)""",
        "subprocess.run([sys.executable, '-c', HOG], start_new_session=True)",
    ],
)
async def test_a_detached_subprocess_counts_and_is_killed_too(app: Any, node: Node, how: str) -> None:
    with pytest.raises(MemoryError, match="job_memory"):
        await result_of(node, app.evaluate, how)
    await until(lambda: not is_running(int((app.FOLDER / "hog").read_text())))


@pytest.mark.slow
async def test_a_thread_that_grows_after_its_job_ends_the_process(app: Any, node: Node) -> None:
    pid = await result_of(node, app.evaluate, "threading.Thread(target=grow, daemon=True).start() or os.getpid()")
    await until(lambda: not is_running(pid))
    assert await result_of(node, app.evaluate, "os.getpid()") != pid


async def test_an_error_that_follows_the_limit_gets_a_note_and_keeps_its_type(app: Any, node: Node) -> None:
    with pytest.raises(KeyError) as raised:
        await result_of(node, app.evaluate, "hide(exceed_and_wait)")
    assert sum(note.startswith("Before this") and "job_memory" in note for note in raised.value.__notes__) == 1


async def test_a_job_that_lacks_room_in_a_used_process_is_repeated_once_without_a_try(app: Any) -> None:
    attempts = app.FOLDER / "attempts"
    async with node_for(app, job_memory=LIMIT_MIB * MIB, job_workers=1) as node:
        await result_of(node, app.use_model)
        await result_of(node, app.evaluate, "kept.append(model)")
        assert await result_of(node, app.evaluate, "note_and_take(50)") == "fitted"
        assert attempts.read_text().split() == ["1"] * 2
        assert times_warned(node, "in a used process") == 1

        with pytest.raises(MemoryError, match="job_memory"):
            await result_of(node, app.evaluate, "note_and_take(600)")
        assert attempts.read_text().split() == ["1"] * 4


async def test_a_memory_error_that_is_not_the_limits_is_not_repeated(app: Any, node: Node) -> None:
    await result_of(node, app.use_model)
    with pytest.raises(MemoryError):
        await result_of(node, app.evaluate, "note_and_take(1 << 40)")
    assert (app.FOLDER / "attempts").read_text().split() == ["1"]


async def test_what_the_first_job_of_a_function_loads_stays(app: Any, node: Node) -> None:
    first = await result_of(node, app.evaluate, "os.getpid()")
    assert [await result_of(node, app.use_model) for _ in range(3)] == [first] * 3


async def test_a_process_is_retired_once_later_jobs_have_used_half_of_its_room(app: Any, node: Node) -> None:
    first = await result_of(node, app.evaluate, "leak(20)")
    room_mib = LIMIT_MIB - private_bytes(first) // MIB  # A free-threaded Python starts larger.
    pids = [await result_of(node, app.evaluate, f"leak({room_mib * percent // 100})") for percent in (20, 10, 35, 0)]
    assert pids[:3] == [first] * 3
    assert pids[3] != first


@pytest.mark.slow
async def test_an_idle_process_is_watched_rarely(app: Any, node: Node) -> None:
    def count_wakeups(pid: int) -> int:
        return int(Path(f"/proc/{pid}/status").read_text().partition("\nvoluntary_ctxt_switches:")[2].split()[0])

    server = await result_of(node, app.evaluate, "os.getppid()")
    before = count_wakeups(server)
    began = time.monotonic()
    await asyncio.sleep(1)
    # The server checks twice a second that its node lives.
    assert count_wakeups(server) - before <= 2 * (time.monotonic() - began) + 5
