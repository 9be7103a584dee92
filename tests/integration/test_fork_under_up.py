"""A child that an actor forks under `ringcast up` ends on `terminate()`, and its node keeps running."""

import asyncio
import json
import multiprocessing
import signal
import subprocess
import sys
import time
import uuid
from pathlib import Path

import pytest

from ringcast import Actor, connect

pytestmark = pytest.mark.slow


def terminate_child(after: float) -> int | None:
    child = multiprocessing.get_context("fork").Process(target=time.sleep, args=(10,))
    child.start()
    if after:
        time.sleep(after)
    child.terminate()
    child.join()
    return child.exitcode


class ChildTerminator(Actor, name="forks.ChildTerminator", expose=True):
    async def fork(self, after: float) -> list[int | None]:
        return [terminate_child(after), await asyncio.to_thread(terminate_child, after)]


def test_a_forked_child_ends_on_terminate() -> None:
    cluster = uuid.uuid4().hex[:12]
    command = [sys.executable, "-m", "ringcast", "up", __name__, "--alone", "--json", "--cluster", cluster]
    with subprocess.Popen(command, cwd=Path(__file__).parents[2], stdout=subprocess.PIPE, text=True) as node:
        assert node.stdout is not None
        try:
            with connect(json.loads(node.stdout.readline())["address"], cluster=cluster) as client:
                for after in (0, 0, 0.2):
                    assert client.call(client.ref(ChildTerminator, 0).fork, after) == [-signal.SIGTERM] * 2
            assert node.poll() is None
        finally:
            node.terminate()
    assert node.returncode == 0
