"""The private names of Python and of libraries that ringcast uses; see ringcast/interpreter/README.md."""

from __future__ import annotations

import asyncio
import enum
import importlib
import ssl
import sys
import traceback
from collections.abc import Callable, Iterator
from typing import Any

import pydantic
import pytest

from ringcast import Actor, Node
from ringcast.interpreter.current_task import swap_by_protocol
from ringcast.runtime.activation.tasks import runner


class Model(pydantic.BaseModel): ...


def tls() -> ssl.SSLObject:
    return ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT).wrap_bio(ssl.MemoryBIO(), ssl.MemoryBIO(), server_hostname="x")


def module(name: str) -> Callable[[], object]:
    return lambda: importlib.import_module(name)


OWNERS: dict[str, Callable[[], object]] = {
    "_enter_task": module("asyncio.tasks"),
    "_leave_task": module("asyncio.tasks"),
    "_swap_current_task": module("asyncio.tasks"),
    "_get_running_loop": module("asyncio"),
    "_loop": asyncio.Lock,
    "_waiters": asyncio.Lock,
    "_log_traceback": lambda: asyncio.Task,
    "_fut_waiter": lambda: asyncio.Task,
    "_run": lambda: asyncio.Handle,
    "_set_result_unless_cancelled": module("asyncio.futures"),
    "_timeout": lambda: importlib.import_module("anyio._backends._asyncio").CancelScope,
    "_inline_cache_entries": module("opcode"),
    "_dataclass_getstate": module("dataclasses"),
    "_str": lambda: traceback.TracebackException(ValueError, ValueError(), None),
    "_sslobj": tls,
    "_value2member_map_": lambda: enum.Enum,
    "_exit_function": module("multiprocessing.util"),
    "_pid": lambda: importlib.import_module("multiprocessing.resource_tracker")._resource_tracker,
    "_stop": lambda: importlib.import_module("multiprocessing.resource_tracker")._resource_tracker,
    "getrefcount": lambda: sys,
    "__pydantic_core_schema__": lambda: Model,
    "__pydantic_decorators__": lambda: Model,
    "_SecretBase": module("pydantic.types"),
    "PydanticDescriptorProxy": module("pydantic._internal._decorators"),
    "__pydantic_fields_set__": Model,
    "__pydantic_extra__": Model,
    "__pydantic_private__": Model,
    "Factory": module("msgspec._core"),
    "_builtin_type": module("cloudpickle.cloudpickle"),
    "_RUNTIME_CONTEXT": module("opentelemetry.context"),
}


@pytest.mark.parametrize("name", OWNERS)
def test_a_private_name_exists(name: str) -> None:
    assert hasattr(OWNERS[name](), name)


@pytest.fixture
def loop() -> Iterator[asyncio.AbstractEventLoop]:
    loop = asyncio.SelectorEventLoop()
    yield loop
    loop.close()


@pytest.mark.parametrize("name", ["_selector", "_csock"])
def test_a_private_name_of_the_loop_exists(loop: asyncio.AbstractEventLoop, name: str) -> None:
    assert hasattr(loop, name)


def test_joblib_marks_an_aborted_job_as_aborting() -> None:
    parallel: Any = importlib.import_module("joblib").Parallel(n_jobs=1)
    parallel([])
    assert parallel._aborting is False


class Timed(Actor):
    async def expires(self) -> bool:
        try:
            async with asyncio.timeout(0) as scope:
                await asyncio.Event().wait()
        except TimeoutError:
            return True
        return scope.expired()


async def test_inline_turns_work_with_the_documented_switch_alone(
    ringcast_node: Node, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(runner, "swap_task", swap_by_protocol)
    task = asyncio.current_task()
    assert [await ringcast_node.ref(Timed, 1).expires() for _ in range(3)] == [True] * 3
    assert asyncio.current_task() is task
