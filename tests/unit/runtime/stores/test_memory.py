"""Behavior specific to the in-memory store."""

from __future__ import annotations

import subprocess
import sys

from ringcast.stores import MemoryStore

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
    """Workers forked after a node was created must not appear to share its store."""
    assert subprocess.run([sys.executable, "-c", FORKED], check=False).returncode == 0


def test_a_subclass_may_have_a_method_named_enqueued() -> None:
    class Counting(MemoryStore):
        def enqueued(self) -> int:
            return 3

    assert Counting().enqueued() == 3
