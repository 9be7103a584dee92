"""`props`: an actor class with type-checked constructor arguments, which can be sent to another node."""

import inspect
from collections.abc import Callable
from dataclasses import dataclass
from typing import Any, cast, get_origin

from .actor import Actor, actor_type
from .signatures import why_not_bound


@dataclass(frozen=True, slots=True)
class Props[A]:
    """An actor class and its constructor arguments. Create one with `props` and pass it to `Node.spawn`."""

    cls: type[A]
    args: tuple[Any, ...]
    kwargs: dict[str, Any]


def unsubscripted(cls: Any) -> Any:
    """Return ``Box`` for ``Box[int]``, and anything else unchanged. Type arguments do not identify an actor."""
    return cls if get_origin(cls) is None else unsubscripted(getattr(cls, "__origin__", None))


def require_concrete(cls: type) -> None:
    """Check that a class can be instantiated.

    Raises:
        TypeError: If `cls` is abstract; the message lists the missing methods.
    """
    if inspect.isabstract(cls):
        missing = ", ".join(sorted(getattr(cls, "__abstractmethods__", ())))
        raise TypeError(f"{cls.__qualname__} is abstract: implement {missing} in a subclass")


def props[**P, ActorT: Actor](cls: Callable[P, ActorT], /, *args: P.args, **kwargs: P.kwargs) -> Props[ActorT]:
    """Describe an actor to spawn: ``props(Worker, "queue", retries=3)``.

    Raises:
        TypeError: If `cls` is not a concrete actor class, or the arguments do not match its constructor.
    """
    actor_class = cast("type[Actor]", unsubscripted(cls))
    actor_type(actor_class)
    require_concrete(actor_class)
    if actor_class.__init__ is object.__init__:
        if args or kwargs:
            raise TypeError(f"{actor_class.__qualname__} has no constructor of its own; it takes no arguments")
    elif (why := why_not_bound(actor_class.__init__, len(args), *kwargs.keys())) is not None:
        raise TypeError(f"props({actor_class.__qualname__}, …): {why}")
    return Props(cast("type[ActorT]", actor_class), args, dict(kwargs))
