"""The watchdog outlives what it finds in the frames of a thread that is running."""

from __future__ import annotations

import subprocess
import sys
import threading
import time

import pytest

from ringcast import Actor, CallError, NodeConfig
from ringcast.runtime.simulation.substitutes import Log
from ringcast.testing import cluster, run


class Till(Actor):
    async def count(self, seconds: float) -> None:
        time.sleep(seconds)  # noqa: ASYNC251


def no_frame() -> dict[int, object]:
    return {threading.get_ident(): object()}


def failing() -> dict[int, object]:
    raise RuntimeError("the frames have changed")


@pytest.mark.parametrize(("frames", "errors"), [(no_frame, 0), (failing, 1)])
def test_a_stuck_node_is_still_given_up(frames: object, errors: int, monkeypatch: pytest.MonkeyPatch) -> None:
    async def main() -> None:
        async with cluster(1, config=NodeConfig(stuck_after=3)) as c:
            with monkeypatch.context() as patch:
                patch.setattr(sys, "_current_frames", frames)
                await c.ref(Till, "front").count(2)
            assert sum("could not check" in entry.event for entry in c.sim.log) == errors
            with pytest.raises(CallError):
                await c.ref(Till, "front").count(4)

    run(main)


def test_a_stuck_node_is_given_up_while_neither_frames_nor_log_work(monkeypatch: pytest.MonkeyPatch) -> None:
    def refuse(*_: object, **__: object) -> None:
        raise OSError("the log's disk is full")

    async def main() -> None:
        async with cluster(1, config=NodeConfig(stuck_after=3)) as c:
            with monkeypatch.context() as patch:
                patch.setattr(sys, "_current_frames", failing)
                patch.setattr(Log, "error", refuse)
                patch.setattr(Log, "critical", refuse)
                with pytest.raises(CallError):
                    await c.ref(Till, "front").count(4)

    run(main)


LOOKS_AT_A_BUSY_LOOP = """
import asyncio, gc, threading, time
from ringcast.interpreter.frames import frames_of_thread
from ringcast.runtime.node.watchdog import Watchdog

def descend(levels):
    return descend(levels - 1) if levels else time.sleep(0)

def descend_otherwise(levels, a=1, b=2, c=3):
    return descend_otherwise(levels - 1) if levels else time.sleep(0)

def collecting(phase, _):  # like a finalizer that closes a socket
    if threading.current_thread().name == "looker":
        time.sleep(0.0001)

async def main():
    watchdog = Watchdog("n", 600, 600, print)
    watchdog.start(asyncio.get_running_loop())
    stacks = []
    loop = threading.get_ident()
    looker = threading.Thread(target=lambda: [stacks.append(frames_of_thread(loop)) for _ in range(100)], name="looker")
    gc.callbacks.append(collecting)
    gc.set_threshold(1)
    looker.start()
    while looker.is_alive():
        descend(30), descend_otherwise(7)
    watchdog.stop()
    print(len(stacks), {frames[-1].f_code.co_name for frames in stacks}, gc.isenabled())

asyncio.run(main())
"""


@pytest.mark.slow
@pytest.mark.thorough
def test_garbage_collections_during_a_look_do_not_crash_the_process() -> None:
    done = subprocess.run([sys.executable, "-c", LOOKS_AT_A_BUSY_LOOP], capture_output=True, text=True, timeout=300)
    assert (done.returncode, done.stdout) == (0, "100 {'<module>'} True\n"), done.stderr
