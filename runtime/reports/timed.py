"""Temporarily replaces handlers and methods with versions that time them. The message path has no hook for this.

The replacements remove their own frames from tracebacks: `classify_error` recognises wrong arguments by an empty
traceback, and an error should look the same whether or not its turn was measured.
"""

from __future__ import annotations

import functools
import os
import threading
from collections.abc import Callable
from typing import TYPE_CHECKING, Any, Self

from ringcast.clock import monotonic

if TYPE_CHECKING:
    from ...actors.messages import Message
    from ..activation.cell import Cell
    from ..activation.host import Host

Wrap = Callable[["Cell", Any], Any]
"""Takes a cell and its handler's coroutine, and returns the awaitable to run instead."""


class Override:
    """Routes the calls of one object's method through ``through(original, *args)`` while switched on."""

    def __init__(self, target: object, name: str, through: Callable[..., Any]) -> None:
        """Start switched off."""
        self._target, self._name, self._through = target, name, through
        self._original: Any = None
        self._is_own = False

    def switch(self, on: bool) -> None:
        """Install or remove the override. An attribute that is None is left alone."""
        target, name = self._target, self._name
        if on and self._original is None and (original := getattr(target, name)) is not None:
            self._original, self._is_own = original, name in vars(target)
            setattr(target, name, functools.partial(self._through, original))
        elif not on and self._original is not None:
            if self._is_own:
                setattr(target, name, self._original)
            else:
                delattr(target, name)
            self._original = None


class ClassOverrides:
    """Like `Override`, but swaps the object's class.

    It is for the router, which has no instance dict: overriding in one would slow down every method call for good.
    """

    def __init__(self, target: object) -> None:
        """Start with no overrides."""
        self._target, self._base = target, type(target)
        self._methods: dict[str, object] = {}
        self._active = frozenset[str]()
        self._classes: dict[frozenset[str], type] = {self._active: self._base}

    def add(self, name: str, through: Callable[..., Any]) -> Callable[[bool], None]:
        """Prepare an override, and return the function that switches it."""
        self._methods[name] = staticmethod(functools.partial(through, getattr(self._target, name)))
        return functools.partial(self._switch, name)

    def _switch(self, name: str, on: bool) -> None:
        if on != (name in self._active):
            active = self._active = self._active ^ {name}
            if active not in self._classes:
                methods = {one: self._methods[one] for one in active}
                self._classes[active] = type(self._base.__name__, (self._base,), {**methods, "__slots__": ()})
            self._target.__class__ = self._classes[active]


class HandlerOverrides:
    """The replaced handlers. All nodes of a process share each `Message`, possibly across threads."""

    def __init__(self) -> None:
        """Start with none."""
        self._replaced: dict[Message, tuple[Any, dict[Host, Wrap]]] = {}
        self._lock = threading.RLock()

    def add(self, message: Message, host: Host, wrap: Wrap) -> None:
        """Pass the turns of a handler on one node through `wrap`."""
        with self._lock:
            if message not in self._replaced:
                wraps: dict[Host, Wrap] = {}
                self._replaced[message] = _replacement(message.function, wraps), wraps
                object.__setattr__(message, "function", self._replaced[message][0])
            self._replaced[message][1][host] = wrap

    def remove(self, message: Message, host: Host) -> None:
        """Undo `add`. The handler is restored once no node measures it, unless other code has wrapped it since."""
        with self._lock:
            if message in self._replaced:
                replacement, wraps = self._replaced[message]
                wraps.pop(host, None)
                if not wraps and message.function is replacement:
                    object.__setattr__(message, "function", vars(replacement)["__wrapped__"])
                    del self._replaced[message]

    def forked(self) -> None:
        """Replace the lock in a forked child, where the thread that held it does not exist."""
        self._lock = threading.RLock()


HANDLERS = HandlerOverrides()
os.register_at_fork(after_in_child=HANDLERS.forked)


def _replacement(function: Any, wraps: dict[Host, Wrap]) -> Callable[..., Any]:
    @functools.wraps(function)
    def handler(actor: Any, /, *args: Any, **kwargs: Any) -> Any:
        try:
            running = function(actor, *args, **kwargs)
        except BaseException as error:
            _hide_frame(error)
            raise
        try:
            cell = actor.context._provider
            wrap = wraps.get(cell.host)
        except AttributeError:  # the actor runs without a node, or has replaced its `context`
            return running
        return wrap(cell, running) if wrap is not None and hasattr(running, "send") else running  # not a future

    return handler


def _hide_frame(error: BaseException) -> None:
    """Drop the catching frame from a traceback. A bare ``raise`` does not add it again."""
    if error.__traceback__ is not None:
        error.__traceback__ = error.__traceback__.tb_next


class LoopClock:
    """Times the steps of handlers on one node, without the turns of other actors that they run inline."""

    def __init__(self, router: ClassOverrides) -> None:
        """Watch the inline turns that `router` starts."""
        self._nested = 0.0
        self._depth = 0
        self._watch = router.add("_begin_nested", self._run_nested)

    def enter(self) -> float:
        """Start a step, and return the clock's reading."""
        self._depth += 1
        self._watch(True)
        return monotonic() - self._nested

    def leave(self) -> float:
        """End a step, and return the clock's reading."""
        reading = monotonic() - self._nested
        self._depth -= 1
        self._watch(self._depth > 0)
        return reading

    def _run_nested(self, begin: Callable[..., Any], *args: Any) -> Any:
        reading = monotonic() - self._nested
        try:
            return begin(*args)
        finally:
            self._nested = monotonic() - reading


class TimedTurn:
    """Drives a handler's coroutine, and calls ``done(seconds, loop_seconds)`` when it ends."""

    __slots__ = ("_began", "_clock", "_done", "_on_loop", "cr_await")

    def __init__(self, running: Any, clock: LoopClock, done: Callable[[float, float], None]) -> None:
        """Wrap a coroutine that has not started."""
        self.cr_await = running
        """The handler's coroutine, under the name by which chains of coroutines are followed."""
        self._clock, self._done = clock, done
        self._began = monotonic()
        self._on_loop = 0.0

    def __await__(self) -> Self:
        """Return the iterator that ``await`` and ``yield from`` drive."""
        return self

    __iter__ = __await__

    def send(self, value: Any = None, thrown: BaseException | None = None) -> Any:
        """Run the handler until it suspends or ends."""
        running = self.cr_await
        start = self._clock.enter()
        try:
            yielded = running.send(value) if thrown is None else running.throw(thrown)
        except BaseException as error:
            self._on_loop += max(self._clock.leave() - start, 0.0)
            self._done(monotonic() - self._began, self._on_loop)
            _hide_frame(error)
            raise
        self._on_loop += max(self._clock.leave() - start, 0.0)
        return yielded

    __next__ = send

    def throw(self, error: Any, value: Any = None, _traceback: object = None) -> Any:
        """Raise an exception in the handler."""
        try:
            return self.send(None, error if value is None else value)
        except BaseException as raised:
            _hide_frame(raised)
            raise

    def close(self) -> None:
        """Close the handler's coroutine."""
        self.cr_await.close()
