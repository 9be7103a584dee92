"""`own_node` in real worker processes that are cancelled, signalled or killed, or that misuse their socket."""

from __future__ import annotations

import asyncio
import contextlib
import gc
import itertools
import os
import signal
import socket
import sys
import threading
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from types import FrameType
from typing import Any, cast

import pytest

from ringcast import NOT_SENT, CallError, Node, NodeStopped, RunCancelled, WorkerLost, own_node
from ringcast.runtime.routing.batches import BATCH_ITEMS
from ringcast.runtime.workers.own_node import call_frames, calls, node_line, operations, worker_line
from ringcast.runtime.workers.own_node.call_frames import BrokenFrame, frame_of, take_message
from tests.unit.runtime.clients.workplace import (
    Article,
    Notes,
    any_code,
    blocking,
    brief_code,
    name_of,
    new_node,
    run_in,
    until_open,
)
from tests.unit.runtime.isolation.devices import until

me = own_node()


def socket_to_node() -> socket.socket:
    """In a worker that has made a call, return the socket that other code must not use."""
    return cast("socket.socket", cast("Any", node_line.process_line)._connection._socket)


def files_of(node: Node) -> list[str]:
    folders = node._parts.workers.job_workers._launcher.pool._folders
    return [file.name for folder in folders for file in Path(folder).iterdir() if file.name[0].isdigit()]


@blocking
def wait_with_an_open_stream() -> None:
    notes = me.ref(Notes, "waiting")
    numbers = me.stream(notes.count)
    next(numbers)
    me.call(notes.wait)


@blocking
def process_id() -> int:
    me.call(me.ref(Notes, "waiting").read)
    return os.getpid()


async def test_cancelling_a_task_cancels_its_calls_and_keeps_its_worker() -> None:
    async with new_node(task_slots=1) as node:
        pid = await node.submit(process_id)
        waiting = node.submit(wait_with_an_open_stream)
        await until_open(node.ref(Notes, "waiting"), waits=1, streams=1)
        waiting.cancel()
        await until_open(node.ref(Notes, "waiting"), waits=0, streams=0)
        assert await node.submit(process_id) == pid


@pytest.mark.parametrize("inline_jobs", [pytest.param(False, marks=pytest.mark.slow), True])
async def test_cancelling_a_job_cancels_its_calls(inline_jobs: bool) -> None:
    async with new_node(inline_jobs=inline_jobs) as node:
        run = await node.enqueue(any_code, name_of(wait_with_an_open_stream), [])
        await until_open(node.ref(Notes, "waiting"), waits=1, streams=1)
        await run.cancel()
        with pytest.raises(RunCancelled):
            await run.result()
        await until_open(node.ref(Notes, "waiting"), waits=0, streams=0)


@blocking
def tell_and_crash() -> None:
    for number in range(50):
        me.tell(me.ref(Notes, "crash").add, number)
    os._exit(1)


@pytest.mark.slow
async def test_tells_survive_a_crash() -> None:
    async with new_node() as node:
        with pytest.raises(WorkerLost):
            await run_in("job", node, tell_and_crash)
        assert await node.ref(Notes, "crash").read() == list(range(50))


has_been_refused = threading.Event()


@blocking
def tell_for_ever(size: int) -> None:
    with contextlib.suppress(NodeStopped):
        while True:
            me.tell(me.ref(Notes, "chatter").add, len(cast("bytes", me.call(me.ref(Notes, 1).echo, bytes(size)))))
    has_been_refused.set()


@pytest.mark.slow
@pytest.mark.parametrize("inline_jobs", [False, True])
async def test_no_call_is_accepted_after_a_job_has_timed_out(inline_jobs: bool) -> None:
    async with new_node(inline_jobs=inline_jobs) as node:
        notes = node.ref(Notes, "chatter")
        while not await notes.read():  # On a busy machine, the first import may take the whole timeout.
            has_been_refused.clear()
            with pytest.raises(TimeoutError):
                await (await node.enqueue(brief_code, name_of(tell_for_ever), [10])).result()
        count = len(await notes.read())
        if inline_jobs:
            await until(has_been_refused.is_set)
        await run_in("job", node, process_id)
        assert len(await notes.read()) == count


