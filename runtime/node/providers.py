"""`Providers`: opens and closes the values that a node supplies to its actors; see `actors.provided`.

Each provider has a task of its own, in which it is called, entered and exited. anyio's task groups and the sessions
built on them require that, and the tasks that a library starts there belong to no actor.
"""

import asyncio
import contextlib
import inspect
import sys
from collections.abc import Callable, Mapping
from contextlib import AbstractAsyncContextManager, AbstractContextManager, AsyncExitStack
from contextvars import Context
from typing import Any, cast, get_origin

from ringcast.errors import NOT_SENT, ConfigError, NodeStopped
from ringcast.logger import get_logger

from ...actors.provided import Provided, dependency_name
from ...actors.signatures import signature

Provider = Callable[[], object]

REOPEN_TIMEOUT = 5.0
"""Seconds that a provider may take to close before it is opened again."""


def checked_providers(provide: object) -> dict[str, Provider]:
    """Validate the option ``provide``, and return its providers by the names of their types, in order.

    Raises:
        ConfigError: If a key is not a type, or a value cannot be called without arguments.
    """
    if not isinstance(provide, Mapping):
        raise ConfigError(f"provide={type(provide).__name__}: it takes a dict, such as {{AsyncEngine: open_engine}}")
    providers: dict[str, Provider] = {}
    for key, provider in cast("Mapping[object, object]", provide).items():
        name = dependency_name(key)
        if name is None:
            raise ConfigError(f"provide has the key {key!r:.100}: a key is a class, a protocol or a NewType")
        if name in providers:
            raise ConfigError(f"provide has two types that are both called {name}: rename one")

        is_value = (get_origin(key) or key) in type(provider).__mro__[:-1]  # a sessionmaker is a callable value
        if is_value or not callable(provider) or _is_context_manager(provider):
            raise ConfigError(
                f"the provider of {name} is an object of type {type(provider).__name__}, and has to be a function: "
                f"give the function without calling it, or `lambda: value` for a value that exists"
            )
        try:
            with contextlib.suppress(ValueError):  # some built-in classes have no signature
                signature(provider).bind()
        except TypeError as error:
            raise ConfigError(
                f"the provider of {name} is called without arguments ({error}): use a lambda or functools.partial. "
                f"It can get an earlier provider's value with node.provided(…)"
            ) from None
        providers[name] = provider
    return providers


