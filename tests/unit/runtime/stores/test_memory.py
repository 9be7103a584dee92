"""What is special about a store in memory."""

from __future__ import annotations

import subprocess
import sys

FORKED = """
import asyncio, os
from ringcast.runtime.stores import MemoryStore

store = MemoryStore()
before = asyncio.run(store.open())
child = os.fork()
after = asyncio.run(store.open())
if not child:
    os._exit(after == before)
assert after == before
raise SystemExit(os.waitstatus_to_exitcode(os.waitpid(child, 0)[1]))
"""


def test_a_copy_that_a_fork_makes_is_another_store() -> None:
    """As when a server makes a node and forks its workers: the nodes would believe that they share it."""
    assert subprocess.run([sys.executable, "-c", FORKED], check=False).returncode == 0
