"""`WorkerCalls`: the node's end of the calls that one worker makes with `own_node`; `worker_line` is the worker's.

Whatever the process does, it holds a bounded amount of the node's memory. A frame has a maximum length, the calls and
streams that are open are limited in number, and no request is read while the process does not read its replies. Large
replies are files, usually in shared memory, so calls wait while the process has not loaded too many bytes of those.
"""

import asyncio
import socket
from collections.abc import Callable
from contextvars import Context
from functools import partial
from typing import TYPE_CHECKING, Any, NamedTuple, cast

from ringcast.errors import MAYBE_EXECUTED, NOT_SENT, CallError

from ...activation.turns.carry import names_of
from ..kept import size_of
from ..packing.packer import Packer
from ..payloads import Payload
from .call_frames import (
    CLOSE_STREAM,
    FORGET,
    FROM_MAIN_THREAD,
    REQUEST_BYTES_MAX,
    BrokenFrame,
    CallReply,
    CallRequest,
    frame_of,
    take_message,
)
from .node_line import cancelled_by_node
from .operations import Operations

if TYPE_CHECKING:
    from ...activation.host import Host

CALLS_MAX = 1000
"""How many calls one worker process may have open. Each of its threads has at most one. An actor has no limit."""

UNREAD_BYTES_MAX = 64 << 20
"""With more bytes in the files of replies that a process has not loaded, its calls wait."""

UNREAD_SECONDS = 30.0
"""How long such a call waits. It then fails, which frees its result."""

OnReply = Callable[[CallReply], None]


class _OpenCall(NamedTuple):
    """An operation that has not been answered."""

    task: asyncio.Task[None]
    payload: Payload
    on_reply: OnReply


class WorkerCalls:
    """Serves the calls of one worker. Its user calls `serve` before any code of the application runs there.

    Attributes:
        context: That of the calls of the worker's main thread, or None while the node waits for no work of the worker.
            Other threads get an empty one.
        prepare: Called before an operation is loaded. It may refuse that with an exception.
        own_actor: What `OwnActor` stands for, if the worker runs an isolated actor.
    """

    def __init__(self) -> None:
        self.context: Context | None = None
        self.prepare: Callable[[], object] | None = None
        self.own_actor: object = None
        self._operations: Operations | None = None
        self._open: dict[int, _OpenCall] = {}
        self._reply_files: dict[int, str] = {}
        """Those that the worker has not loaded yet, by the numbers of their operations."""
        self._unread_bytes = 0
        """The total size of those files."""
        self._was_read = asyncio.Event()
        """Is set whenever that size shrinks."""
        self._loading = asyncio.Lock()
        """Keeps the calls in order while one waits for an import."""
        self._refusal: Callable[[], BaseException] | None = None
        self._connection: _CallSocket | None = None
        self._is_closed = False

    def serve(self, host: Host, packer: Packer) -> None:
        """Name the worker's node."""
        self._host = host
        self._packer = packer

    @property
    def carried_names(self) -> frozenset[str]:
        """The names of the node's carried variables."""
        return names_of(self._host.router.carry)

    def accept(self, connection: socket.socket) -> None:
        """Take over a socket that the process has opened. It opens another only if the previous one has failed."""
        self._disconnect()
        if self._is_closed:
            connection.close()
        else:
            self._connection = _CallSocket(connection, self)

    def begin(self, request: CallRequest, on_reply: OnReply) -> None:
        """Act on a request. For one with an operation, `on_reply` is called exactly once."""
        kind, number, payload = request
        if kind == FORGET:
            self._forget(number)
        elif kind == CLOSE_STREAM:
            if self._operations is not None:
                self._operations.close_stream(number)
        elif len(self._open) >= CALLS_MAX and self.own_actor is None:
            what = f"a process may have {CALLS_MAX:,} calls through own_node() open at once: use fewer threads"
            error = CallError(what, certainty=NOT_SENT, node=self._host.node_id)
            self._reply_with_error(number, payload, on_reply, error)
        else:
            context = self.context.copy() if kind == FROM_MAIN_THREAD and self.context is not None else Context()
            task = self._host.loop.create_task(self._answer(number, payload), context=context)
            self._open[number] = _OpenCall(task, payload, on_reply)

    def refuse(self, error: Callable[[], BaseException]) -> None:
        """Cancel the open calls and streams of a process that lives on, and fail its later ones with this error."""
        self._refusal = error
        self.cancel_all()

    def cancel_all(self) -> None:
        """Cancel the open calls and streams, and remove the replies that have not been taken."""
        for number in [*self._open, *self._reply_files]:
            self._forget(number)
        if self._operations is not None:
            self._operations.drop_streams()

    def close(self) -> None:
        """Take no more calls from a process that is killed or has ended, not even those that it has sent already."""
        self._is_closed = True
        self.prepare = None
        self._disconnect()
        self.own_actor = None
        self._operations = None

    def _disconnect(self) -> None:
        if self._connection is not None:
            self._connection.abort()
            self._connection = None
        self.cancel_all()

    def _forget(self, number: int) -> None:
        """Cancel an operation if it is open, and remove the file of its reply if it has one."""
        if number in self._open:
            self._open[number].task.cancel()
            self._fail(number, cancelled_by_node())  # A task that has not begun could not do that itself.
        if number in self._reply_files:
            file = self._reply_files.pop(number)
            self._packer.files.remove(file)
            self._unread_bytes -= size_of(file)
            self._was_read.set()

    async def _answer(self, number: int, payload: Payload) -> None:
        """Run an operation, and reply with its result or its exception."""
        try:
            if self._unread_bytes > UNREAD_BYTES_MAX:
                await self._wait_until_read(has_run=False)
            result = await self._run(payload)
            if self._unread_bytes > UNREAD_BYTES_MAX:
                await self._wait_until_read(has_run=True)
            if number not in self._open:  # It was cancelled, but has finished all the same.
                return
            packed = self._packer.dump(result, is_result=True)
        except asyncio.CancelledError:
            self._fail(number, cancelled_by_node())
            raise
        except Exception as error:
            self._fail(number, error)
            return
        if packed.file is not None:
            self._reply_files[number] = packed.file
            self._unread_bytes += size_of(packed.file)
        self._open.pop(number).on_reply((number, False, packed.payload))

    async def _wait_until_read(self, *, has_run: bool) -> None:
        """Wait until the process has loaded enough of its large replies, or raise `CallError`."""
        try:
            async with asyncio.timeout(UNREAD_SECONDS):
                while self._unread_bytes > UNREAD_BYTES_MAX:
                    self._was_read.clear()
                    await self._was_read.wait()
        except TimeoutError:
            raise CallError(
                f"a call through own_node() was given up, because its process has not read {self._unread_bytes:,} "
                f"bytes of earlier replies for {UNREAD_SECONDS:g} s: it was suspended, or a thread has held the GIL",
                certainty=MAYBE_EXECUTED if has_run else NOT_SENT,
                node=self._host.node_id,
            ) from None

    async def _run(self, payload: Payload) -> object:
        if self._refusal is not None:
            raise self._refusal()
        if self.prepare is not None:
            self.prepare()
        async with self._loading:
            operation = await self._packer.take_off_loop(payload)
        if self._operations is None:
            self._operations = Operations(self._host, self.own_actor)
        if self.context is None:  # This is a background thread, for which a drain does not wait.
            return await self._operations.run(operation)
        self._host.calls_of_busy_workers += 1
        try:
            return await self._operations.run(operation, self.context)
        finally:
            self._host.calls_of_busy_workers -= 1

    def _fail(self, number: int, error: BaseException) -> None:
        """Answer a call with an exception, unless it has been answered."""
        call = self._open.pop(number, None)
        if call is not None:
            self._reply_with_error(number, call.payload, call.on_reply, error)

    def _reply_with_error(self, number: int, payload: Payload, on_reply: OnReply, error: BaseException) -> None:
        self._packer.discard(payload)  # It may not have been loaded.
        on_reply((number, True, self._packer.dump_error(error)))


