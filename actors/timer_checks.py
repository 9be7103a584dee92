"""Checks the message of a timer or a reminder when it is set. A mistake would otherwise show only at its tick."""

import inspect
from collections.abc import Callable
from typing import Any

from .actor import Actor, ActorType
from .messages import Message
from .method_names import own_message
from .reminders import Cron
from .signatures import why_not_bound


def timer_message(actor_type: ActorType, actor: Actor | None, method: Callable[..., Any]) -> Message:
    """Return the message of a timer, or raise `TypeError`. See `own_message` for the arguments."""
    message = own_message(actor_type, actor, method)
    if message is None or message.streams:
        raise TypeError(
            f"a timer takes a non-streaming handler of the actor itself, such as self.flush, not {method!r}"
        )
    return message


def require_delays(first: float, every: float | Cron | None) -> None:
    """Raise `TypeError` unless `first` is at least 0, and a period is more than 0. Users may pass anything."""
    try:
        are_valid = first >= 0 and (every is None or isinstance(every, Cron) or every > 0)
    except TypeError:
        are_valid = False
    if not are_valid:
        raise TypeError(f"a timer takes seconds: at least 0 for after(), more than 0 for every(); not {first!r}")


def require_arguments(actor_name: str, message: Message, args: tuple[Any, ...]) -> None:
    """Raise `TypeError` if the handler of a timer or a reminder could never be called with `args`."""
    function = message.function
    is_decorated = hasattr(function, "__wrapped__") or hasattr(function, "__signature__")
    if not inspect.isfunction(function) or is_decorated:
        return  # a decorator may add arguments, so the signature proves nothing
    why = why_not_bound(function, len(args))
    if why is not None:
        raise TypeError(f"{actor_name}.{message.name} cannot be called later with these arguments: {why}")