class Alarm(BaseException):
    pass


@blocking
def call_under_a_storm_of_signals() -> int:
    """Return how many calls were interrupted. Another thread's calls on the same socket must all succeed."""
    notes = me.ref(Notes, "storm")
    me.call(notes.read)
    first_socket = socket_to_node()
    first_socket.setsockopt(socket.SOL_SOCKET, socket.SO_SNDBUF, 4096)  # so that long frames are written in parts
    is_armed = False

    def on_alarm(*_: object) -> None:
        nonlocal is_armed
        if is_armed:
            is_armed = False
            raise Alarm

    def echo(number: int) -> None:
        value = bytes([number % 256]) * (10, 900, 60_000)[number % 3]
        assert me.call(notes.echo, value) == value

    signal.signal(signal.SIGALRM, on_alarm)
    interrupted = 0
    with ThreadPoolExecutor(1) as pool:
        others = [pool.submit(echo, number) for number in range(300)]
        for number in range(600):
            try:
                is_armed = True
                signal.setitimer(signal.ITIMER_REAL, 1e-6 * (1 + number))
                echo(number)
                is_armed = False
            except Alarm:
                interrupted += 1
        for other in others:
            other.result()
    echo(2)
    assert socket_to_node() is first_socket
    return interrupted


@pytest.mark.slow
@pytest.mark.skipif(sys.platform == "win32", reason="it has no timer signal")
async def test_signals_in_the_middle_of_calls_do_not_corrupt_the_channel() -> None:
    async with new_node() as node:
        assert await run_in("object", node, call_under_a_storm_of_signals) > 0


@blocking
def write_rubbish(rubbish: bytes) -> str:
    notes = me.ref(Notes, "rubbish")
    numbers = me.stream(notes.count)
    next(numbers)
    with contextlib.suppress(OSError):
        socket_to_node().sendall(rubbish)
    try:
        me.call(notes.read)  # The node may have closed the socket before this call, or only because of it.
    except CallError as error:
        assert "other code here has used its socket" in str(error)  # noqa: PT017
    with pytest.raises(CallError, match="the stream of count has ended"):
        list(itertools.islice(numbers, BATCH_ITEMS))  # the items that came with the first one are still there
    return cast(str, me.call(notes.echo, "recovered"))


async def test_a_process_that_writes_rubbish_loses_only_its_open_calls() -> None:
    frame = frame_of((call_frames.FORGET, 1, None))
    async with new_node(task_slots=2) as node:
        neighbour = node.submit(wait_with_an_open_stream)
        await until_open(node.ref(Notes, "waiting"), waits=1, streams=1)
        for rubbish in (b"x", bytes(100), b"\xff" * 4_000_000, frame[:-1], frame[:4] + b"\xff" * 12):
            assert await node.submit(write_rubbish, rubbish) == "recovered"
        await until_open(node.ref(Notes, "rubbish"), waits=0, streams=0)
        await node.ref(Notes, "waiting").open_gate()
        await neighbour


@blocking
def call_on_the_readers_thread() -> list[str]:
    """Return the errors of calls that interrupt the reader. A profiler does that reliably, unlike the collector."""
    read = me.ref(Notes, "collector").read
    errors: list[str] = []

    def call_as_a_finalizer(frame: FrameType, *_: object) -> None:
        if frame.f_code is take_message.__code__:
            try:
                me.call(read)
            except RuntimeError as error:
                errors.append(str(error))

    threading.setprofile(call_as_a_finalizer)
    me.call(read)
    return errors


@pytest.mark.slow
async def test_a_finalizer_on_the_readers_thread_is_refused_instead_of_hanging() -> None:
    async with new_node() as node:
        assert "would wait for itself" in (await run_in("object", node, call_on_the_readers_thread))[0]


