"""What `task_state` reads from the private parts of tasks and coroutines."""

from __future__ import annotations

import asyncio
import functools
from collections.abc import Iterator
from typing import Any

from ringcast.interpreter import task_state


async def test_an_exception_is_unretrieved_until_it_is_asked_for() -> None:
    async def fail() -> None:
        raise ValueError

    task = asyncio.create_task(fail())
    await asyncio.sleep(0)
    assert task_state.has_unretrieved_exception(task)
    task.exception()
    assert not task_state.has_unretrieved_exception(task)


async def test_a_coroutine_has_a_module_until_it_ends() -> None:
    coroutine = asyncio.sleep(0)
    assert task_state.module_of_coroutine(coroutine) == "asyncio.tasks"
    await coroutine
    assert task_state.module_of_coroutine(coroutine) is None


def test_a_generator_executes_only_during_its_step() -> None:
    def steps() -> Iterator[bool]:
        yield task_state.is_executing(generator)

    generator: Iterator[bool] = steps()
    assert next(generator)
    assert not task_state.is_executing(generator)


def test_only_an_undecorated_async_def_is_plain() -> None:
    async def plain() -> None: ...

    @functools.wraps(plain)
    async def wrapper() -> None: ...

    functions: list[Any] = [plain, wrapper, lambda: None, functools.partial(plain)]
    assert [task_state.is_plain_async_def(one) for one in functions] == [True, False, False, False]
