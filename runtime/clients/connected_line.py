"""`ConnectedLine`: the `BlockingLine` of `connect`'s client.

It runs an ordinary `Client` on a thread of its own, and hands each call to that thread's loop.

A `Client` starts once and belongs to one process, so it is replaced after a failed start and in a forked child. Refs
and handles of shared objects must outlast that. They are therefore made by a client that never starts, and serve only
as descriptions: each call makes their equal on the client that is connected.
"""

import asyncio
import atexit
import contextlib
import copy
import os
import threading
import warnings
import weakref
from collections.abc import AsyncIterator, Awaitable, Callable, Generator, MutableMapping
from contextvars import Context, copy_context
from functools import lru_cache, partial
from typing import Any, NoReturn, cast

from ringcast.errors import MAYBE_EXECUTED, NOT_SENT, CallTimeout, NodeStopped, Unreachable
from ringcast.interpreter.event_loop import running_loop
from ringcast.system.forks import notify_after_fork

from ...actors.indexes import Found, Index
from ...actors.ref import ActorRef
from ...actors.run_handle import RunHandle, start
from ...actors.turn import current_turn
from ...actors.verbs import message_parts, tell
from ...discovery.threads import LoopThread
from ..routing.batches import BatchReader
from .client import Client

HANDLES_KEPT = 256
"""The queues and topics whose handles are reused. A view may open its queue anew for each request."""

_BLOCKED_LOOP = (
    "This call blocked a running event loop. A node in that loop cannot answer meanwhile: in async code use "
    "`await ref.method(…)` with a Node or Client, or `await asyncio.to_thread(client.call, …)`."
)

_inherited: list[_Session] = []
"""The parent's sessions in a forked child. They are kept, because collecting them would run their tasks' cleanup."""


class ConnectedLine:
    """One connection, which all threads share. See `BlockingLine` for the methods."""

    def __init__(self, new_client: Callable[[], Client]) -> None:
        """Create the client without connecting. `new_client` must return a new, unstarted `Client` each time."""
        self._new_client = new_client
        self.model = new_client()
        self.model._router.stopped = (
            "a ref from ringcast.connect() is for blocking code, and cannot be awaited: "
            "pass the method and its arguments to the client, as in client.call(cart.add, 'tea')"
        )
        self._recipes: weakref.WeakKeyDictionary[object, Callable[[Client], object]] = weakref.WeakKeyDictionary()
        """For each handle of a shared object, the function that opens it on another client."""
        self._handle = lru_cache(HANDLES_KEPT)(partial(_new_handle, self.model, self._recipes))  # no cycle with self
        self._lock = threading.Lock()
        self._session: _Session | None = None
        self._is_closed = False
        notify_after_fork(self)

    def key_owner_for(self, job: object) -> str:
        return self.model._job_key_owner

    def lookup(self, cls: Any, name: Any, parent: object) -> Any:
        found: Any = self._current().run(lambda client: client.lookup(cls, name, parent=parent))
        # As with `ref`, the result must not belong to the connection's event loop, which a fork replaces.
        return None if found is None else _through(self.model, found)

    def call[**P, R](self, method: Callable[P, Awaitable[R]], /, *args: P.args, **kwargs: P.kwargs) -> R:
        handle = getattr(method, "__self__", None)
        if handle is not None and not isinstance(handle, ActorRef) and (recipe := self._recipe_of(handle)):
            session = self._current()
            return session.run(lambda _: session.method_of(handle, recipe, method)(*args, **kwargs))
        bind = _binder(method, "call", streams=False)
        return self._current().run(lambda client: bind(client)(*args, **kwargs))

    def start[**P, R](self, method: Callable[P, Awaitable[R]], /, *args: P.args, **kwargs: P.kwargs) -> RunHandle[R]:
        bind = _binder(method, "start", streams=False)
        run = self._current().run(lambda client: start(bind(client), *args, **kwargs))
        return run._through(message_parts(method, "start")[0])

    def tell[**P](self, method: Callable[P, object], /, *args: P.args, **kwargs: P.kwargs) -> None:
        bind = _binder(method, "tell", streams=False)

        async def send(client: Client) -> None:
            await tell(bind(client), *args, **kwargs)
            await client._uplink.flushed()  # the process may end at once, with `os._exit`

        self._current().run(send)

    def check_sendable(self, method: object) -> None:
        pass

    def stream[**P, R](
        self, method: Callable[P, AsyncIterator[R]], /, *args: P.args, **kwargs: P.kwargs
    ) -> Generator[R]:
        bind = _binder(method, "stream", streams=True)
        return self._items(lambda client: bind(client)(*args, **kwargs), copy_context(), is_query=False)

    def find[R, V](self, index: Index[R, V], equal: object, **options: Any) -> Generator[Found[R, V]]:
        self.model.find(index, equal, **options)  # checks the arguments, and sends nothing
        return self._items(lambda client: client.find(index, equal, **options), copy_context(), is_query=True)

    def query(self, name: str, /, *args: object, **kwargs: object) -> Any:
        return self._current().run(lambda client: getattr(client, name)(*args, **kwargs))

    def _items[R](
        self, begin: Callable[[Client], AsyncIterator[R]], context: Context, *, is_query: bool
    ) -> Generator[R]:
        session = self._current()
        reader = _Reader(begin, is_query=is_query)
        try:
            while items := session.run(reader.next, context.copy()):
                yield from items
        finally:
            session.start(reader.close)  # without waiting: the garbage collector may do this on the session's thread

    def close(self) -> None:
        with self._lock:
            session = self._session
            self._session = None
            self._is_closed = True
        if session is not None:
            session.close()

    def forked(self) -> None:
        """Leave the connection to the parent. Called automatically in a forked child."""
        self._lock = threading.Lock()  # a thread that does not exist here may hold the old one
        session = self._session
        self._session = None
        if session is not None:
            session.forked()
            _inherited.append(session)

    def reduce_client(self) -> NoReturn:
        raise TypeError(
            "a client cannot be pickled; call ringcast.connect() at import, in the module that uses it, "
            "or in a task or a job use ringcast.own_node()"
        )

    def __repr__(self) -> str:
        """Show the client's name and connection state."""
        node = None if self._session is None else self._session.node
        state = "closed" if self._is_closed else "not connected" if node is None else f"connected to node {node}"
        return f"<BlockingClient {self.model.name}, {state}>"

    def open(self, what: str, /, *args: Any, **options: Any) -> Any:
        return self._handle(what, *args, **options)

    def _recipe_of(self, handle: object) -> Callable[[Client], object] | None:
        with contextlib.suppress(TypeError):  # not hashable, so none of ours
            return self._recipes.get(handle)
        return None

    def _current(self) -> _Session:
        if (session := self._session) is not None:
            return session
        with self._lock:
            if self._is_closed:
                raise NodeStopped(f"client {self.model.name} was closed: connect() makes a new one", certainty=NOT_SENT)
            if self._session is None:
                self._session = _Session(self._new_client, self.model.name, self)
            return self._session


