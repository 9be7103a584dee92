"""Releases of a small application that take turns on one store, in virtual time."""

from __future__ import annotations

import contextlib
import gc
import sys
from collections.abc import AsyncGenerator, Generator, Iterator
from types import ModuleType
from typing import Any

import pytest

from ringcast import Node
from ringcast.runtime.stores import MemoryStore

IMPORTS = """
import dataclasses, enum, itertools, msgspec, os, pydantic, typing
from dataclasses import dataclass, field
from typing import Any, NamedTuple, Optional, TypedDict
from ringcast import After, DurableActor, Every, job, stored_dict, stored_list
"""


@pytest.fixture(autouse=True)
def undeploy() -> Iterator[None]:
    yield
    gc.collect()  # so that no later node hosts the actors of a release


@contextlib.contextmanager
def imported(**sources: str) -> Generator[Any]:
    """Import modules from their sources, and yield the last. Forget them afterwards, as the end of a process would."""
    try:
        module = None
        for name, source in sources.items():
            module = sys.modules[name] = ModuleType(name)
            del vars(module)["__spec__"]  # from Python 3.15 on, a traceback warns of one that is None
            exec(compile(IMPORTS + source, name, "exec", dont_inherit=True), vars(module))
        yield module
    finally:
        for name in sources:
            sys.modules.pop(name, None)


@contextlib.asynccontextmanager
async def deployed(store: MemoryStore, **sources: str) -> AsyncGenerator[tuple[Node, Any]]:
    """Run a node with these modules. Yield it, and the last module."""
    with imported(**sources) as module:
        async with Node(discovery=[], hosts=list(sources), store=store) as node:
            yield node, module
