"""`provided`: an attribute of an actor that its node supplies, such as a database engine or an HTTP client.

A dependency is identified by the name of its type, not by the type object. So it is found after a module was reloaded,
in a script that imports itself, and by a class that was sent by value.
"""

from __future__ import annotations  # noqa: TID251 - It keeps the public signatures readable.

import typing
from collections.abc import Awaitable, Callable, Collection, Iterable
from typing import TYPE_CHECKING, Any, NewType, NoReturn, cast

from ringcast.errors import ConfigError

from .naming import MAIN_MODULES, main_module_name

if TYPE_CHECKING:
    from typing_extensions import TypeForm


def provided[T](key: TypeForm[T], /) -> T:
    """Declare an attribute that the node supplies: ``db = provided(AsyncEngine)`` in the body of an actor class.

    The attribute is already available in ``__init__``. All actors on a node share the value that the node's provider
    created; see ``Node(provide=…)``. A node hosts the class only if it provides all of the class's dependencies.

    If a provider fails to open, the node does not start. If a task group inside one fails, the node leaves the cluster.
    A provider that takes longer than ``drain_timeout`` to close is cancelled.

    Args:
        key: A class, a protocol or a `NewType`. The node must have a provider for exactly this type.

    Raises:
        TypeError: If `key` is not such a type.
    """
    name = dependency_name(key)
    if name is None:
        raise TypeError(
            f"provided({key!r:.100}): it takes a class, a protocol or a NewType, such as provided(AsyncEngine). The "
            f"function that makes the value goes to Node(provide={{AsyncEngine: …}})"
        )
    return cast(T, _Dependency(name))


class Provided(dict[str, object]):
    """The values of a node's open providers, by the names of their types."""

    def __init__(self, reopen: Callable[[str, object], Awaitable[object]]) -> None:
        """Start empty. `reopen` takes a name and the value that has failed; see `Context.reopen`."""
        self.reopen = reopen


class _Dependency:
    """The descriptor behind `provided`. A value that is assigned to the attribute replaces the node's."""

    def __init__(self, name: str) -> None:
        self._name = name
        self._attribute = ""

    def __set_name__(self, owner: type, attribute: str) -> None:
        if attribute == "context" or (attribute == "state" and getattr(owner, "__is_durable__", False)):
            raise TypeError(f"{owner.__qualname__}.{attribute}: the name is reserved by the runtime; choose another")
        self._attribute = attribute

    def __get__(self, actor: Any, owner: type | None = None) -> object:
        if actor is None:
            return self
        own: dict[str, object] = actor.__dict__
        if self._attribute in own:
            return own[self._attribute]
        try:
            return actor.context._activation.provided[self._name]
        except KeyError:
            raise ConfigError(f"{type(actor).__qualname__} cannot run here: {lack([self._name], ())}") from None
        except AttributeError:
            raise TypeError(
                f"{type(actor).__qualname__}.{self._attribute} is provided to actors that a node has started: get one "
                f"with node.ref(…), or assign the attribute"
            ) from None

    def __set__(self, actor: object, value: object) -> None:
        if value is not self:  # the constructor of a dataclass assigns the field's default
            vars(actor)[self._attribute] = value

    def __getattr__(self, attribute: str) -> NoReturn:
        raise AttributeError(
            f"{self!r} has no attribute {attribute!r}: it belongs in the body of an actor class, and the value is "
            f"read through `self`. Elsewhere use node.provided(…)"
        )

    def __repr__(self) -> str:
        return f"provided({vars(self).get('_name')})"


def dependency_name(key: object) -> str | None:
    """Return the name by which a dependency is known, or None if `key` is not a type."""
    if (origin := typing.get_origin(key)) is not None:
        if not isinstance(origin, type) or origin.__module__ in ("types", "typing"):  # a union, or `Annotated`
            return None
        arguments = (dependency_name(argument) or repr(argument) for argument in typing.get_args(key))
        return f"{dependency_name(origin)}[{', '.join(arguments)}]"
    if not isinstance(key, (type, NewType)):
        return None
    module = (main_module_name() or "__main__") if key.__module__ in MAIN_MODULES else key.__module__
    return f"{module}.{cast('Any', key).__qualname__}".removeprefix("builtins.")


def needs_of(cls: type) -> tuple[str, ...]:
    """Return the names of the dependencies that a class declares or inherits, sorted."""
    attributes = {name: value for base in reversed(cls.__mro__) for name, value in vars(base).items()}
    return tuple(sorted({value._name for value in attributes.values() if type(value) is _Dependency}))


def lack(needs: Iterable[str], has: Collection[str]) -> str | None:
    """Explain which of a class's `needs` a node lacks, given what it `has`. Return None if it lacks nothing."""
    missing = [name for name in needs if name not in has]
    if not missing:
        return None
    providers = ", ".join(f"{name.partition('[')[0].rpartition('.')[2]}: …" for name in missing)
    return f"it needs {' and '.join(missing)}, which this node does not provide: Node(provide={{{providers}}})"
