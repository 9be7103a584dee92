"""`named`: stable names for records and exceptions, independent of where their classes are defined."""

from collections.abc import Callable, Sequence
from typing import Any

from .naming import MAIN_MODULES, NAME_MAX, given_names, main_module_name, named_classes


def named[C: type](name: str, *, aliases: Sequence[str] = ()) -> Callable[[C], C]:
    """Set the name of a dataclass, enum, model or exception in messages and stored state.

    The default name is ``module:qualname``. When you move or rename a class, give it its former name. Stored state
    then still loads, and nodes that run the older code still understand it::

        @named("shop:Item")
        @dataclass
        class Article:
            title: str

    Args:
        name: The name that is sent and stored. Subclasses do not inherit it.
        aliases: Further names that are read as this class.

    Raises:
        TypeError: If a name is invalid or belongs to another class, or if the class is an actor.
    """
    if isinstance(aliases, str):
        raise TypeError(f"named(aliases={aliases!r}): it takes a list of names")
    for one in (name, *aliases):
        if not isinstance(one, str) or not 0 < len(one) <= NAME_MAX:
            raise TypeError(f'named({one!r:.60}): a name has 1 to {NAME_MAX} characters, as in @named("shop.Item")')
    names = _Names(name, *aliases)

    def decorate(cls: Any) -> Any:
        if not isinstance(cls, type) or hasattr(cls, "__class_options__"):
            raise TypeError(f"@named is for records and exceptions, not {cls!r}; an actor has the class keyword name=")
        names.__set_name__(cls, _ATTRIBUTE)
        setattr(cls, _ATTRIBUTE, names)
        return cls

    return decorate


_ATTRIBUTE = "__ringcast_names__"


class _Names:
    """A class attribute that registers its owner, and also a copy of it such as ``dataclass(slots=True)`` makes."""

    def __init__(self, *names: str) -> None:
        self._names = names

    def __set_name__(self, owner: type, attribute: str) -> None:
        for name in self._names:
            other = named_classes.get(name, owner)
            if definition(other) != definition(owner):
                raise TypeError(f"{owner!r} cannot be named {name!r}: {other!r} has that name already; choose another")
        named_classes.update(dict.fromkeys(self._names, owner))
        given_names[owner] = self._names[0]


def definition(cls: type) -> tuple[str | None, str]:
    """Identify a class statement, which runs again when its module is reloaded or a script imports itself."""
    return main_module_name() if cls.__module__ in MAIN_MODULES else cls.__module__, cls.__name__
