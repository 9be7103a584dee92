"""`Dispatcher`: the interface through which `submit`, `map` and executors use a node or a client."""

import asyncio
from collections.abc import Callable
from typing import Any, Protocol

from ringcast.interpreter.event_loop import running_loop

from ...codec.deferred_imports import import_in_thread, without_imports
from ...workers.kept import Kept
from ...workers.payloads import Classes, Payload
from ..scheduling.records import Group, OutcomeReceiver, Routine, Span, TaskOptions

Argument = tuple[Payload, int, tuple[object, ...], str | None]
"""A packed argument, with the `Span` fields `task_bytes`, `holds` and `prefers`."""


class UnfinishedMap(Protocol):
    """The interface of a map that status reports use."""

    routine: Routine

    @property
    def items_left(self) -> int | None:
        """How many items have no outcome yet, or None if that is not known."""
        ...


class Packing(Protocol):
    """Serializes for a dispatcher. The methods may be called from any thread, and raise `CodecError`."""

    def call(
        self, fn: Any, args: tuple[Any, ...], kwargs: dict[str, Any], options: TaskOptions, receiver: OutcomeReceiver
    ) -> Span:
        """Pack one `submit`."""
        ...

    def routine(self, fn: Any, options: TaskOptions) -> Routine:
        """Pack the function of a `map`."""
        ...

    def argument(self, value: object, classes: Classes | None) -> Argument:
        """Pack an item of a `map`."""
        ...

    def load(self, outcome: Any) -> Any:
        """Return the value of an outcome that is not `Failed`."""
        ...

    def put(self, value: object) -> Kept[Any]:
        """Keep a value on this node."""
        ...


class Dispatcher(Protocol):
    """Gets tasks run. Only `packing`, `slots`, `most_slots` and `width` may be used outside of `loop`.

    Attributes:
        task_bytes: The limit for a map's unread results, and for the items that it reads ahead.
        listeners: Called when the cluster's slots change, and when the dispatcher stops.
        maps: The maps that have not finished.
        stopped: Why no more tasks are accepted, or None.
    """

    loop: asyncio.AbstractEventLoop
    packing: Packing
    task_bytes: int
    listeners: dict[Callable[[], None], None]
    maps: set[UnfinishedMap]
    stopped: str | None

    @property
    def waiting(self) -> int:
        """The number of tasks from `submit` that wait to be sent."""
        ...

    @property
    def slots(self) -> int:
        """The number of slots in the cluster."""
        ...

    @property
    def most_slots(self) -> int:
        """The number of slots of the largest node."""
        ...

    def width(self, routine: Routine) -> int:
        """Return how many of a routine's tasks can run at once; at least 1."""
        ...

    def add(self, span: Span) -> None:
        """Queue tasks. Unless it is cancelled, their receiver gets exactly one outcome for each."""

    def cancel(self, receiver: OutcomeReceiver) -> None:
        """Cancel the tasks of a receiver."""

    def disband(self, group: Group) -> None:
        """End the workers that are kept for a group."""


def load_in_callback[T](dispatcher: Dispatcher, load: Callable[[Any], T], payload: Payload) -> T:
    """Return ``load(payload)``, or raise `NotImported` if there is time for `retry_after_import`."""
    return without_imports(load, payload) if dispatcher.stopped is None else load(payload)


def retry_after_import(dispatcher: Dispatcher, module: str, retry: Callable[[], None]) -> None:
    """Call `retry` once a thread has imported a module, or when the dispatcher stops, as its loop may then end."""

    def retry_if_due(_: object = None) -> None:
        if retry_if_due in dispatcher.listeners and (imported.done() or dispatcher.stopped is not None):
            del dispatcher.listeners[retry_if_due]
            retry()

    dispatcher.listeners[retry_if_due] = None
    imported = import_in_thread(module)
    imported.add_done_callback(retry_if_due)


def refuse_on_loop(dispatcher: Dispatcher, what: str, instead: str) -> None:
    """Raise `RuntimeError` if the caller, which is about to block, runs on the dispatcher's event loop."""
    if running_loop() is dispatcher.loop:
        raise RuntimeError(f"{what} would block the node's own event loop, and so wait for itself: use {instead}")