def _new_handle(
    model: Client, recipes: MutableMapping[object, Callable[[Client], object]], /, *args: Any, **options: Any
) -> Any:
    handle = model._open(*args, **options)
    recipes[handle] = lambda client: client._open(*args, **options)
    return handle


def _binder[F: Callable[..., object]](method: F, function_name: str, *, streams: bool) -> Callable[[Client], F]:
    """Return a function that gives the same method of the same actor, for calls through a client.

    Raises:
        TypeError: If `method` is not a message of a ref, or does not fit `streams`.
    """
    if isinstance(run := getattr(method, "__self__", None), RunHandle) and function_name in ("call", "stream"):
        if (method.__name__ == "follow") != streams:
            raise TypeError("of a run's methods, use client.stream for follow, and client.call for the others")
        handle = cast("RunHandle[object]", run)
        return lambda client: getattr(handle._through(_through(client, handle._ref)), method.__name__)
    ref, message = message_parts(method, function_name)
    if message.streams != streams:
        does = "streams its reply: iterate over client.stream" if message.streams else "has one reply: use client.call"
        raise TypeError(f"{message.name} {does}(ref.{message.name}, …)")
    return lambda client: getattr(_through(client, ref), message.name)


def _through(client: Client, ref: ActorRef) -> ActorRef:
    """Return a client's ref to the same actor."""
    if ref._actor_type is not None:
        client._classes.of(ref._actor_type)
    return type(ref)(client._router, ref._type_name, ref._key, ref._node, ref._options)


class _Reader[R]:
    """One stream, on the session's thread."""

    def __init__(self, begin: Callable[[Client], AsyncIterator[R]], *, is_query: bool) -> None:
        self._begin = begin
        self._is_query = is_query
        self._batches: BatchReader[R] | None = None

    async def next(self, client: Client) -> list[R]:
        if self._batches is None:
            self._batches = BatchReader(self._begin(client), is_query=self._is_query)
        return await self._batches.next()

    async def close(self) -> None:
        if self._batches is not None:
            await self._batches.aclose()


class _Outcome:
    """What a waiting thread gets from the session's thread. A bare lock is the quickest way to wake it."""

    __slots__ = ("error", "ready", "task", "value")

    def __init__(self) -> None:
        self.value: Any = None
        self.error: BaseException | None = None
        self.task: asyncio.Task[None] | None = None
        self.ready = threading.Lock()
        self.ready.acquire()

    def cancel(self) -> None:
        if self.task is not None:
            self.task.cancel()


