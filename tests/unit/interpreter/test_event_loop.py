"""The private names of asyncio, and the patches on its loop and classes."""

from __future__ import annotations

import asyncio
import selectors
import socket
from collections.abc import Iterator
from contextvars import Context
from typing import Any

import anyio
import pytest

from ringcast.interpreter.event_loop import (
    after_construction,
    anyio_scope_of,
    descriptors_of,
    ends_a_sleep,
    is_unused,
    run_handle,
    running_loop,
    selector_of,
    shadow_method,
    unshadow_method,
)
from ringcast.interpreter.scheduling_shadows import Callback, SchedulingShadows


@pytest.fixture
def loop() -> Iterator[asyncio.SelectorEventLoop]:
    loop = asyncio.SelectorEventLoop()
    yield loop
    loop.close()


class Recorder(SchedulingShadows):
    """Records the callbacks that are scheduled, and passes them on."""

    def __init__(self, loop: asyncio.AbstractEventLoop) -> None:
        super().__init__(loop)
        self.soon: list[Callback] = []
        self.timed: list[Callback] = []

    def _call_soon(self, callback: Callback, *args: Any, context: Context | None = None) -> Any:
        self.soon.append(callback)
        return self._real_call_soon(callback, *args, context=context)

    def _call_at(self, when: float, callback: Callback, *args: Any, context: Context | None = None) -> Any:
        self.timed.append(callback)
        return self.real_call_at(when, callback, *args, context=context)

    def _call_later(self, delay: float, callback: Callback, *args: Any, context: Context | None = None) -> Any:
        return self._call_at(self._loop.time() + delay, callback, *args, context=context)


def test_the_running_loop_is_none_outside_it(loop: asyncio.AbstractEventLoop) -> None:
    async def ask() -> object:
        return running_loop()

    assert running_loop() is None
    assert loop.run_until_complete(ask()) is loop


def test_a_cancelled_handle_is_not_run(loop: asyncio.AbstractEventLoop) -> None:
    ran: list[str] = []
    cancelled = asyncio.Handle(ran.append, ("cancelled",), loop)
    cancelled.cancel()
    run_handle(cancelled)
    run_handle(asyncio.Handle(ran.append, ("live",), loop))
    assert ran == ["live"]


def test_futures_schedule_through_the_shadows_until_the_outermost_close(loop: asyncio.AbstractEventLoop) -> None:
    recorder = Recorder(loop)
    future = loop.create_future()
    future.add_done_callback(repr)
    recorder.open()
    recorder.open()
    recorder.close()
    future.set_result(None)
    recorder.close()
    loop.call_soon(int)
    assert recorder.soon == [repr]
    assert "call_soon" not in vars(loop)


def test_the_timers_of_a_sleep_and_of_anyio_are_told_apart(loop: asyncio.AbstractEventLoop) -> None:
    async def wait() -> anyio.CancelScope:
        with anyio.move_on_after(600) as scope:
            await asyncio.sleep(0.001)
        return scope

    recorder = Recorder(loop)
    recorder.open()
    scope = loop.run_until_complete(wait())
    recorder.close()
    assert [ends_a_sleep(callback) for callback in recorder.timed] == [False, True]
    assert [anyio_scope_of(callback) for callback in recorder.timed] == [scope, None]


async def test_a_lock_or_a_queue_is_unused_until_it_is_held_or_filled() -> None:
    lock = asyncio.Lock()
    queue = asyncio.Queue[int]()
    assert is_unused(lock)
    assert is_unused(queue)
    await lock.acquire()
    queue.put_nowait(1)
    assert not is_unused(lock)
    assert not is_unused(queue)


def test_a_hook_sees_each_new_instance() -> None:
    class Line(asyncio.Queue[int]): ...

    seen: list[object] = []
    after_construction(Line, seen.append)
    line = Line(maxsize=3)
    assert seen == [line]
    assert line.maxsize == 3


def test_a_shadowed_method_comes_back(loop: asyncio.AbstractEventLoop) -> None:
    shadow_method(loop, "time", lambda: -1.0)
    assert loop.time() == -1.0
    unshadow_method(loop, "time")
    assert loop.time() >= 0


def test_a_loops_descriptors_include_those_that_it_watches(loop: asyncio.SelectorEventLoop) -> None:
    one, two = socket.socketpair()
    with one, two:
        loop.add_reader(one, int)
        assert one.fileno() in descriptors_of(loop)
        assert two.fileno() not in descriptors_of(loop)
        loop.remove_reader(one)
    assert isinstance(selector_of(loop), selectors.BaseSelector)