class Providers:
    """The providers of one instance of a node.

    Attributes:
        values: The values of the providers that are open, by the names of their types.
    """

    def __init__(self, providers: Mapping[str, Provider], node_id: str, on_lost: Callable[[], object]) -> None:
        """Open nothing yet. `on_lost` is called if an open provider is cancelled, as by its own failing task group."""
        self.values = Provided(self.reopen)
        self._providers = providers
        self._node_id = node_id
        self._on_lost = on_lost
        self._held: dict[str, tuple[asyncio.Task[None], asyncio.Event]] = {}
        """For each provider that was called: its task, and the event that makes it close."""
        self._reopening: dict[str, asyncio.Task[None]] = {}
        self._closed: set[str] = set()
        """The providers that were closed to be opened again. Their old values stay until there are new ones."""
        self._is_closing = False

    async def open(self) -> None:
        """Open the providers in order. Call `close` afterwards, also after an error.

        Raises:
            ConfigError: If a provider fails.
        """
        for name in self._providers:
            try:
                await self._open(name)
            except Exception as error:
                raise ConfigError(
                    f"node {self._node_id} cannot start, because the provider of {name} has failed: "
                    f"{type(error).__name__}: {error}"
                ) from error

    async def reopen(self, name: str, failed: object) -> object:
        """See `Context.reopen`. The attempt goes on if its caller is cancelled."""
        if name not in self._providers:
            has = ", ".join(self._providers) or "nothing"
            raise ConfigError(f"node {self._node_id} does not provide {name}; Node(provide=…) gives it {has}")

        # If the failed value has been replaced already, the caller just gets the new one.
        is_due = failed is None or failed is self.values.get(name) or name in self._closed
        if is_due and name not in self._reopening and not self._is_closing:
            task = asyncio.create_task(self._reopen(name), context=Context())
            self._reopening[name] = task
            task.add_done_callback(lambda _: self._forget_attempt(name))

        attempt = self._reopening.get(name)
        if attempt is not None:
            await asyncio.wait([attempt])  # unlike a plain await, this does not pass a cancellation on
            if not attempt.cancelled():
                attempt.result()

        if self._is_closing:
            raise NodeStopped(
                f"{name} is not opened again, because node {self._node_id} is stopping", certainty=NOT_SENT
            )
        return self.values[name]

    async def close(self, max_wait: float) -> None:
        """Close the providers in reverse order. One that takes more than `max_wait` seconds is cancelled."""
        self._is_closing = True
        for attempt in self._reopening.values():
            attempt.cancel()
        for name in reversed(list(self._held)):
            await self._close(name, max_wait, "drain_timeout")
            self.values.pop(name, None)

    async def _open(self, name: str) -> None:
        opened: asyncio.Future[None] = asyncio.get_running_loop().create_future()
        closing = asyncio.Event()
        task = asyncio.create_task(self._hold(name, opened, closing), name=f"provider of {name}")
        self._held[name] = task, closing
        try:
            await opened
        except asyncio.CancelledError:
            task.cancel()
            raise

    async def _close(self, name: str, max_wait: float, limit: str) -> None:
        task, closing = self._held[name]
        closing.set()
        await asyncio.wait([task], timeout=max_wait)
        if not task.done():
            self._log(f"a provider has not closed within {limit}, and is cancelled", name)
            task.cancel()

    async def _reopen(self, name: str) -> None:
        self._closed.add(name)
        await self._close(name, REOPEN_TIMEOUT, f"{REOPEN_TIMEOUT:g} s")
        await self._open(name)
        self._closed.remove(name)
        get_logger("ringcast").info("a provider was opened again", node=self._node_id, provides=name)

    def _forget_attempt(self, name: str) -> None:
        attempt = self._reopening.pop(name)
        if not attempt.cancelled():
            attempt.exception()  # keeps asyncio from logging it if all callers have gone

    async def _hold(self, name: str, opened: asyncio.Future[None], closing: asyncio.Event) -> None:
        """Open a provider, report that through `opened`, and keep it open until `closing` is set."""
        try:
            async with AsyncExitStack() as stack:
                self.values[name] = await _opened(self._providers[name], stack)
                if not opened.done():
                    opened.set_result(None)
                try:
                    await closing.wait()
                except asyncio.CancelledError:  # `asyncio.run` ends, or a task group of the provider has failed
                    self._on_lost()
                    await closing.wait()  # the actors stop first, unless the task group insists
        except Exception as error:
            if opened.done():
                self._log("a provider has failed", name, exc_info=error)
            else:
                opened.set_exception(error)
        finally:
            # A provider that is being reopened keeps its value, and a later opening has a value of its own.
            if name not in self._closed and self._held[name][1] is closing:
                self.values.pop(name, None)
            opened.cancel()

    def _log(self, what: str, name: str, **more: object) -> None:
        get_logger("ringcast").error(what, node=self._node_id, provides=name, **more)


async def _opened(provider: Provider, stack: AsyncExitStack) -> object:
    """Call a provider and return its value. A context manager is entered on `stack`."""
    made = _as_manager(provider())
    if inspect.isawaitable(made) and not _is_context_manager(made):
        made = await made
    return await _entered(made, stack) if _is_context_manager(made) else made


def _as_manager(made: Any) -> object:
    """Return a generator, which is to yield once, as a context manager, and anything else as it is."""
    if inspect.isasyncgen(made):
        return contextlib.asynccontextmanager(lambda: made)()
    return contextlib.contextmanager(lambda: made)() if inspect.isgenerator(made) else made


async def _entered(manager: Any, stack: AsyncExitStack) -> object:
    """Enter a context manager and return its value. An object that gives None when entered is its own value."""
    is_async = hasattr(manager, "__aenter__")
    value: object = await stack.enter_async_context(manager) if is_async else stack.enter_context(manager)
    return manager if value is None and manager.__class__.__module__ != "contextlib" else value


def _is_context_manager(value: object) -> bool:
    """Return whether entering `value` opens it. Entering a lock would take it, and a mock would give another mock."""
    mock = sys.modules.get("unittest.mock")
    if mock is not None and isinstance(value, mock.NonCallableMock):
        return False
    is_lock = any(base.__module__ in ("asyncio.locks", "threading", "_thread") for base in type(value).__mro__)
    return isinstance(value, (AbstractAsyncContextManager, AbstractContextManager)) and not is_lock
