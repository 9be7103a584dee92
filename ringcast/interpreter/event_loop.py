"""The private names of asyncio's loop, handles and locks, and the patches that ringcast puts on them."""

import asyncio
import contextlib
import functools
from collections.abc import Callable
from typing import Any, Final

running_loop: Final[Callable[[], asyncio.AbstractEventLoop | None]] = asyncio._get_running_loop
"""Returns the loop that runs in this thread, or None. The public function raises instead, which is slow."""


def run_handle(handle: asyncio.Handle) -> None:
    """Run a callback as the event loop would. asyncio has no public method for that."""
    if not handle.cancelled():
        handle._run()
    del handle  # If it has ended a task, the traceback of that task's exception leads here, which would be a cycle.


def ends_a_sleep(callback: object) -> bool:
    """Return whether a timer's callback is that of `asyncio.sleep`."""
    return getattr(callback, "__name__", "") == "_set_result_unless_cancelled"


def anyio_scope_of(callback: object) -> Any:
    """Return the cancel scope of anyio whose deadline a timer's callback checks, or None for any other callback."""
    scope = getattr(callback, "__self__", None)
    is_deadline = getattr(callback, "__name__", "") == "_timeout" and hasattr(scope, "deadline")
    return scope if is_deadline else None


def is_unused(primitive: object) -> bool:
    """Return whether nobody holds a lock or a queue of asyncio, and nobody has ever waited for it."""
    attributes = vars(primitive)
    return not any(attributes.get(name) for name in ("_loop", "_locked", "_waiters", "_unfinished_tasks"))


def after_construction(cls: Any, hook: Callable[[object], None]) -> None:
    """Patch a class for the whole process, so that `hook` is called with each new instance."""
    original = cls.__init__

    @functools.wraps(original)
    def init(self: object, *args: Any, **kwargs: Any) -> None:
        original(self, *args, **kwargs)
        hook(self)

    cls.__init__ = init


def replace_set_in_asyncio(replacement: Callable[..., set[Any]]) -> None:
    """Patch `asyncio.wait` and `as_completed` for the whole process, so that `replacement` makes their sets."""
    tasks: Any = asyncio.tasks
    tasks.set = replacement


def shadow_method(loop: asyncio.AbstractEventLoop, name: str, replacement: Callable[..., Any]) -> None:
    """Replace a method for one loop only, until `unshadow_method`."""
    vars(loop)[name] = replacement


def unshadow_method(loop: asyncio.AbstractEventLoop, name: str) -> None:
    """Uncover the method of the loop's class."""
    del vars(loop)[name]


def descriptors_of(loop: asyncio.SelectorEventLoop) -> list[int]:
    """Return the descriptors that a loop watches, that of its wakeup socket, and that of its selector."""
    inside: Any = loop
    descriptors = [*inside._selector.get_map(), inside._csock.fileno()]
    with contextlib.suppress(AttributeError, ValueError):  # `poll` has no descriptor, and a kqueue is closed
        descriptors.append(inside._selector.fileno())
    return descriptors


def selector_of(loop: asyncio.SelectorEventLoop) -> object:
    """Return the selector on which a loop waits."""
    inside: Any = loop
    return inside._selector


def replace_kernel_object(selector: Any, make: Callable[[], object]) -> None:
    """Close the epoll or kqueue object of a selector, and give it the one that `make` returns."""
    with contextlib.suppress(OSError):
        selector._selector.close()
    selector._selector = make()
