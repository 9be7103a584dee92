"""An overloaded node still completes handshakes."""

from __future__ import annotations

import asyncio
import threading
from functools import partial

from ringcast.discovery.transport.admission import Admission, Pending
from ringcast.runtime.clients.handshakes import HandshakeWorker


async def test_begun_handshakes_go_first_and_then_the_newest() -> None:
    worker, started, may_end = HandshakeWorker(), threading.Event(), threading.Event()
    done: asyncio.Queue[str] = asyncio.Queue()

    def block() -> None:
        started.set()
        may_end.wait()

    worker.submit(block, lambda: None, is_first=True)
    started.wait()
    for name in ("new 1", "begun 1", "new 2", "begun 2"):
        worker.submit(lambda: None, partial(done.put_nowait, name), is_first=name.startswith("new"))
    may_end.set()
    assert [await done.get() for _ in range(4)] == ["begun 1", "begun 2", "new 2", "new 1"]
    worker.stop()


def test_begun_handshakes_outlast_a_crowd_but_hold_only_half_of_the_slots() -> None:
    for is_near, limits in ((True, Admission(pending=4)), (False, Admission(pending_each=4))):
        pending = Pending[int](limits, has_begun=lambda number: number > 0)
        for number in range(100):
            pending.add(number, "origin", is_near=is_near)
        assert pending.all() == (1, 2, 98, 99)


def test_an_address_may_stop_being_a_members_while_its_handshakes_are_pending() -> None:
    pending = Pending[int](Admission(pending_each=1))
    assert [pending.add(number, "origin", is_near=number == 0) for number in range(3)] == [None, None, 1]


async def test_handshakes_go_on_when_executors_refuse_work() -> None:
    """They do from the end of the main thread, which a node on another thread outlives."""
    worker, done = HandshakeWorker(), asyncio.Queue[str]()
    worker._thread.shutdown()
    for _ in range(2):
        worker.submit(partial(done.put_nowait, "computed"), partial(done.put_nowait, "continued"), is_first=True)
        assert [await done.get(), await done.get()] == ["computed", "continued"]
