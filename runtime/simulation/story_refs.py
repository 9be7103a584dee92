"""Actor refs that a story (a simulated test) can call from its own loop.

An ordinary ref works only on its node's loop. These refs forward each call to the node's process and await the result.
Refs in a result are converted too, also inside lists, tuples, dicts and sets.
"""

import asyncio
from collections.abc import AsyncIterator, Awaitable, Callable
from typing import Any, cast

from ...actors.messages import Message
from ...actors.ref import ActorRef, working_actors
from ...actors.run_handle import RunHandle
from ...actors.verbs import tell
from ..clients.client import Client
from ..node.node import Node
from .machine import Process

_COLLECTIONS: dict[object, Callable[[list[Any]], Any]] = {list: list, tuple: tuple, set: set, frozenset: frozenset}


class RemoteFuture(asyncio.Future[Any]):
    """The future of a call that runs in another process; cancelling it cancels the call."""

    number = 0


class ForwardingCaller:
    """The `Caller` of a story's refs, which forwards every operation to a node's process."""

    def __init__(self, node: Node | Client, process: Process) -> None:
        """Forward calls to a node or client, which runs in `process`."""
        self._node = node
        self._process = process

    # ---- Caller --------------------------------------------------------------------------------------

    def ask(self, ref: ActorRef, message: Message, args: tuple[Any, ...], kwargs: dict[str, Any]) -> RemoteFuture:
        method = getattr(self.own(ref), message.name)

        async def ask() -> Any:
            return self.wrap_refs(await method(*args, **kwargs))

        return self.do(ask)

    def abandon(self, number: int) -> None:
        """Do nothing: cancelling the `RemoteFuture` has already cancelled the call."""

    def stream(
        self, ref: ActorRef, message: Message, args: tuple[Any, ...], kwargs: dict[str, Any]
    ) -> AsyncIterator[Any]:
        method = getattr(self.own(ref), message.name)
        return ForwardedStream(self, lambda: method(*args, **kwargs))

    def tell(self, ref: ActorRef, message: Message, args: tuple[Any, ...], kwargs: dict[str, Any]) -> Awaitable[None]:
        method = getattr(self.own(ref), message.name)

        async def told() -> None:
            await tell(method, *args, **kwargs)

        return self.do(told)

    async def watch(self, ref: ActorRef, notice: Callable[[str], None]) -> Callable[[], None]:
        here = asyncio.get_running_loop()
        own = self.own(ref)

        async def watch() -> Callable[[], None]:
            return await own._caller.watch(own, lambda reason: _later(here, notice, reason))

        end: Callable[[], None] = await self.do(watch)
        return lambda: _later(self._process.app, end)

    def working_actors(self, ref: ActorRef) -> int:
        return working_actors(self.own(ref))

    # ---- forwarding ----------------------------------------------------------------------------------

    def do(self, work: Callable[[], Any]) -> RemoteFuture:
        """Call and await `work` in the node's process."""
        answer = RemoteFuture(loop=asyncio.get_running_loop())
        self._process.ask(work, answer)
        return answer

    def own(self, ref: ActorRef) -> ActorRef:
        """Return the node's own ref of the same actor."""
        caller = self._node._classes.ref_by_name(ref._type_name, ref._key, ref._node)._caller  # a pool has its own
        return type(ref)(caller, ref._type_name, ref._key, ref._node, ref._options)

    def wrap_refs[T](self, value: T) -> T:
        """Return `value` with the node's refs replaced by forwarding refs."""
        return cast(T, self._wrapped(value))

    def _wrapped(self, value: Any) -> Any:
        if isinstance(value, ActorRef):
            return type(value)(self, value._type_name, value._key, value._node, value._options)
        if isinstance(value, RunHandle):
            return cast("Any", value)._through(self._wrapped(value._ref))
        kind = _kind(value)
        if kind in _COLLECTIONS:
            return _COLLECTIONS[kind]([self._wrapped(part) for part in value])
        if kind is dict:
            return {self._wrapped(key): self._wrapped(part) for key, part in value.items()}
        return value


class ForwardedStream:
    """A streamed reply, read in the node's process item by item."""

    def __init__(self, forwarder: ForwardingCaller, begin: Callable[[], AsyncIterator[Any]]) -> None:
        """Wrap a stream; `begin` opens it when the first item is requested."""
        self._forwarder = forwarder
        self._begin = begin
        self._items: AsyncIterator[Any] | None = None

    def __aiter__(self) -> ForwardedStream:
        return self

    async def __anext__(self) -> Any:
        found = await self._forwarder.do(self._next)
        if found is None:
            raise StopAsyncIteration
        return found[0]

    async def aclose(self) -> None:
        """Close the stream."""
        await self._forwarder.do(self._close)

    async def _next(self) -> tuple[Any] | None:
        if self._items is None:
            self._items = self._begin()
        try:
            return (self._forwarder.wrap_refs(await anext(self._items)),)
        except StopAsyncIteration:
            return None

    async def _close(self) -> None:
        close = getattr(self._items, "aclose", None)
        if close is not None:
            await close()


class StoryFinder:
    """Stands in for the `Finder` of a node or client, and forwards `find`, `count` and `read` to its process."""

    def __init__(self, forwarder: ForwardingCaller, party: Node | Client) -> None:
        """Forward to `party`."""
        self._forwarder = forwarder
        self._party = party

    def find(self, *args: Any) -> AsyncIterator[Any]:
        return ForwardedStream(self._forwarder, lambda: self._party._open("finder").find(*args))

    async def count(self, *args: Any) -> Any:
        return await self._forwarder.do(lambda: self._party._open("finder").count(*args))

    async def read(self, ref: Any) -> Any:
        return await self._forwarder.do(lambda: self._party.read(ref))


def _kind(value: object) -> object:
    return type(value)


def _later(loop: asyncio.AbstractEventLoop, function: Callable[..., object], *args: Any) -> None:
    if not loop.is_closed():
        loop.call_soon_threadsafe(function, *args)
