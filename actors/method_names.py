"""Finds the message that an expression such as ``self.flush`` or ``Cart.total`` stands for.

``__name__`` is not enough: a `partialmethod` has none, and a wrapper may have any. Descriptors also return a new object
on each access, so candidates are compared by what they are made of.
"""

import functools
import inspect
from collections.abc import Collection
from types import FunctionType, MethodType
from typing import Any

from ringcast.interpreter.code_objects import closure_of

from .actor import Actor, ActorType
from .messages import Message

_DEPTH_MAX = 6


def own_message(actor_type: ActorType, actor: Actor | None, method: object) -> Message | None:
    """Return the message of a method that is bound to `actor`, which is None while its ``__init__`` runs."""
    owner = getattr(method, "__self__", None)
    if actor is None:
        actor = next((part for part in (owner, *_parts(method)) if type(part) is actor_type.cls), None)
    name = _attribute_name(actor, actor_type.messages, method)
    if name is None and actor is not None and owner is actor:  # such as `super().flush`
        name = getattr(method, "__name__", None)
    return actor_type.messages.get(name or "")


def message_name(actor_type: ActorType | None, method: object) -> str | None:
    """Return the name of a method that was taken from an actor class, one of its bases, or a protocol."""
    if actor_type is not None:
        for base in actor_type.cls.__mro__:
            if (name := _attribute_name(base, actor_type.messages, method)) is not None:
                return name
    return None if inspect.ismethod(method) else getattr(method, "__name__", None)


def _attribute_name(owner: object, names: Collection[str], method: object) -> str | None:
    likely = getattr(method, "__name__", "")
    if likely in names and _is_same(getattr(owner, likely, None), method):
        return likely
    return next((name for name in names if hasattr(owner, name) and _is_same(getattr(owner, name), method)), None)


def _is_same(one: object, other: object, depth: int = _DEPTH_MAX) -> bool:
    if one is other:
        return True
    if type(one) is not type(other) or not depth:
        return False
    if type(one) is MethodType and one == other:  # the same function of the same object
        return True
    ours = _parts(one)
    theirs = _parts(other)
    return 0 < len(ours) == len(theirs) and all(_is_same(a, b, depth - 1) for a, b in zip(ours, theirs, strict=True))


def _parts(value: Any) -> tuple[Any, ...]:
    """Return what a callable is made of; nothing for values that are compared by identity."""
    kind: type = type(value)  # pyright: ignore[reportUnknownVariableType]
    if issubclass(kind, (Actor, type)) or not callable(value):
        return ()
    made: Any = value
    if issubclass(kind, functools.partial):
        return (made.func, *made.args, *made.keywords, *made.keywords.values())
    if kind is FunctionType:
        keywords: dict[str, Any] = made.__kwdefaults__ or {}
        return (made.__code__, *(made.__defaults__ or ()), *keywords.values(), *closure_of(made))
    if isinstance(value, MethodType):  # includes wrapt's proxies
        return made.__func__, made.__self__
    if isinstance(value, FunctionType):  # a proxy
        return (getattr(made, "__wrapped__", made),)
    return tuple(getattr(made, "__dict__", {}).values())
