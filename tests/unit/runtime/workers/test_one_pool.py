"""Tasks and jobs share a node's pool, and pickles do not show where its modules are."""

from __future__ import annotations

import asyncio
import os
import signal
import subprocess
import sys
from pathlib import Path

import pytest

from tests.unit.runtime.workers.applications import imported, node_for, result_of, until

APPLICATION = """
import os, pathlib, time
from ringcast import job

FOLDER = pathlib.Path(__file__).parent

@job
def server():
    return os.getppid()

def wait():
    (FOLDER / "began").touch()
    while not (FOLDER / "end").exists():
        time.sleep(0.01)
    return os.getpid()
"""

PICKLING = """
import functools
from ringcast import Kept
from ringcast.runtime.workers.packing.arrays import ArraySharing, _copy
from ringcast.runtime.workers.packing.packer import MissingModule, Packer
from ringcast.runtime.workers.storage.files import Files

class Local: ...

packer = Packer("node", Files([]), print)
values = [functools.cache(lambda: 1), Local(), Kept("1.a.node"), ArraySharing(1), _copy, MissingModule]
pickled = packer.dump(values, classes={}).payload
assert b"runtime.workers.packing.packer" not in pickled and b"runtime.workers.kept" not in pickled, pickled
cached, _, kept, _, *named = packer.load(pickled)
assert (cached(), type(kept), named) == (1, Kept, [_copy, MissingModule])

# The release before names the other functions by their former modules.
from ringcast.runtime.workers.packing.functions import _cached
assert packer.load([b"cringcast.runtime.tasks.arrays\\n_copy\\n."]) is _copy
assert packer.load([b"cringcast.runtime.tasks.functions\\n_cached\\n."]) is _cached
# The next one names the placeholders by their own.
assert packer.load([b"cringcast.runtime.workers.packing.packer\\n_ref\\n."]) == packer._make_ref
"""


@pytest.mark.skipif(sys.platform == "win32", reason="Windows has neither a server nor SIGTERM")
async def test_a_task_has_the_server_of_the_jobs_and_outlasts_a_sigterm_to_both(tmp_path: Path) -> None:
    with imported(tmp_path, APPLICATION) as app:
        async with node_for(app, task_slots=1) as node:
            server = await result_of(node, app.server)
            assert await node.submit(os.getppid) == server
            worker = await node.submit(os.getpid)
            waiting = asyncio.ensure_future(node.tasks(retries=0).submit(app.wait))
            await until((tmp_path / "began").exists)
            os.kill(server, signal.SIGTERM)
            os.kill(worker, signal.SIGTERM)
            (tmp_path / "end").touch()
            assert await waiting == worker


def test_pickles_have_the_names_that_the_release_before_knows() -> None:
    subprocess.run([sys.executable, "-c", PICKLING], check=True, timeout=60)
