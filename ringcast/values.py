"""A `dataclass` decorator that defines frozen, slotted classes in a quarter of the standard one's time.

ringcast defines about 150 such classes at import. Before Python 3.13, the standard decorator compiles six methods per
class, one at a time. This one compiles only ``__init__``; the other methods are closures or shared functions.

The result works with `dataclasses.fields`, `replace`, `is_dataclass`, ``match`` and pickle. Type checkers see the
standard decorator, which also handles any class with other options or features.
"""

from __future__ import annotations

import dataclasses
from collections.abc import Mapping, Sequence
from dataclasses import MISSING, Field, FrozenInstanceError
from operator import attrgetter
from reprlib import recursive_repr
from typing import TYPE_CHECKING, Any, cast

__all__ = ["dataclass", "state"]

if TYPE_CHECKING:
    from dataclasses import dataclass
else:

    def dataclass(**options: bool) -> Any:
        """Return a decorator like `dataclasses.dataclass`, which has the same options."""
        if options == {"frozen": True, "slots": True}:
            return _frozen
        return dataclasses.dataclass(**options)


_GENERATED_METHODS = {
    "__init__",
    "__repr__",
    "__eq__",
    "__hash__",
    "__setattr__",
    "__delattr__",
    "__getstate__",
    "__setstate__",
}


def _frozen(cls: type) -> type:
    if not _is_plain(cls):
        standard: Any = dataclasses.dataclass(frozen=True, slots=True)
        return cast(type, standard(cls))
    with_fields: Any = dataclasses.dataclass(init=False, repr=False, eq=False, slots=True)
    made: Any = with_fields(cls)
    parameters = made.__dataclass_params__
    parameters.init = parameters.repr = parameters.eq = parameters.frozen = True  # for introspection
    fields = dataclasses.fields(made)
    members: Mapping[str, Any] = vars(cast(type, made))
    setters = [members[field.name].__set__ for field in fields]
    for method in (_constructor(made, fields, setters), *_comparison(fields)):
        method.__qualname__ = f"{made.__qualname__}.{method.__name__}"
        setattr(made, method.__name__, method)
    made.__repr__, made.__setattr__, made.__delattr__ = _repr, _refuse_to_set, _refuse_to_delete
    made.__getstate__, made.__setstate__ = state, _restore
    return cast(type, made)


def _is_plain(cls: type) -> bool:
    """Return whether the class has no dataclass bases, special fields or custom versions of generated methods."""
    if _GENERATED_METHODS & vars(cls).keys() or any(map(dataclasses.is_dataclass, cls.__mro__[1:])):
        return False
    if any("InitVar" in str(kind) or "KW_ONLY" in str(kind) for kind in vars(cls).get("__annotations__", {}).values()):
        return False
    fields: list[Field[Any]] = [value for value in vars(cls).values() if isinstance(value, Field)]
    return all(
        field.init and field.repr and field.compare and field.hash is None and field.kw_only is not True
        for field in fields
    )


class _FactoryDefault:
    """Sentinel default for a parameter whose field has a default factory."""

    def __repr__(self) -> str:
        return "<factory>"


_FACTORY_DEFAULT = _FactoryDefault()


def _constructor(made: type, fields: Sequence[Field[Any]], setters: Sequence[Any]) -> Any:
    """Compile an ``__init__`` whose parameters are the fields."""
    names: dict[str, Any] = {"__name__": made.__module__, "_made": _FACTORY_DEFAULT}
    parameters, body = ["self"], list[str]()
    for field, setter in zip(fields, setters, strict=True):
        name, default, value = field.name, "", field.name
        names[f"_set_{name}"] = setter
        if field.default is not MISSING:
            names[f"_default_{name}"] = field.default
            default = f"=_default_{name}"
        elif field.default_factory is not MISSING:
            names[f"_make_{name}"] = field.default_factory
            default, value = "=_made", f"_make_{name}() if {name} is _made else {name}"
        parameters.append(name + default)
        body.append(f"_set_{name}(self, {value})")
    if hasattr(made, "__post_init__"):
        body.append("self.__post_init__()")
    exec(f"def __init__({', '.join(parameters)}):\n " + "\n ".join(body or ["pass"]), names)
    constructor = names["__init__"]
    constructor.__annotations__ = {field.name: field.type for field in fields} | {"return": None}
    return constructor


def _comparison(fields: Sequence[Field[Any]]) -> tuple[Any, Any]:
    names = [field.name for field in fields]
    # Repeat the first name so that one field also gives a tuple, which compares items by identity first.
    values = attrgetter(*names, *names[:1]) if names else type

    def __eq__(self: object, other: object) -> bool:
        if other.__class__ is self.__class__:
            return bool(values(self) == values(other))
        return NotImplemented

    def __hash__(self: object) -> int:
        return hash(values(self))

    return __eq__, __hash__


def state(self: Any) -> list[Any]:
    """Return the field values for pickling; used as ``__getstate__``."""
    return [getattr(self, field.name) for field in dataclasses.fields(self)]


def _restore(self: Any, state: list[Any]) -> None:
    for field, value in zip(dataclasses.fields(self), state, strict=True):
        object.__setattr__(self, field.name, value)


@recursive_repr()
def _repr(self: Any) -> str:
    values = (f"{field.name}={getattr(self, field.name)!r}" for field in dataclasses.fields(self))
    return f"{type(self).__qualname__}({', '.join(values)})"


def _refuse_to_set(self: object, name: str, value: object) -> None:
    raise FrozenInstanceError(f"cannot assign to field {name!r}")


def _refuse_to_delete(self: object, name: str) -> None:
    raise FrozenInstanceError(f"cannot delete field {name!r}")
