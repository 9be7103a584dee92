"""`ProcessCaller`: the `Caller` of the refs in an isolated actor's process.

Each call is an operation of `own_node`, which the node makes with its own ref. One that belongs to the running turn
inherits that turn's deadline, chain and trace there.

Calls, timers and log lines share the socket of the turns, so all of them reach the node before the result of their
turn. The process writes with blocking calls, because a handler may block right after it has sent something.

Rejected: the socket and threads of `own_node`, with which a result could overtake a `submit` or a timer.
"""

import asyncio
import functools
import itertools
from collections import deque
from collections.abc import AsyncIterator, Awaitable, Callable, Coroutine, Generator
from typing import Any, NoReturn, cast

from ringcast.interpreter.event_loop import running_loop

from ....actors.actor import Actor, ActorType, imported_type, type_of_copy
from ....actors.isolated import USE_ISOLATE
from ....actors.messages import Message
from ....actors.naming import find_class, original_names, provisional_classes
from ....actors.ref import POOL, ActorRef, UnknownRef, ref_class
from ....actors.turn import new_chain
from ...workers.kept import fetchers
from ...workers.own_node import call_frames, node_line
from ...workers.own_node.call_frames import CallReply
from ...workers.own_node.node_line import NO_STREAM, Operation, OwnActor, forwarded_turn, parts_of
from ...workers.packing.packer import Packer
from ..actor_protocol import OPERATION
from ..streams import IsolatedStream


class PendingOperation(asyncio.Future[Any]):
    """The `PendingCall` of an operation."""

    number: int


class ProcessCaller:
    """The `Caller` of one process's refs, and the `ValueFetcher` of its `Kept` handles.

    Attributes:
        packer: Loads refs that are bound to this caller.
    """

    def __init__(self, packer: Packer, send: Callable[[tuple[Any, ...]], None]) -> None:
        self.packer = Packer(packer.node, packer.files, self.ref_by_name)
        self.packer.scripts = packer.scripts
        self._send = send
        self._loop: asyncio.AbstractEventLoop | None = None
        self._carried_names = frozenset[str]()
        self._numbers = itertools.count(-1, -1)
        """The node keeps these together with the positive numbers of the process's `own_node`."""
        self._pending: dict[int, PendingOperation] = {}
        self._ref_classes: dict[str, type[ActorRef]] = {POOL: UntypedRef}

    def start(self, carried_names: frozenset[str]) -> None:
        """Take calls on the running loop."""
        self._loop = asyncio.get_running_loop()
        self._carried_names = carried_names
        fetchers[self] = None

    def ref_by_name(self, name: str, key: Any, node: str | None) -> ActorRef:
        """Return a ref. It has the methods of its class, if this process has that."""
        if name not in self._ref_classes and (actor := _known_type(name)) is not None:
            self._ref_classes[name] = ref_class(actor)
        return self._ref_classes.get(name, UntypedRef)(self, name, key, node)

    # ---- the protocol `Caller` -------------------------------------------------------------------

    def ask(self, ref: ActorRef, message: Message, args: tuple[Any, ...], kwargs: dict[str, Any]) -> PendingOperation:
        return self._begin((node_line.CALL, NO_STREAM, parts_of(ref), message.name, args, kwargs))

    def abandon(self, number: int) -> None:
        if self._pending.pop(number, None) is not None:
            self._send((OPERATION, (call_frames.FORGET, number, None)))

    def tell(self, ref: ActorRef, message: Message, args: tuple[Any, ...], kwargs: dict[str, Any]) -> Awaitable[None]:
        return self.run((node_line.TELL, NO_STREAM, parts_of(ref), message.name, args, kwargs))

    def stream(
        self, ref: ActorRef, message: Message, args: tuple[Any, ...], kwargs: dict[str, Any]
    ) -> IsolatedStream[Any]:
        number = next(self._numbers)
        name = message.name
        items: deque[Any] = deque()

        async def fetch(is_first: bool) -> tuple[Any, ...]:
            if is_first:
                items.extend(await self.run((node_line.OPEN_STREAM, number, parts_of(ref), name, args, kwargs)))
            elif not items:
                items.extend(await self.run((node_line.NEXT_ITEM, number, None, name, (), {})))
            if items:
                return (items.popleft(),)
            end()
            return ()

        def end() -> None:
            self._send((OPERATION, (call_frames.CLOSE_STREAM, number, None)))

        async def close() -> None:
            end()

        return IsolatedStream[Any](fetch, close, end)

    async def watch(self, ref: ActorRef, notice: Callable[[str], None]) -> NoReturn:
        """Refuse `watching`."""
        raise TypeError(f"an actor with isolated=True cannot use watching({ref!r}): {USE_ISOLATE}")

    # ---- the protocol `ValueFetcher` -------------------------------------------------------------

    @property
    def is_current(self) -> bool:
        return running_loop() is self._loop

    def closeness(self, node: str) -> int:
        """Return any rank, because no node shares this loop."""
        return 0

    async def fetch(self, handle: str) -> Any:
        """Load a kept value from the node's file, so that its memory is shared with the other readers."""
        await self.on_node("fetch_file", handle)
        return self.packer.load([handle], is_kept=True)

    # ---- operations ------------------------------------------------------------------------------

    async def on_node(self, name: str, *args: object) -> Any:
        """Call a method of the actor's `ContextRequests`."""
        return await self.run((node_line.CALL, NO_STREAM, OwnActor(), name, args, {}))

    async def run(self, operation: Operation) -> Any:
        """Have the node run an operation, and return its result."""
        pending = self._begin(operation)
        try:
            return await pending
        finally:
            self.abandon(pending.number)
            del pending  # It holds its exception, whose traceback holds this frame.

    def _begin(self, operation: Operation) -> PendingOperation:
        if self._loop is None or running_loop() is not self._loop:
            raise RuntimeError(
                f"{operation[3]} was called outside the event loop of its isolated actor: await it in a handler, "
                "or in a thread use ringcast.own_node().call(ref.method, …)"
            )
        payload = call_frames.pack_operation(self.packer, node_line.with_carried_values(self._carried_names, operation))
        turn = forwarded_turn.get()
        is_awaited = turn is not None and turn.is_running and not new_chain.get()
        kind = call_frames.FROM_MAIN_THREAD if is_awaited else call_frames.FROM_OTHER_THREAD
        pending = PendingOperation(loop=self._loop)
        pending.number = next(self._numbers)
        self._send((OPERATION, (kind, pending.number, payload)))
        self._pending[pending.number] = pending
        return pending

    def on_reply(self, reply: CallReply) -> None:
        """Complete an operation."""
        pending = self._pending.pop(reply[0], None)
        if pending is not None and not pending.done():
            try:
                pending.set_result(call_frames.outcome_of(self.packer, reply))
            except Exception as error:
                pending.set_exception(error.with_traceback(None))
        if call_frames.has_file(reply):
            self._send((OPERATION, (call_frames.FORGET, reply[0], None)))


