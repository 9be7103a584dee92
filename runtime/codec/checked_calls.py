"""Calls a class with the values that a client has sent, and checks what comes out; see `constructors`."""

import dataclasses
import inspect
import weakref
from collections.abc import Callable, Mapping
from dataclasses import dataclass
from typing import Any

from ringcast.errors import CodecError

from ...actors.naming import wire_name
from ...actors.signatures import signature

Values = dict[str, Any]

TRUSTED, IGNORED = "__ringcast_trusted__", "__ringcast_ignored__"
"""The class attributes in which `trust_clients` keeps names."""

TRUST_WHOLE = "have clients send plain values, or skip all its checks with @ringcast.trust_clients()"
VARIADIC = (inspect.Parameter.VAR_POSITIONAL, inspect.Parameter.VAR_KEYWORD)
_BY_NAME = (inspect.Parameter.POSITIONAL_OR_KEYWORD, inspect.Parameter.KEYWORD_ONLY)
_NOTHING: Any = object()


@dataclass(frozen=True, slots=True)
class _Constructor:
    """The signature of a class's constructor.

    Attributes:
        parameters: The parameters; empty if there is no signature, as for built-in exceptions.
        accepted: The names of all parameters.
        required: The names of the parameters without a default.
        is_by_name: Whether every parameter can be passed by keyword, and none is variadic.
        is_variadic: Whether the constructor takes ``*args`` or ``**kwargs``.
        renamed: Parameter names by field name, where they differ: pydantic dataclasses use aliases.
    """

    parameters: tuple[inspect.Parameter, ...]
    accepted: frozenset[str]
    required: frozenset[str]
    is_by_name: bool
    is_variadic: bool
    renamed: Mapping[str, str]


_constructors: weakref.WeakKeyDictionary[type, _Constructor] = weakref.WeakKeyDictionary()


def trusted_in(cls: type) -> frozenset[str]:
    """Return the names of the fields that a class takes as a client has sent them."""
    return getattr(cls, TRUSTED, frozenset[str]())


def construct_checked(cls: type, received: Values, make: Callable[[Values], Any]) -> Any:
    """Build a record from the received values, checking that `make` is idempotent on them.

    Raises:
        CodecError: If a second construction changes the fields again.
    """
    made = make(received)
    check_idempotent(cls, made, received, make)
    return made


def check_idempotent(cls: type, made: object, received: Values, make: Callable[[Values], Any]) -> None:
    """Raise `CodecError` if `make` has changed values in making a record, and would change them again."""
    changed = changed_in(made, received)
    if changed:  # normalizing values is allowed, if a second pass leaves them unchanged
        now = {name: getattr(made, name) for name in changed if hasattr(made, name)}
        refuse_changed(cls, changed_in(make({**received, **now}), now))


def changed_in(made: object, values: Mapping[str, object]) -> list[str]:
    """Return the names of the `values` that a new record does not have, unless its class allows that."""
    changed = [
        name
        for name, value in values.items()
        if (now := getattr(made, name, _NOTHING)) is not value and not is_same(now, value)
    ]
    cls = type(made)
    return changed and [name for name in changed if name not in {*trusted_in(cls), *getattr(cls, IGNORED, ())}]


def is_same(one: object, other: object) -> bool:
    """Return whether two values are equal, whatever their comparison returns or raises."""
    if one is other:
        return True
    try:
        same: object = one == other
    except Exception:
        return False
    return same if isinstance(same, bool) else repr(one) == repr(other)  # arrays compare element by element


def refuse_changed(cls: type, names: list[str]) -> None:
    """Raise `CodecError` if the constructor has changed any field."""
    if not names:
        return
    trusted = "" if tuple in cls.__mro__ else ", ".join(map(repr, names))
    advice = f"have clients send plain values, or let them set it with @ringcast.trust_clients({trusted:.200})"
    if trusted and not set(names) & constructor_of(cls).accepted:
        advice += f", or keep the node's own with @ringcast.trust_clients(ignore=[{trusted:.200}])"
    if BaseException in cls.__mro__:
        advice = "make the constructor idempotent, or have clients send plain values"
    raise CodecError(
        f"a client has sent a {wire_name(cls)}, and its constructor makes something else of the "
        f"{', '.join(names):.200} that it has: {advice}"
    )


def constructor_of(cls: type[Any]) -> _Constructor:
    """Return the cached signature of a class's constructor."""
    form = _constructors.get(cls)
    if form is None:
        try:
            parameters = tuple(signature(cls).parameters.values())
        except ValueError:
            parameters = ()
        accepted = frozenset(one.name for one in parameters)
        ours: Mapping[str, Any] = getattr(cls, "__pydantic_fields__", {}) if dataclasses.is_dataclass(cls) else {}
        aliases = {name: alias_of(field) for name, field in ours.items() if name not in accepted}
        form = _constructors[cls] = _Constructor(
            parameters,
            accepted,
            frozenset(one.name for one in parameters if one.default is one.empty and one.kind not in VARIADIC),
            all(one.kind in _BY_NAME for one in parameters),
            any(one.kind in VARIADIC for one in parameters),
            {name: alias for name, alias in aliases.items() if alias is not None},
        )
    return form


def alias_of(field: Any) -> str | None:
    """Return the name under which pydantic takes a field, if that is not its own."""
    alias = field.validation_alias or field.alias
    return next((one for one in getattr(alias, "choices", [alias]) if isinstance(one, str)), None)


def call_class(cls: type[Any], values: Values, positional: int = 0) -> Any:
    """Call a class with the values for which it has parameters.

    Args:
        cls: The class.
        values: The values by parameter name.
        positional: How many values to pass positionally, where a parameter allows both ways.

    Raises:
        CodecError: If a required parameter has no value.
    """
    form = constructor_of(cls)
    if form.is_by_name and not positional and form.required <= values.keys() <= form.accepted:
        return cls(**values)
    args = list[Any]()
    named = Values()
    values = dict(values)
    for parameter in form.parameters:
        name = parameter.name
        kind = parameter.kind
        if kind is inspect.Parameter.VAR_POSITIONAL:
            args += values.values() if not named and not args else ()
        elif kind is inspect.Parameter.VAR_KEYWORD:
            named |= {} if args else values
        elif name not in values and parameter.default is parameter.empty:
            raise CodecError(
                f"a {wire_name(cls)} cannot be built out of what a client has sent: its constructor takes {name!r}, "
                "which is missing: "
                f"{'have clients send plain values' if issubclass(cls, BaseException) else TRUST_WHOLE}"
            )
        elif kind is inspect.Parameter.POSITIONAL_ONLY:
            args.append(values.pop(name, parameter.default))
        elif name in values and len(args) < positional and not named and kind is not inspect.Parameter.KEYWORD_ONLY:
            args.append(values.pop(name))
        elif name in values:
            named[name] = values.pop(name)
    return cls(*args, **named)
