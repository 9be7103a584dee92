"""Lets Sentry's task factory wrap the coroutine of a workflow's task, without letting it create that task.

A workflow must create its tasks itself. They need a hash that is the same in each replay, and the engine must see each
one end, even if it is cancelled before Sentry's wrapper has started the user's coroutine. Sentry has no way to wrap a
coroutine alone. So its factory is called with a loop that never runs anything, and the wrapper is taken from the task
that it returns.
"""

import asyncio
from collections.abc import Coroutine
from typing import Any, cast


class InertLoop:
    """As much of an event loop as the constructor of a task needs. A task on it never starts."""

    def get_debug(self) -> bool:
        """Return False."""
        return False

    def is_running(self) -> bool:
        """Return False, so that not even an eager task starts."""
        return False

    def call_soon(self, *_: object, **__: object) -> None:
        """Drop the task's first step."""

    def call_exception_handler(self, _: object) -> None:
        """Ignore the complaint that the task is destroyed while it is pending."""


INERT_LOOP = cast("asyncio.AbstractEventLoop", InertLoop())


def is_sentrys(factory: object) -> bool:
    """Return whether a task factory is that of Sentry's asyncio integration."""
    return getattr(factory, "__module__", None) == "sentry_sdk.integrations.asyncio"


def wrapped_by_sentry(factory: Any, coro: Coroutine[Any, Any, Any]) -> tuple[Any, str]:
    """Return the coroutine in which Sentry's `factory` would run `coro`, and the name that it would give the task."""
    unused_task: asyncio.Task[Any] = factory(INERT_LOOP, coro)
    return unused_task.get_coro(), unused_task.get_name()