def _known_type(name: str) -> ActorType | None:
    """Return the class with this name on the wire, if the process has imported or received it."""
    cls = next((copy for copy, original in original_names.items() if original == name), None)
    if cls is None and "@" in name:  # In a simulation, the class is the node's own.
        cls = find_class(name) or provisional_classes.get(name)
    return imported_type(name) if cls is None else type_of_copy(cast("type[Actor]", cls))


class UntypedRef(UnknownRef):
    """A ref to an actor whose class only the node has. Each of its calls can be awaited or iterated over."""

    __slots__ = ()

    def __getattr__(self, name: str) -> Any:
        """Return a bound method for the message `name`."""
        return _untyped_method(super().__getattr__(name).__func__).__get__(self)


@functools.cache
def _untyped_method(ask: Any) -> Any:
    message: Message = ask.__ringcast_message__
    if message.streams:
        return ask

    def call(self: ActorRef, /, *args: Any, **kwargs: Any) -> _UntypedCall:
        return _UntypedCall(
            functools.partial(ask, self, *args, **kwargs), self._caller.stream(self, message, args, kwargs)
        )

    call.__ringcast_message__ = message  # type: ignore[attr-defined]
    return call


class _UntypedCall(Coroutine[Any, Any, Any], AsyncIterator[Any]):
    """A call that is an ask or a stream, according to its first use. Neither is sent before that."""

    def __init__(self, ask: Callable[[], Coroutine[Any, Any, Any]], items: Any) -> None:
        self._ask = ask
        self._items = items

    @functools.cached_property
    def _asking(self) -> Coroutine[Any, Any, Any]:
        return self._ask()

    def __await__(self) -> Generator[Any, Any, Any]:
        return self._asking.__await__()

    def send(self, value: Any, /) -> Any:
        return self._asking.send(value)

    def throw(self, error: Any, value: Any = None, traceback: Any = None, /) -> Any:
        return self._asking.throw(error)

    def close(self) -> None:
        self._asking.close()

    async def __anext__(self) -> Any:
        return await anext(self._items)

    async def aclose(self) -> None:
        await self._items.aclose()
