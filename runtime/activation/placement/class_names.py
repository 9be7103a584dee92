"""The names under which the store knows actor classes.

The wire name of a class that is sent by value ends in a digest that differs by process, so it must not be stored.
"""

from collections.abc import Iterator

from ....actors.actor import Actor, ActorType, actor_type
from ....actors.naming import received_classes, travels_by_value


def stored_name(actor: ActorType) -> str:
    """Return a name that holds in later processes too, if the class has rows or a ``name=``."""
    if actor.by_value and actor.cls.__is_durable__:
        return actor.options.name or actor.name.partition("@")[0]
    return actor.options.name or actor.name


def by_value_class(name: str) -> ActorType | None:
    """Return the class of this process that is sent by value and has this stored name, unless there are several.

    One that was defined here goes before those that other processes have sent.

    A stored name may be a wire name with its digest. That stands for the class which is defined in the same place.
    """
    place, digest, _ = name.partition("@")

    def matches(cls: type[Actor]) -> bool:
        given = cls.__class_options__.name
        is_there = f"{cls.__module__}:{cls.__qualname__}" == place
        return is_there and cls.__is_durable__ if given is None else given == name or (is_there and bool(digest))

    found = {cls for cls in classes_below(Actor) if matches(cls) and travels_by_value(cls)}
    found = {cls for cls in found if cls not in received_classes} or found
    return actor_type(found.pop()) if len(found) == 1 else None


def classes_below(base: type[Actor]) -> Iterator[type[Actor]]:
    """Yield all subclasses, including those that are sent by value and so hosted by no member."""
    for cls in base.__subclasses__():
        yield cls
        yield from classes_below(cls)
