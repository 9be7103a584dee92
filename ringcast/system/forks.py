"""Fork safety: keeps a child process from disturbing a node or client that runs in its parent.

`os.fork` copies memory but *shares* kernel objects: sockets, file locks and the event loop's epoll set. The child has
none of the parent's threads, so it cannot run the node. Yet writing to, unregistering or unlocking a shared object
affects the parent. A socket that the child merely holds stays open after the parent exits, so peers would not see the
connections close and the port would stay in use.

Objects that own such resources register with `notify_after_fork`. In the child, before other code runs, they release
their descriptors (`leave_to_parent`) and refuse further use. The parent is not affected. Windows has no fork.

References:
    fork(2): "the child inherits copies of the parent's set of open file descriptors", which "refer to the same open
    file description". epoll(7): the interest list is shared as well. kqueue(2): "the queue is not
    inherited by a child"; Python closes its object there.
"""

import asyncio
import contextlib
import os
import select
import selectors
import signal
import socket
import threading
import weakref
from collections.abc import Collection, Iterable
from typing import Protocol

from ..interpreter.event_loop import descriptors_of, replace_kernel_object, selector_of

_FD_DIRECTORY = "/dev/fd"
"""Directory that lists the open file descriptors, on Linux and macOS."""

_SCANNED_FDS = 4096
"""Number of descriptors to scan on systems without ``/dev/fd``."""


class Inherited(Protocol):
    """An object that forked children inherit but must not use."""

    def forked(self) -> None:
        """Release the parent's resources. Called in the child right after the fork."""
        ...


_known: weakref.WeakSet[Inherited] = weakref.WeakSet()


def notify_after_fork(one: Inherited) -> None:
    """Call the object's `forked` method in every child forked from now on. Only a weak reference is kept."""
    _known.add(one)


def close_inherited(descriptors: Iterable[int]) -> None:
    """Close inherited descriptors in this process only.

    Each descriptor is redirected to the null device so that its number stays taken. Otherwise the next opened file
    would get the number, and an object that still holds the number would write to that file or close it.
    """
    devnull = os.open(os.devnull, os.O_RDWR)
    wanted = {descriptor for descriptor in descriptors if descriptor >= 0}
    for descriptor in wanted - {devnull}:
        with contextlib.suppress(OSError):
            os.dup2(devnull, descriptor, inheritable=False)
    if devnull not in wanted:  # else it has got the number of a kqueue
        os.close(devnull)


def close_inherited_loop(loop: asyncio.SelectorEventLoop) -> None:
    """Close the selector, the registered descriptors and the wakeup socket of a loop that the child never runs."""
    close_inherited(descriptors_of(loop))


def leave_to_parent(loop: asyncio.AbstractEventLoop, port: int | None, peers: Collection[tuple[str, int]]) -> None:
    """Detach a forked child from the sockets and the event loop of its parent's node or client.

    Args:
        loop: The parent's loop. The child may still run and close its copy.
        port: The node's listening port; all sockets on it belong to the node. None for a client.
        peers: Remote addresses of the outgoing connections.
    """
    close_inherited(_sockets_between(port, peers))
    if threading.current_thread() is threading.main_thread():
        signal.set_wakeup_fd(-1)  # otherwise the child's signals would be delivered to the parent's loop
    if isinstance(loop, asyncio.SelectorEventLoop):
        _renew(selector_of(loop))


def _renew(selector: object) -> None:
    """Give a selector an empty kernel object, so that unregistering neither changes the parent's nor fails."""
    for name, kind in (("EpollSelector", "epoll"), ("KqueueSelector", "kqueue")):
        if getattr(selectors, name, None) in type(selector).__mro__:
            replace_kernel_object(selector, getattr(select, kind))


def _sockets_between(port: int | None, peers: Collection[tuple[str, int]]) -> list[int]:
    """Return the descriptors of all sockets that are bound to `port` or connected to one of `peers`.

    All open descriptors are scanned, because a socket in mid-handshake has no owner to ask yet.
    """
    found: list[int] = []
    for name in os.listdir(_FD_DIRECTORY) if os.path.isdir(_FD_DIRECTORY) else range(_SCANNED_FDS):
        with contextlib.suppress(OSError):  # not a socket, or not connected
            one = socket.socket(fileno=int(name))
            try:
                if one.family in (socket.AF_INET, socket.AF_INET6) and (
                    one.getsockname()[1] == port or one.getpeername()[:2] in peers
                ):
                    found.append(one.fileno())
            finally:
                one.detach()
    return found


def _in_child() -> None:
    """Tell every object, even if one fails. Python prints what is raised here, and goes on."""
    errors: list[Exception] = []
    for one in tuple(_known):
        try:
            one.forked()
        except Exception as error:
            errors.append(error)
    if errors:
        raise errors[0]


if hasattr(os, "register_at_fork"):
    os.register_at_fork(after_in_child=_in_child)
