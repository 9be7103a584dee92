"""Checks a message of the SQL function ``ringcast_send`` on its target's node, before each try.

Anybody who may call that function in the database can name any class and handler, and writes the arguments as JSON. So
only handlers that opt in are reached, and their arguments are validated against their annotations.
"""

from collections.abc import Callable
from typing import TYPE_CHECKING, Any

from ....actors.messages import Message

if TYPE_CHECKING:
    from ...activation.placement.hosted_classes import HostedClass

type Arguments = tuple[tuple[Any, ...], dict[str, Any]]
"""The positional and the keyword arguments of a call."""

type JsonReader = Callable[[Message, bytes], Arguments]
"""Validates a JSON object against a handler's parameters, and raises if it does not fit."""


class RejectedError(Exception):
    """A message from SQL does not fit its target. Trying again is useless, so it is dead-lettered at once."""


def takes_sql(actor_class: HostedClass) -> bool:
    """Return whether this node has the code of a class, and any handler of it has ``from_sql=True``."""
    return actor_class.is_here and any(message.is_from_sql for message in actor_class.actor.messages.values())


def checked_call(
    actor_class: HostedClass, handler: str, body: bytes, read_json: JsonReader
) -> tuple[Message, Arguments]:
    """Return the handler and the decoded arguments of a call from SQL.

    Args:
        actor_class: The target's class, whose code this node has.
        handler: The name of the handler.
        body: The arguments, as a JSON object.
        read_json: Validates and decodes them.

    Raises:
        RejectedError: If SQL may not make this call, or the arguments do not fit.
    """
    message = actor_class.actor.messages.get(handler)
    if message is None:
        raise RejectedError(
            f"{actor_class.name} has no handler {handler!r}: check the name that was given to ringcast_send"
        )
    if not message.is_from_sql or message.streams:
        raise RejectedError(
            f"ringcast_send may not call {actor_class.name}.{handler}: mark the handler @handler(from_sql=True)"
        )
    if actor_class.actor.required:
        raise RejectedError(f"{actor_class.name} cannot be reached by a key, because its constructor needs arguments")
    try:
        return message, read_json(message, body)
    except Exception as error:  # a model's own validator may raise anything
        raise RejectedError(f"its arguments do not fit {actor_class.name}.{handler}: {error}") from error
