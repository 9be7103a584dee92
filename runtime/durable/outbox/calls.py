"""Turns the arguments of ``send(ref.method, *args, **kwargs)`` into a target, a handler and encoded arguments."""

from collections.abc import Callable
from typing import Any

from ringcast.errors import CodecError

from ....actors.job_target import without_job_options
from ....actors.messages import Message
from ....actors.ref import POOL, ActorRef
from ....actors.signatures import why_not_bound
from ....actors.verbs import message_parts
from ...codec.call_stamp import CallStamp
from ...codec.codec import Codec


def resolve_call(
    method: Callable[..., Any], args: tuple[Any, ...], kwargs: dict[str, Any], api_name: str
) -> tuple[ActorRef, Message, tuple[Any, ...], dict[str, Any]]:
    """Return the target, the handler and the arguments of a call that is to be sent.

    Args:
        method: A method of a ref, a queue or a topic.
        args: Its positional arguments.
        kwargs: Its keyword arguments.
        api_name: The function that the application has called, such as ``context.send``, for the text of errors.
    """
    owner: Any = getattr(method, "__self__", None)
    if hasattr(owner.__class__, "_as_message"):
        # A queue or a topic has an actor behind it, and translates the call into a message to that actor.
        method, args = owner._as_message(method.__name__, *args, **kwargs)
        kwargs = {}
    ref, handler = message_parts(method, api_name)
    return ref, handler, args, kwargs


def pack_call(
    ref: ActorRef, handler: Message, args: tuple[Any, ...], kwargs: dict[str, Any], codec: Codec, error_prefix: str
) -> bytes:
    """Check that a call can be sent, and encode its arguments. The text of an error begins with `error_prefix`.

    The target's key is encoded with them, because the message's own copy of it has lost its type, such as an enum.

    Raises:
        TypeError: If the message could never be delivered.
        CodecError: If an argument cannot be encoded.
    """
    reason = _why_undeliverable(ref, handler, args, kwargs)
    if reason is not None:
        raise TypeError(f"{error_prefix}: {reason}")
    try:
        return codec.pack([list(args), CallStamp.of(handler.function).stamped(args, kwargs), ref._key])
    except CodecError:
        raise CodecError(f"{error_prefix}: {codec.explain_arguments(args, kwargs)}") from None


def _why_undeliverable(ref: ActorRef, handler: Message, args: tuple[Any, ...], kwargs: dict[str, Any]) -> str | None:
    """Return why a message could never be delivered, or None if it can be."""
    if handler.streams:
        return "it streams its reply, which nobody would read"
    # The ref of a pool passes each call to one of several actors.
    if ref._type_name == POOL:
        return "a pool is not one target; send to a queue that its workers serve"
    if ref._options is not None and ref._options.idempotency_key is not None:
        return "a sent message needs no idempotency key; its handler has context.message_id"
    if handler.function is None:  # This node lacks the target's class, so there is no signature to check.
        return None
    return why_not_bound(handler.function, len(args), *without_job_options(kwargs))