class _Session:
    """The thread and the connected client of one `BlockingClient` in one process. It ends when `owner` is freed."""

    def __init__(self, new_client: Callable[[], Client], name: str, owner: object) -> None:
        self._new_client = new_client
        self._name = name
        self._client: Client | None = None
        self._connecting: asyncio.Task[Client] | None = None
        self._handles: weakref.WeakKeyDictionary[object, object] = weakref.WeakKeyDictionary()
        self._tasks: set[asyncio.Task[None]] = set()
        self._waiting: set[_Outcome] = set()
        self._closing = asyncio.Event()
        self._why_ended: str | None = None
        self._thread = LoopThread(f"ringcast client {name}", self._serve, self._ended)
        self._thread.start()
        self._finalizer = weakref.finalize(owner, self._dropped)
        self._finalizer.atexit = False
        atexit.register(self.close)  # also after a drop: the node may not have read all tells yet

    @property
    def node(self) -> str | None:
        return None if self._client is None else self._client.node

    # ---- on the callers' threads ---------------------------------------------------------------------

    def run[R](self, work: Callable[[Client], Awaitable[R]], context: Context | None = None) -> R:
        """Await ``work(client)`` on the session's thread, in `context` or a copy of this one, and return the result."""
        blocked = running_loop()
        if blocked is self._thread.loop:
            raise RuntimeError(
                "a blocking call was made while a reply was decoded, and would wait for itself: "
                "do not call the client from a constructor or validator of a reply"
            )
        outcome = _Outcome()
        self._waiting.add(outcome)  # before the check: `_ended` either finds it, or has set its reason
        try:
            if self._why_ended is not None:
                raise NodeStopped(self._why_ended, certainty=NOT_SENT)
            self._thread.call(self._begin, work, outcome, context or copy_context())
            outcome.ready.acquire()
        except BaseException:  # Ctrl-C
            self._waiting.discard(outcome)
            self._thread.call(outcome.cancel)
            raise
        if outcome.error is None:
            return cast(R, outcome.value)
        if blocked is not None and isinstance(outcome.error, (CallTimeout, Unreachable)):
            outcome.error.add_note(_BLOCKED_LOOP)
        try:
            raise outcome.error
        finally:
            outcome.error = None  # or the error and this frame would keep each other alive

    def start(self, work: Callable[[], Any]) -> None:
        """Run the coroutine ``work()`` on the session's thread, without waiting."""
        if self._why_ended is None:
            self._thread.call(lambda: self._keep(self._thread.loop.create_task(work())))

    def close(self) -> None:
        self._finalizer.detach()
        self._thread.call(self._closing.set)
        self._thread.join()

    def _dropped(self) -> None:
        self._thread.call(self._closing.set)  # without waiting: the garbage collector may do this on any thread
        advice = "make one at import and share it, or use `with ringcast.connect() as client:`"
        warnings.warn(f"client {self._name} was dropped without close(): {advice}", ResourceWarning, stacklevel=1)

    def forked(self) -> None:
        self._finalizer.detach()
        atexit.unregister(self.close)
        self._why_ended = f"this stream was begun before process {os.getpid()} was forked, and belongs to its parent"
        self._thread.forked()

    # ---- on the session's thread ---------------------------------------------------------------------

    def method_of[F: Callable[..., object]](self, handle: object, recipe: Callable[[Client], object], method: F) -> F:
        """Return the same method of the connected client's handle to the same shared object."""
        assert self._client is not None, "work begins when the client is connected"
        if handle not in self._handles:
            self._handles[handle] = recipe(self._client)
        return cast(F, getattr(self._handles[handle], method.__name__))

    def _begin(self, work: Callable[[Client], Awaitable[object]], outcome: _Outcome, context: Context) -> None:
        outcome.task = self._thread.loop.create_task(self._do(work, outcome), context=context)

    def _keep(self, task: asyncio.Task[None]) -> None:
        self._tasks.add(task)
        task.add_done_callback(self._tasks.discard)

    async def _do(self, work: Callable[[Client], Awaitable[object]], outcome: _Outcome) -> None:
        current_turn.set(None)  # a handler's `asyncio.to_thread` passes its turn on, which belongs to another loop
        try:
            outcome.value = await work(self._client or await self._connected())
        except asyncio.CancelledError:  # or by Ctrl-C, but then nobody waits
            outcome.error = NodeStopped(
                f"client {self._name} was closed while this call was in progress; let calls finish before close()",
                certainty=MAYBE_EXECUTED,
            )
            raise
        except BaseException as error:
            outcome.error = error
        finally:
            self._waiting.discard(outcome)
            outcome.ready.release()

    async def _connected(self) -> Client:
        """Connect. Calls that arrive meanwhile share the attempt, and a call after a failure makes a new one."""
        if self._connecting is None or self._connecting.done():
            self._connecting = self._thread.loop.create_task(self._connect(), context=Context())
        await asyncio.wait([attempt := self._connecting])
        if (error := attempt.exception()) is not None:
            raise copy.copy(error)  # each thread adds its own traceback
        return attempt.result()

    async def _connect(self) -> Client:
        client = self._new_client()
        await client.start()
        self._client = client
        return client

    async def _serve(self, loop: asyncio.AbstractEventLoop) -> None:
        await self._closing.wait()
        if self._client is not None:
            await self._client.close()

    def _ended(self, error: BaseException | None) -> None:
        self._why_ended = f"client {self._name} " + ("was closed" if error is None else f"has failed: {error!r}")
        for outcome in self._waiting.copy():
            outcome.error = NodeStopped(self._why_ended, certainty=MAYBE_EXECUTED)
            outcome.ready.release()
        atexit.unregister(self.close)
