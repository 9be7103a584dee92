"""The types of `Context.tasks`. They are protocols, because this package cannot import the runtime's `Tasks`."""

import asyncio
from collections.abc import AsyncIterable, Awaitable, Callable, Generator, Iterable
from concurrent.futures import Executor
from typing import Any, Literal, Protocol, Self, TypedDict, overload

from .placement import Device, Labels, Local, Ring


class TaskKeywords(TypedDict, total=False):
    """The keywords of `Node.tasks` and `task`, except for ``keep``."""

    slots: int
    memory: int
    on: Ring | Labels | Device | Local
    timeout: float | None
    retries: int
    retry_on: type[BaseException] | tuple[type[BaseException], ...]
    priority: int


class MapResults[R](Protocol):
    """The results of `ActorTasks.map`; see `Results`."""

    def __await__(self) -> Generator[Any, None, list[R]]:
        """Return the remaining results as a list."""
        ...

    def __aiter__(self) -> Self:
        """Return the iterator itself."""
        ...

    async def __anext__(self) -> R:
        """Return the next result."""
        ...

    async def __aenter__(self) -> Self:
        """Return the results."""
        ...

    async def __aexit__(self, *exc_info: object) -> None:
        """Cancel the remaining tasks."""

    async def aclose(self) -> None:
        """Cancel the remaining tasks."""


class ActorTasks(Protocol):
    """The `Tasks` of an actor. Kept values are untyped here."""

    @overload
    def submit[**P, R](
        self, fn: Callable[P, Awaitable[R]], /, *args: P.args, **kwargs: P.kwargs
    ) -> asyncio.Task[R]: ...
    @overload
    def submit[**P, R](self, fn: Callable[P, R], /, *args: P.args, **kwargs: P.kwargs) -> asyncio.Task[R]: ...

    @overload
    def map[T, R](
        self,
        fn: Callable[[T], Awaitable[R]],
        items: Iterable[T] | AsyncIterable[T],
        /,
        *,
        ordered: bool = True,
        return_exceptions: Literal[False] = False,
        progress: bool | str = False,
    ) -> MapResults[R]: ...
    @overload
    def map[T, R](
        self,
        fn: Callable[[T], R],
        items: Iterable[T] | AsyncIterable[T],
        /,
        *,
        ordered: bool = True,
        return_exceptions: Literal[False] = False,
        progress: bool | str = False,
    ) -> MapResults[R]: ...
    @overload
    def map[T](
        self,
        fn: Callable[[T], object],
        items: Iterable[T] | AsyncIterable[T],
        /,
        *,
        ordered: bool = True,
        return_exceptions: bool,
        progress: bool | str = False,
    ) -> MapResults[Any]: ...

    async def put(self, value: object) -> Any:
        """See `Node.put`."""

    def executor(
        self,
        max_workers: int | None = None,
        *,
        initializer: Callable[..., object] | None = None,
        initargs: Iterable[object] = (),
        max_tasks_per_child: int | None = None,
    ) -> Executor:
        """See `Node.executor`."""
        ...
