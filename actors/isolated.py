"""Code in a process of its own: the handle `Isolated`, and the limits of the class keyword ``isolated``.

`runtime.isolation` implements both.
"""

from abc import ABC, abstractmethod
from collections.abc import AsyncGenerator, Callable, Iterable, Mapping
from typing import TYPE_CHECKING, Concatenate, NoReturn, cast

from ringcast.errors import CodecError, ConfigError

from .methods import method_of
from .provided import needs_of

if TYPE_CHECKING:
    from .actor import Actor

USE_ISOLATE = "remove isolated=True, and move the blocking code into an object of `await self.context.isolate(…)`"
"""The advice for whatever an isolated actor cannot do."""


class NeedsRingcast013:
    """An attribute of each isolated class. The release before names it when it cannot load one. Until 0.14."""


class Isolated[T](ABC):
    """An object in a process that is linked to an actor; see `Context.isolate`.

    Calls run one at a time, in order, in the main thread of the process. Arguments and results are copied, and a
    `Kept` among the arguments arrives as its value. The handle cannot be sent or stored.
    """

    @abstractmethod
    async def call[**P, R](self, function: Callable[Concatenate[T, P], R], /, *args: P.args, **kwargs: P.kwargs) -> R:
        """Run ``function(the_object, *args, **kwargs)`` in the process, and return its result or raise its exception.

        For a method, the object's own of that name runs: ``call(Driver.read)`` does what ``driver.read()`` does.

        If the caller is cancelled, a call that has begun still runs to its end, and the next one waits for it.

        Raises:
            CallTimeout: If it runs for longer than ``call_timeout``. The process is killed, and the actor fails.
            WorkerLost: If the process has died, which also fails the actor, or has been closed.
            CodecError: If the function, an argument or the result cannot be pickled.
        """

    @abstractmethod
    def stream[**P, R](
        self, function: Callable[Concatenate[T, P], Iterable[R]], /, *args: P.args, **kwargs: P.kwargs
    ) -> AsyncGenerator[R]:
        """Iterate over the generator that ``function(the_object, *args, **kwargs)`` returns.

        Each item is computed when it is requested, and counts as a `call`. Leaving the loop closes the generator.
        """

    @abstractmethod
    async def aclose(self) -> None:
        """End the process without failing the actor, and wait until it is gone. It is safe to call this repeatedly."""

    def __reduce__(self) -> NoReturn:
        """Refuse to be copied."""
        raise CodecError("an Isolated cannot be sent or stored, as it ends with its actor: use that actor's ref")


def check_isolation(factory: object, call_timeout: object, env: object) -> None:
    """Check the arguments of `Context.isolate`, and raise `TypeError` or `ConfigError` for a wrong one."""
    if not callable(factory):
        raise TypeError(f"context.isolate takes a class or a function that creates the object, not {factory!r:.100}")
    is_duration = isinstance(call_timeout, int | float) and not isinstance(call_timeout, bool) and call_timeout > 0
    if call_timeout is not None and not is_duration:
        raise ConfigError(f"isolate(call_timeout={call_timeout!r}): it takes seconds greater than 0, or None")
    if env is None:
        return
    if not isinstance(env, Mapping):
        raise ConfigError(f"isolate(env=…): it takes a dict of names and values, not a {type(env).__name__}")
    for name, value in cast("Mapping[object, object]", env).items():
        # The value may be a secret, so the error leaves it out.
        if not (isinstance(name, str) and isinstance(value, str)) or not name or "=" in name or "\0" in name + value:
            raise ConfigError(f"isolate(env={{{name!r}: …}}): it takes a variable's name and its value, both as str")


def check_isolated_class(cls: type[Actor]) -> None:
    """Raise `TypeError` if a class with ``isolated=True`` has or inherits something that needs the node's process."""
    if (what := _unfit_feature(cls)) is not None:
        raise TypeError(f"class {cls.__qualname__} has isolated=True, so it cannot {what}: {USE_ISOLATE}")


def _unfit_feature(cls: type[Actor]) -> str | None:
    if cls.__is_durable__:
        return "be a DurableActor, whose state its node saves"
    if cls.__is_supervisor__:
        return "be a Supervisor, whose children its node keeps"
    if needs := needs_of(cls):
        return f"use provided({needs[0]}), whose value stays in the node's process"

    attributes = {name: value for base in reversed(cls.__mro__) for name, value in vars(base).items()}
    for name, value in attributes.items():
        method = None if name.startswith("_") else method_of(name, value)
        if method is None:
            continue
        for option in ("reentrant", "background", "cancellable", "resumable"):
            if getattr(method.options, option):
                return f"have {name} with {option}=True, because its process runs one turn at a time, to its end"
        if method.streams and method.options.read_only:
            return f"have the read_only stream {name}, because its process runs one turn at a time"
    return None
