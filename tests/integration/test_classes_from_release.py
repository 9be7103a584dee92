"""A class that the release before sends by value runs on this code, although it lacks what was added since.

Its declarations are unpickled without their constructors. So a new attribute of one needs a default in its class.
"""

from __future__ import annotations

import asyncio
import decimal
import os
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest

from ringcast import Node, NodeConfig
from tests.released.check import RELEASES, extract
from tests.servers import postgresql_server
from tests.unit.runtime.places import new_cluster

pytestmark = pytest.mark.slow

NOTEBOOK = Path(__file__).with_name("notebook_of_release.py")


@pytest.fixture
def store() -> Iterator[str]:
    """PostgreSQL, because no other store has ``ringcast_send``."""
    with postgresql_server() as server:
        yield server.address


@pytest.mark.thorough
async def test_every_kind_of_declaration_works_on_an_upgraded_worker(store: str, tmp_path: Path) -> None:
    source = await asyncio.to_thread(extract, RELEASES[-1], tmp_path / "release")
    worker = Node(
        cluster=new_cluster(),
        listen="127.0.0.1:0",
        discovery=[],
        store=store,
        labels={"role": "worker"},
        provide={decimal.Context: lambda: decimal.Context(prec=7)},
        config=NodeConfig(profile="wan", task_slots=1),
    )
    async with worker:
        # With -c, the classes have no file from which the worker could import them.
        command = [sys.executable, "-c", NOTEBOOK.read_text("utf-8"), worker.cluster, worker.address, store]
        variables = os.environ | {"PYTHONPATH": str(source), "RINGCAST_LOG": "error"}
        output = await asyncio.to_thread(
            subprocess.check_output, command, cwd=source, env=variables, text=True, timeout=300
        )
        assert output.strip() == worker.id