class _CallSocket(asyncio.Protocol):
    """Reads the requests on one socket, and writes their replies."""

    def __init__(self, connection: socket.socket, calls: WorkerCalls) -> None:
        self._calls: WorkerCalls | None = calls
        """None once the socket has been given up."""
        self._received = bytearray()
        self._transport: asyncio.Transport | None = None
        self._is_paused = False
        loop = asyncio.get_running_loop()
        self._opening = loop.create_task(loop.create_connection(lambda: self, sock=connection), context=Context())
        self._opening.add_done_callback(partial(self._on_opened, connection))

    def _on_opened(self, connection: socket.socket, opening: asyncio.Future[Any]) -> None:
        del self._opening  # Its result refers to this object.
        if opening.cancelled() or opening.exception() is not None:
            connection.close()

    def abort(self) -> None:
        """Close the socket, and drop what has not been read or written."""
        self._calls = None
        if self._transport is not None:
            self._transport.abort()

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self._transport = cast("asyncio.Transport", transport)
        if self._calls is None:
            self.abort()

    def connection_lost(self, exc: Exception | None) -> None:
        self._transport = None
        if self._calls is not None:
            self._calls.cancel_all()
            self._calls = None

    def data_received(self, data: bytes) -> None:
        self._received += data
        self._begin_requests()

    def pause_writing(self) -> None:
        self._is_paused = True
        if self._transport is not None:
            self._transport.pause_reading()

    def resume_writing(self) -> None:
        self._is_paused = False
        if self._transport is not None:
            self._transport.resume_reading()
        self._begin_requests()

    def _begin_requests(self) -> None:
        while self._calls is not None and not self._is_paused:
            try:
                request = take_message(self._received, REQUEST_BYTES_MAX)
            except BrokenFrame:
                calls = self._calls
                self.abort()  # This comes first, so that the worker learns the reason instead of a cancellation.
                calls.cancel_all()
                return
            if request is None:
                return
            self._calls.begin(request, self._write)

    def _write(self, reply: CallReply) -> None:
        if self._transport is not None and not self._transport.is_closing():
            self._transport.write(frame_of(reply))
