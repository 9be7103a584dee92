"""Objects that have a meaning only in their own process. A copy would be detached from the original."""

import asyncio
import concurrent.futures
import io
import queue
import socket
import subprocess
import threading
import types
from dataclasses import dataclass
from typing import Any, cast

from ringcast.interpreter.event_loop import is_unused

from ...actors.isolated import Isolated

_USE_ACTOR = "keep it in one actor, and pass a ref to that"

_ASYNCIO = (asyncio.Lock, asyncio.Event, asyncio.Condition, asyncio.Semaphore, asyncio.Barrier, asyncio.Queue)
_SCOPES = (asyncio.TaskGroup, asyncio.Timeout, asyncio.Handle, asyncio.Runner)
_THREADING = (threading.Event, threading.Condition, threading.Semaphore, threading.Barrier, threading.Thread)

_KINDS: tuple[tuple[type | tuple[type, ...], str, str], ...] = (
    *((cls, f"an asyncio.{cls.__name__}", _USE_ACTOR) for cls in (*_ASYNCIO, *_SCOPES)),
    *((cls, f"a threading.{cls.__name__}", _USE_ACTOR) for cls in _THREADING),
    (type(threading.Lock()), "a lock (threading.Lock)", _USE_ACTOR),
    (type(threading.RLock()), "a lock (threading.RLock)", _USE_ACTOR),
    ((queue.Queue, queue.SimpleQueue), "a queue.Queue", _USE_ACTOR),
    (asyncio.Task, "an asyncio.Task", "send its result"),
    ((asyncio.Future, concurrent.futures.Future), "a Future", "send its result"),
    (types.CoroutineType, "a coroutine", "await it, and send its result"),
    ((types.GeneratorType, types.AsyncGeneratorType), "a generator", "send a list, or stream from a handler"),
    (asyncio.AbstractEventLoop, "an event loop", "use asyncio.get_running_loop() in the handler"),
    (concurrent.futures.Executor, "an Executor", _USE_ACTOR),
    ((subprocess.Popen, asyncio.subprocess.Process), "a subprocess", _USE_ACTOR),
    ((socket.socket, asyncio.AbstractServer), "a socket", "send its address"),
    ((asyncio.BaseTransport, asyncio.StreamReader, asyncio.StreamWriter), "a connection", "send its address"),
    (Isolated, "an Isolated", "send the ref of its actor"),
    (io.IOBase, "an open file", "send its path or its contents"),
)
_CLASSES = tuple(classes for classes, _, _ in _KINDS)


def local_reason(cls: type) -> str | None:
    """Return why instances of `cls` cannot leave their process, or None if they may."""
    if not issubclass(cls, _CLASSES) or issubclass(cls, (io.BytesIO, io.StringIO)):
        return None
    what, advice = next((what, advice) for classes, what, advice in _KINDS if issubclass(cls, classes))
    return f"{what} cannot travel (be serialized), because it works only where it was created: {advice}"


@dataclass(frozen=True, slots=True)
class WithOwnLocks:
    """Stands for an argument of `props` whose unused locks are copied with it. It arrives as `value`."""

    value: object


def is_unused_lock(value: Any) -> bool:
    """Return whether `value` is one of asyncio's locks or queues that nobody holds, and nobody has ever waited for."""
    return isinstance(value, _ASYNCIO) and is_unused(cast("object", value))