def test_a_frame_is_taken_only_when_it_is_complete_and_intact() -> None:
    message = (call_frames.FROM_MAIN_THREAD, 7, b"operation")
    frame = frame_of(message)
    for length in range(len(frame)):
        assert take_message(bytearray(frame[:length]), 100) is None
    received = bytearray(frame + frame[:3])
    assert take_message(received, 100) == message
    assert received == frame[:3]
    for position in range(len(frame)):
        damaged = bytearray(frame + bytes(100))
        damaged[position] ^= 1
        with pytest.raises(BrokenFrame):
            take_message(damaged, 100)


@blocking
def send_without_reading(count: int = 1_000_000) -> int:
    """Repeat an ask on a socket that nobody reads. Return how many requests the socket has taken."""
    line: Any = node_line.process_line
    operation = (node_line.CALL, 0, node_line.parts_of(cast("Any", me.ref(Notes, "unread"))), "read", (), {})
    payload = call_frames.pack_operation(line._packer, operation)
    sys.modules[__name__].__dict__["unread"] = unread = line._connect()
    unread.settimeout(1)
    for number in range(count):
        try:
            unread.sendall(frame_of((call_frames.FROM_OTHER_THREAD, number, payload)))
        except TimeoutError:
            return number
    return count


@pytest.mark.slow
async def test_a_process_that_stops_reading_holds_a_bounded_amount_of_memory() -> None:
    async with new_node() as node:
        await node.ref(Notes, "unread").add(bytes(50_000))
        assert await run_in("object", node, send_without_reading) < 1_000_000
        (link,) = node._parts.workers.links._cells
        connection: Any = link.process.worker.calls._connection
        assert connection._transport.get_write_buffer_size() < 2 * calls.CALLS_MAX * 50_000
        assert len(connection._received) < 1 << 20
        assert await run_in("job", node, process_id)


