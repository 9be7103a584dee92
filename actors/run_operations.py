"""The messages through which a `RunHandle` reaches its run.

Each resumable handler ``answer`` brings one message for each operation, named like ``answer#status``. So the operations
are routed, limited and authorized like any call, and are exposed if their handler is. No method can have such a name.
"""

import functools
from collections.abc import Iterable
from typing import Final, Literal, get_args

from .messages import HandlerOptions, Message, ResumableOptions

RunVerb = Literal["start", "status", "result", "follow", "steps", "cancel", "approvals", "approve", "deny"]
"""An operation of a run's handle, as an ``authorize`` hook sees it."""

RunOperation = Literal[RunVerb, "outcome"]
"""An operation on the wire. A hook sees ``outcome`` as ``result``."""

OPERATIONS: Final[tuple[RunOperation, ...]] = get_args(RunOperation)

_STREAMS = frozenset({"result", "outcome", "follow"})


def operation_name(handler: str, operation: RunOperation) -> str:
    """Return the name of the message for an operation."""
    return f"{handler}#{operation}"


def split_operation(name: str) -> tuple[str, RunOperation | None]:
    """Return the handler that a message belongs to, and its operation if it has one."""
    handler, _, operation = name.partition("#")
    return (handler, operation) if operation in OPERATIONS else (name, None)


def operation_messages(handlers: Iterable[Message]) -> dict[str, Message]:
    """Return the messages for the operations of the resumable ones among some handlers, by name."""
    made = (_message(one, operation) for one in handlers if one.options.resumable for operation in OPERATIONS)
    return {message.name: message for message in made}


@functools.cache
def operation_of_unknown_class(class_name: str, handler: str, operation: RunOperation) -> Message:
    """Return the message for an operation of a class that is known only by name."""
    return _message(Message(class_name, handler, None, False, HandlerOptions()), operation)


def _message(handler: Message, operation: RunOperation) -> Message:
    """The function is never called. It only shows that the class is here, and gives ``start`` its signature."""
    options = HandlerOptions(read_only=True) if operation in _STREAMS else ResumableOptions()
    name = operation_name(handler.name, operation)
    function = handler.function
    return Message(handler.class_name, name, function, operation in _STREAMS, options, handler.is_exposed, True)
