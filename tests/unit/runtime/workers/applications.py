"""Real nodes for an application that a test has written to a file."""

from __future__ import annotations

import asyncio
import contextlib
import importlib
import sys
import uuid
from collections.abc import Callable, Generator
from pathlib import Path
from typing import Any
from unittest import mock

from ringcast import Node, NodeConfig
from ringcast.logger import recent_warnings
from tests.unit.runtime.places import new_cluster

MIB = 1 << 20


@contextlib.contextmanager
def imported(folder: Path, source: str) -> Generator[Any]:
    """Import some source as a module with a new name."""
    name = f"app_{uuid.uuid4().hex[:8]}"
    (folder / f"{name}.py").write_text(source)
    with mock.patch.object(sys, "path", [str(folder), *sys.path]):
        yield importlib.import_module(name)
        del sys.modules[name]


def node_for(app: Any, initializer: Any = None, **config: Any) -> Node:
    return Node(
        cluster=new_cluster(),
        discovery=[],
        hosts=[app],
        store="memory:",
        config=NodeConfig(**config),
        job_initializer=initializer,
    )


async def result_of(node: Node, function: Any, *args: object) -> Any:
    run: Any = await node.enqueue(function, *args)
    return await run.result()


async def until(holds: Callable[[], object]) -> None:
    """Wait for something that another process does."""
    async with asyncio.timeout(90):
        while not holds():  # noqa: ASYNC110
            await asyncio.sleep(0.02)


def times_warned(node: Node, words: str) -> int:
    """Return how often a node has logged a warning with these words."""
    return sum(warning.times for warning in recent_warnings(node.id) if words in warning.event)
