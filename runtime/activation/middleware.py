"""Middleware: the application's functions that run around each of its handlers, from ``Node(middleware=[…])``.

`Call` and `Proceed` are public, and pickled code names them by this module. So it must not move.
"""

from __future__ import annotations  # noqa: TID251 - It keeps the public signatures readable.

import inspect
from collections.abc import Awaitable, Callable, Iterable
from functools import partial
from typing import TYPE_CHECKING, Any, Protocol

from ringcast.errors import ConfigError
from ringcast.interpreter.task_state import is_plain_async_def

from ...actors.actor import Actor
from ...actors.signatures import signature
from .context.activation_context import ActivationContext, caller_of
from .messages.envelope import Envelope
from .turns.handlers import Invoke

if TYPE_CHECKING:
    from ringcast.security.identity import Identity

    from .cell import Cell


class Call:
    """A call that is about to be handled, as a middleware sees it: ``async def f(call: Call, proceed: Proceed)``."""

    __slots__ = ("_cell", "_envelope")

    def __init__(self, cell: Cell, envelope: Envelope) -> None:
        """Describe a message of an activation. Only the runtime creates calls."""
        self._cell = cell
        self._envelope = envelope

    @property
    def actor(self) -> type[Actor]:
        """The actor's class."""
        return self._cell.actor_class.actor.cls

    @property
    def key(self) -> Any:
        """The key of a keyed actor; the name of a spawned one."""
        return ActivationContext(self._cell).key

    @property
    def method(self) -> str:
        """The handler's name."""
        return self._envelope.message.name

    @property
    def args(self) -> tuple[Any, ...]:
        """The positional arguments."""
        return tuple(self._envelope.args)

    @property
    def kwargs(self) -> dict[str, Any]:
        """The keyword arguments."""
        return dict(self._envelope.kwargs or {})

    @property
    def caller(self) -> Identity | None:
        """The client or HTTP user that made the call; None for calls from inside the cluster."""
        return caller_of(self._envelope)

    def __repr__(self) -> str:
        """Show the actor and the method."""
        return f"<call {self._cell.name}.{self.method}>"


class Proceed(Protocol):
    """The second argument of a middleware, which runs the rest of the call."""

    def __call__(self) -> Awaitable[Any]:
        """Run the later middleware and the handler, and give the result. A stream gives None, after its last item."""
        ...


Middleware = Callable[[Call, Proceed], Awaitable[Any]]


def checked_middleware(given: Iterable[Middleware]) -> tuple[Middleware, ...]:
    """Return the functions of a ``middleware=`` argument.

    Raises:
        ConfigError: If it is not a list of async functions with two parameters.
    """
    if not isinstance(given, Iterable):
        raise ConfigError(f"Node(middleware={given!r:.200}): it takes a list of functions")
    functions = tuple(given)
    for function in functions:
        if not _can_be_middleware(function):
            raise ConfigError(f"Node(middleware=…): {function!r} is not an `async def` that takes (call, proceed)")
    return functions


def _can_be_middleware(function: Any) -> bool:
    """Return whether something takes two arguments and may return an awaitable. Callable objects are trusted to."""
    try:
        signature(function).bind(None, None)
    except TypeError, ValueError:
        return False
    if inspect.isasyncgenfunction(function) or inspect.isclass(function):
        return False
    return not inspect.isfunction(function) or inspect.iscoroutinefunction(function)


def around(invoke: Invoke, middleware: Middleware) -> Invoke:
    """Wrap `invoke` in one middleware. Hooks, and the actors behind ringcast's shared objects, are not intercepted."""

    async def call_when_awaited(call: Call, proceed: Proceed) -> Any:
        return await middleware(call, proceed)

    # None of the application's code may run before the turn's coroutine is awaited. Only a plain `async def` is sure
    # to keep to that, so anything else gets a wrapper.
    create_coroutine = middleware if is_plain_async_def(middleware) else call_when_awaited

    def invoke_with_middleware(cell: Cell, envelope: Envelope) -> Awaitable[Any]:
        # Hooks and the runtime's own messages have no `attribute`.
        if envelope.message.attribute is None or not cell.actor_class.traits.is_intercepted:
            return invoke(cell, envelope)
        return create_coroutine(Call(cell, envelope), partial(invoke, cell, envelope))

    return invoke_with_middleware
