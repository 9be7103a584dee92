"""The messages through which a `RunHandle` reaches its run.

Each resumable handler ``answer`` brings one message for each verb, named like ``answer#status``. So the verbs are
routed, limited and authorized like any call, and are exposed if their handler is. No method can have such a name.
"""

from __future__ import annotations

import functools
from collections.abc import Iterable
from typing import Final, Literal, TypeAlias, get_args

from .messages import HandlerOptions, Message, ResumableOptions

RunVerb: TypeAlias = Literal["start", "status", "result", "follow", "steps", "cancel", "approvals", "approve", "deny"]

VERBS: Final[tuple[RunVerb, ...]] = get_args(RunVerb)

_STREAMS = frozenset({"result", "follow"})


def verb_name(handler: str, verb: RunVerb) -> str:
    """Return the name of the message for a verb."""
    return f"{handler}#{verb}"


def split_verb(name: str) -> tuple[str, RunVerb | None]:
    """Return the handler that a message belongs to, and its verb if it has one."""
    handler, _, verb = name.partition("#")
    return (handler, verb) if verb in VERBS else (name, None)


def verbs_of(handlers: Iterable[Message]) -> dict[str, Message]:
    """Return the messages for the verbs of the resumable ones among some handlers, by name."""
    made = (_message(one, verb) for one in handlers if one.options.resumable for verb in VERBS)
    return {message.name: message for message in made}


@functools.cache
def verb_of_unknown_class(class_name: str, handler: str, verb: RunVerb) -> Message:
    """Return the message for a verb of a class that is known only by name."""
    return _message(Message(class_name, handler, None, False, HandlerOptions()), verb)


def _message(handler: Message, verb: RunVerb) -> Message:
    """The function is never called. It only shows that the class is here, and gives ``start`` its signature."""
    options = HandlerOptions(read_only=True) if verb in _STREAMS else ResumableOptions()
    name, function = verb_name(handler.name, verb), handler.function
    return Message(handler.class_name, name, function, verb in _STREAMS, options, handler.is_exposed, True)