@pytest.mark.slow
async def test_unread_large_replies_are_limited_in_bytes(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(calls, "UNREAD_SECONDS", 0.1)
    reply_bytes = 8 << 20
    async with new_node() as node:
        await node.ref(Notes, "unread").add(bytes(reply_bytes))
        await run_in("object", node, send_without_reading, 30)
        (link,) = node._parts.workers.links._cells
        worker_calls: Any = link.process.worker.calls
        await until(lambda: worker_calls._reply_files and not worker_calls._open)
        assert len(files_of(node)) <= 1 + calls.UNREAD_BYTES_MAX // reply_bytes


@blocking
def echo_large_values() -> bool:
    notes = me.ref(Notes, "large")
    values = [bytes([number]) * 200_000 for number in range(40)]
    with ThreadPoolExecutor(8) as pool:
        return list(pool.map(lambda value: me.call(notes.echo, value), values)) == values


@pytest.mark.slow
async def test_a_process_that_reads_its_large_replies_is_not_refused(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(calls, "UNREAD_BYTES_MAX", 1)
    async with new_node() as node:
        assert await run_in("job", node, echo_large_values)


@blocking
def pass_an_argument_beyond_the_limit() -> None:
    class Growing:
        def __reduce__(self) -> tuple[Any, ...]:
            return len, (b"x" * (1 << 30),)

    me.call(me.ref(Notes, 1).echo, Growing())


@pytest.mark.slow
@pytest.mark.skipif(sys.platform != "linux", reason="only Linux has job_memory")
async def test_a_job_that_runs_out_of_memory_in_a_call_is_told_of_its_limit() -> None:
    async with new_node(job_memory=300 << 20) as node:
        with pytest.raises(MemoryError, match="job_memory"):
            await run_in("job", node, pass_an_argument_beyond_the_limit)
        assert await run_in("job", node, process_id)


@pytest.mark.skipif(sys.platform == "win32", reason="no signal interrupts a write there")
@pytest.mark.parametrize("buffer_bytes", [4096, 5000, 1 << 16])
def test_the_system_takes_a_short_frame_whole_or_not_at_all(buffer_bytes: int) -> None:
    """A write that does not block stops where a signal would interrupt one that does."""
    frame = bytes(worker_line._WHOLE_BYTES)
    writer, reader = socket.socketpair()
    with writer, reader:
        writer.setsockopt(socket.SOL_SOCKET, socket.SO_SNDBUF, buffer_bytes)
        writer.setblocking(False)
        writer.send(b"odd")
        with contextlib.suppress(BlockingIOError):
            while True:
                assert writer.send(frame) == len(frame)


@blocking
def exceed_the_limits() -> None:
    notes = me.ref(Notes, "limits")
    streams = [me.stream(notes.count) for _ in range(3)]
    next(streams[0])
    next(streams[1])
    with pytest.raises(CallError, match="2 streams of own_node") as refused:
        next(streams[2])
    assert refused.value.certainty == NOT_SENT
    streams.clear()
    assert list(me.stream(notes.count, 1)) == [0]

    with ThreadPoolExecutor(3) as pool:
        waits = [pool.submit(me.call, notes.wait) for _ in range(3)]
        errors = [wait.exception() for wait in waits]
    assert ["2 calls through own_node()" in str(error) for error in errors if error] == [True]


@pytest.mark.slow
async def test_open_calls_and_streams_are_limited(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(calls, "CALLS_MAX", 2)
    monkeypatch.setattr(operations, "STREAMS_MAX", 2)
    refusals: list[int] = []
    reply_with_error = calls.WorkerCalls._reply_with_error

    def note_refusal(self: calls.WorkerCalls, number: int, *rest: Any) -> None:
        refusals.append(number)
        reply_with_error(self, number, *rest)

    monkeypatch.setattr(calls.WorkerCalls, "_reply_with_error", note_refusal)
    async with new_node() as node:
        work = node.submit(exceed_the_limits)
        await until(lambda: len(refusals) == 2 or work.done())
        await node.ref(Notes, "limits").open_gate()
        await work


@blocking
def leave_a_large_reply_and_crash() -> None:
    notes = me.ref(Notes, "large")
    me.call(notes.add, bytes(1 << 20))
    cast("Any", sys.modules["ringcast.runtime.workers.own_node.worker_line"]).outcome_of = lambda *_: os._exit(1)
    me.call(notes.read)


@pytest.mark.slow
async def test_a_crash_leaves_no_file_of_a_large_value() -> None:
    async with new_node() as node:
        with pytest.raises(WorkerLost):
            await run_in("job", node, leave_a_large_reply_and_crash)
        assert files_of(node) == []


@blocking
def finish_during_the_drain(folder: str) -> None:
    Path(folder, "begun").touch()
    while not Path(folder, "leaving").exists():
        time.sleep(0.01)
    for number in range(20):
        me.tell(me.ref(Notes, "drain").add, number)
        assert me.call(me.ref(Notes, "drain").echo, number) == number
    me.call(me.ref(Article, "drain").put_on, "last")
    Path(folder, "finished").touch()


@pytest.mark.slow
@pytest.mark.parametrize("place", ["job", "task", "object"])
async def test_calls_work_while_the_last_node_drains(place: str, tmp_path: Path) -> None:
    async with new_node() as node:
        work = asyncio.ensure_future(run_in(place, node, finish_during_the_drain, str(tmp_path)))
        await until((tmp_path / "begun").exists)
        leaving = asyncio.create_task(node.leave())
        await until(lambda: not node.ready)
        (tmp_path / "leaving").touch()
        await leaving
        assert (tmp_path / "finished").exists()
        await asyncio.gather(work, return_exceptions=True)  # The caller of a job may be too late for its result.


@blocking
def succeed_and_fail(count: int) -> None:
    notes = me.ref(Notes, "cycles")
    for _ in range(count):
        me.call(notes.echo, 1)
        me.tell(notes.echo, 1)
        next(me.stream(notes.count))
        with contextlib.suppress(KeyError):
            me.call(notes.fail)


@contextlib.contextmanager
def without_the_collector() -> Iterator[None]:
    gc.collect()
    gc.disable()
    try:
        yield
    finally:
        gc.enable()


@pytest.mark.slow
@pytest.mark.parametrize("place", ["object", "thread"])
async def test_finished_calls_leave_no_reference_cycles(place: str) -> None:
    async with new_node() as node:
        await run_in(place, node, succeed_and_fail, 1)
        with without_the_collector():
            await run_in(place, node, succeed_and_fail, 100)
            assert gc.collect() < 100
