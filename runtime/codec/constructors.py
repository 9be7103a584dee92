"""Rebuild clients' records and exceptions by calling their constructors.

A member's records are restored directly from their fields (see `records`), because the constructor ran at the sender. A
client is not trusted to have run it. Its values therefore pass through the constructor, ``__post_init__`` and pydantic
or msgspec validation again. Fields with ``init=False``, private attributes and other instance attributes are never
taken from a client.

The constructor receives the fields of an already constructed record, so it must be idempotent: one that converts euros
to cents would convert twice. Such records are detected by comparison and rejected.
"""

from __future__ import annotations

import dataclasses
import enum
import inspect
import sys
import weakref
from collections.abc import Callable, Iterable, Mapping
from functools import partial
from types import MappingProxyType
from typing import Any, cast, get_args

from ringcast.errors import CallError, CodecError, StoreError
from ringcast.values import dataclass

from ...actors.naming import wire_name
from ...actors.signatures import signature
from .error_parts import check_fields, content_of_error
from .extensions import Code
from .records import check_names, derives, fields_of, namedtuple_items, put_together_record

__all__ = ["construct_error", "construct_record"]

Values = dict[str, Any]

_NOTHING: Any = object()
_VARIADIC = (inspect.Parameter.VAR_POSITIONAL, inspect.Parameter.VAR_KEYWORD)
_BY_NAME = (inspect.Parameter.POSITIONAL_OR_KEYWORD, inspect.Parameter.KEYWORD_ONLY)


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


def construct_record(code: int, cls: type[Any], content: Any) -> object:
    """Build a client's record through its constructor.

    Raises:
        CodecError: If the constructor rejects the fields or cannot be called with them.
    """
    make = _MAKERS.get(code)
    return put_together_record(code, cls, content) if make is None else _guarded(cls, partial(make, cls, content))


def construct_error(cls: type, content: Any) -> BaseException:
    """Build a client's exception through its constructor, and restore its notes.

    Raises:
        CodecError: If the constructor rejects the arguments or cannot be called with them.
    """
    return cast("BaseException", _guarded(cls, partial(_error, cls, content)))


def _guarded(cls: type, make: Callable[[], object]) -> object:
    try:
        return make()
    except (CodecError, KeyboardInterrupt):
        raise
    except BaseException as error:  # a constructor that calls `sys.exit` must not stop this node
        what = f"{wire_name(cls)} refuses what a client has sent: {type(error).__name__}: {error}"
        raise CodecError(what) from error


# ---- calling a class -----------------------------------------------------------------------------


def _construct_checked(cls: type, received: Values, make: Callable[[Values], Any]) -> Any:
    """Build a record from the received values, checking that `make` is idempotent on them.

    Raises:
        CodecError: If a second construction changes the fields again.
    """
    made = make(received)
    changed = _changed(made, received)
    if changed:  # normalizing values is allowed, if a second pass leaves them unchanged
        now = {name: getattr(made, name) for name in changed if hasattr(made, name)}
        _refuse_changed(cls, _changed(make({**received, **now}), now))
    return made


def _changed(made: object, values: Mapping[str, object]) -> list[str]:
    return [
        name
        for name, value in values.items()
        if (now := getattr(made, name, _NOTHING)) is not value and not _is_same(now, value)
    ]


def _is_same(one: object, other: object) -> bool:
    if one is other:
        return True
    try:
        same: object = one == other
    except Exception:
        return False
    return same if isinstance(same, bool) else repr(one) == repr(other)  # arrays compare element by element


def _refuse_changed(cls: type, names: Iterable[str]) -> None:
    if changed := ", ".join(names):
        raise CodecError(
            f"a client has sent a {wire_name(cls)}, and its constructor makes something else of the {changed} that it "
            f"has: make the constructor idempotent, or have clients send plain values"
        )


def _constructor_of(cls: type[Any]) -> _Constructor:
    form = _constructors.get(cls)
    if form is None:
        try:
            parameters = tuple(signature(cls).parameters.values())
        except ValueError:
            parameters = ()
        accepted = frozenset(one.name for one in parameters)
        ours: Mapping[str, Any] = getattr(cls, "__pydantic_fields__", {}) if dataclasses.is_dataclass(cls) else {}
        aliases = {name: _alias(field) for name, field in ours.items() if name not in accepted}
        form = _constructors[cls] = _Constructor(
            parameters,
            accepted,
            frozenset(one.name for one in parameters if one.default is one.empty and one.kind not in _VARIADIC),
            all(one.kind in _BY_NAME for one in parameters),
            any(one.kind in _VARIADIC for one in parameters),
            {name: alias for name, alias in aliases.items() if alias is not None},
        )
    return form


def _call(cls: type[Any], values: Values, positional: int = 0) -> Any:
    """Call a class with the values for which it has parameters.

    Args:
        cls: The class.
        values: The values by parameter name.
        positional: How many values to pass positionally, where a parameter allows both ways.

    Raises:
        CodecError: If a required parameter has no value.
    """
    form = _constructor_of(cls)
    if form.is_by_name and not positional and form.required <= values.keys() <= form.accepted:
        return cls(**values)
    args, named, values = list[Any](), Values(), dict(values)
    for parameter in form.parameters:
        name, kind = parameter.name, parameter.kind
        if kind is inspect.Parameter.VAR_POSITIONAL:
            args += values.values() if not named and not args else ()
        elif kind is inspect.Parameter.VAR_KEYWORD:
            named |= {} if args else values
        elif name not in values and parameter.default is parameter.empty:
            raise CodecError(
                f"a {wire_name(cls)} cannot be made of what a client has sent: its constructor takes {name!r}, which "
                f"is missing: have clients send plain values"
            )
        elif kind is inspect.Parameter.POSITIONAL_ONLY:
            args.append(values.pop(name, parameter.default))
        elif name in values and len(args) < positional and not named and kind is not inspect.Parameter.KEYWORD_ONLY:
            args.append(values.pop(name))
        elif name in values:
            named[name] = values.pop(name)
    return cls(*args, **named)


# ---- dataclasses and named tuples ----------------------------------------------------------------


def _dataclass(cls: type[Any], content: Any) -> object:
    fields = fields_of(cls)
    check_names(content)
    form = _constructor_of(cls)
    renamed = form.renamed
    given = {name: value for name, value in content.items() if name in fields and fields[name].init}
    if renamed:
        made = _construct_checked(
            cls, given, lambda values: _call(cls, {renamed.get(n, n): v for n, v in values.items()})
        )
    else:
        made = _construct_checked(cls, given, partial(_call, cls))
    if not form.is_variadic:
        if form.accepted <= {renamed.get(name, name) for name in fields}:
            own = {name: value for name, value in given.items() if renamed.get(name, name) not in form.accepted}
        else:  # the client may have passed arguments that are not fields, so every field must match
            own = {name: value for name, value in content.items() if name in fields}
        _refuse_changed(cls, _changed(made, own))
    return made


def _namedtuple(cls: type[Any], content: Any) -> object:
    received: Values = dict(zip(getattr(cls, "_fields", ()), namedtuple_items(cls, content[0]), strict=True))
    made = _construct_checked(cls, received, partial(_call, cls))
    form = _constructor_of(cls)
    if not form.is_variadic:
        accepted = form.accepted
        _refuse_changed(
            cls,
            _changed(
                made, received if accepted - received.keys() else {n: received[n] for n in received.keys() - accepted}
            ),
        )
    return made


# ---- pydantic and msgspec ------------------------------------------------------------------------


def _model(cls: type[Any], content: Any) -> object:
    if not derives(cls, "pydantic", "BaseModel"):
        raise CodecError(f"{cls!r} is not a pydantic model here")
    check_names(content)
    received, was_set = content["__dict__"], content["__pydantic_fields_set__"]
    extra: Values = content.get("__pydantic_extra__") or {}
    check_names(received)
    check_names(extra)
    fields = cls.model_fields
    given: Values = {name: value for name, value in extra.items() if name not in fields}
    for name, value in received.items():
        # Defaults need not pass validation, so omit fields that still have theirs.
        if name in fields and (name in was_set or not _is_same(value, fields[name].default)):
            given[name] = value
    made = _construct_checked(cls, given, partial(_validated, cls))
    object.__setattr__(made, "__pydantic_fields_set__", {name for name in given if name in was_set})
    return made


def _validated(cls: type[Any], values: Values) -> Any:
    if getattr(cls, "__pydantic_root_model__", False):
        return cls.model_validate(values["root"]) if values else cls()
    form = _model_form_of(cls)
    if coded := form.coded & values.keys():
        values = values | _encode_inputs(cls, {name: values[name] for name in coded})
    if form.aliases is None:
        return cls.model_validate(values, by_alias=False, by_name=True)
    return cls.model_validate({form.aliases.get(name, name): value for name, value in values.items()})


@dataclass(frozen=True, slots=True)
class _ModelForm:
    """How to pass field values to a pydantic model's validation.

    Attributes:
        aliases: Input names by field name; None if the model accepts field names.
        coded: Fields that decode their input, such as `Json` and Base64 types.
    """

    aliases: Mapping[str, str] | None
    coded: frozenset[str]


_model_forms: weakref.WeakKeyDictionary[type, _ModelForm] = weakref.WeakKeyDictionary()


def _model_form_of(cls: type[Any]) -> _ModelForm:
    form = _model_forms.get(cls)
    if form is None:
        fields: Mapping[str, Any] = cls.model_fields
        aliases: dict[str, str] | None = None
        has_own = cls.__init__ is not sys.modules["pydantic"].BaseModel.__init__
        if has_own or "by_name" not in signature(cls.model_validate).parameters:  # pydantic before 2.11
            # A custom constructor forwards its arguments, and pydantic looks them up by alias.
            goes_by_names = cls.model_config.get("populate_by_name") or cls.model_config.get("validate_by_name")
            accepted = signature(cls.__init__).parameters
            aliases = {
                name: alias
                for name, field in fields.items()
                if not goes_by_names and name not in accepted and (alias := _alias(field)) is not None
            }
        coded = frozenset(name for name, field in fields.items() if _is_coded((field.annotation, *field.metadata)))
        form = _model_forms[cls] = _ModelForm(aliases, coded)
    return form


def _is_coded(kinds: Iterable[Any]) -> bool:
    """Return whether these annotations contain, at any depth, a pydantic type that decodes its input."""
    for kind in kinds:
        named = kind if isinstance(kind, type) else type(kind)
        if (named.__module__ == "pydantic.types" and named.__name__ in _CODED) or _is_coded(get_args(kind)):
            return True
    return False


_CODED = frozenset({"EncodedBytes", "EncodedStr", "Json"})


def _encode_inputs(cls: type[Any], values: Values) -> Values:
    """Encode the values of `Json` and Base64 fields back into their input form."""
    holder: Any = cast("Any", cls).__new__(cls)
    state = {"__dict__": values, "__pydantic_fields_set__": set(values)}
    holder.__setstate__(state | {"__pydantic_extra__": None, "__pydantic_private__": None})
    pydantic: Any = sys.modules["pydantic"]
    dumped: Values = pydantic.BaseModel.model_dump(holder, include=set(values), round_trip=True, by_alias=False)
    return dumped


def _alias(field: Any) -> str | None:
    alias = field.validation_alias or field.alias
    return next((one for one in getattr(alias, "choices", [alias]) if isinstance(one, str)), None)


def _struct(cls: type[Any], content: Any) -> object:
    if not derives(cls, "msgspec", "Struct"):
        raise CodecError(f"{cls!r} is not a msgspec Struct here")
    check_names(content)
    known = {name: value for name, value in content.items() if name in cls.__struct_fields__}
    return _construct_checked(cls, known, partial(_converted, cls))


def _converted(cls: type[Any], values: Values) -> Any:
    """Build a Struct with `msgspec.convert`, because its constructor does not check types."""
    msgspec: Any = sys.modules["msgspec"]
    defaults, tag = _struct_form_of(cls)
    # Defaults need not pass validation, so omit fields that still have theirs. msgspec expects a Flag as a number.
    plain = {
        name: value.value if isinstance(value, enum.Flag) else value
        for name, value in values.items()
        if name not in defaults or not _is_same(value, defaults[name])
    }
    try:
        if cls.__struct_config__.array_like:
            names = list(values)
            while names and names[-1] not in plain:
                names.pop()
            return msgspec.convert(
                [*tag, *(plain.get(name, values[name]) for name in names)], cls, dec_hook=_accept_instance
            )
        encoded = zip(cls.__struct_fields__, cls.__struct_encode_fields__, strict=True)
        return msgspec.convert(
            {key: plain[name] for name, key in encoded if name in plain}, cls, dec_hook=_accept_instance
        )
    except TypeError:  # msgspec does not support one of the field types, so it never validates this class
        return cls(**values)


_struct_forms: weakref.WeakKeyDictionary[type, tuple[Values, list[object]]] = weakref.WeakKeyDictionary()


def _struct_form_of(cls: type[Any]) -> tuple[Values, list[object]]:
    """Return a Struct's field defaults, and the tag (if any) that precedes its values in array form."""
    form = _struct_forms.get(cls)
    if form is None:
        msgspec: Any = sys.modules["msgspec"]
        nothing = msgspec.NODEFAULT
        defaults = {one.name: one.default for one in msgspec.structs.fields(cls) if one.default is not nothing}
        tag: object = cls.__struct_config__.tag
        form = _struct_forms[cls] = defaults, [] if tag is None else [tag]
    return form


def _accept_instance(kind: Any, value: Any) -> Any:
    """Accept a value that already has the expected custom type; msgspec's ``dec_hook``."""
    if isinstance(value, kind):
        return value
    raise ValueError(f"Expected `{kind.__name__}`, got `{type(value).__name__}`")


# ---- exceptions ----------------------------------------------------------------------------------


_BUILT_IN_KEYWORDS = frozenset({"name", "name_from", "path"})
"""Attributes that built-in exceptions such as `ImportError` take as keyword arguments."""


def _error(cls: type[Any], content: Any) -> BaseException:
    if not issubclass(cls, BaseException):
        raise CodecError(f"{cls!r} is not an exception class here")
    args: list[object]
    attributes: Values
    args, attributes, *maker = content
    if type(args) is not list or maker:
        raise CodecError("a received exception is malformed: expected its arguments and attributes")
    check_names(attributes)
    named = [one for one in _constructor_of(cls).parameters if one.kind not in _VARIADIC]
    made: BaseException
    if any(one.name in attributes for one in named):
        # Fill parameters from attributes of the same name, and the other required ones from `args`.
        rest = iter(args)
        unnamed = {
            one.name: next(rest, None) for one in named if one.name not in attributes and one.default is one.empty
        }
        values = unnamed | {one.name: attributes[one.name] for one in named if one.name in attributes}
        made = _call(cls, values, len(args))  # without `super().__init__`, `args` holds the positional arguments
    elif cls.__module__ == "builtins":
        made = cls(*args, **{name: value for name, value in attributes.items() if name in _BUILT_IN_KEYWORDS})
    else:
        made = cls(*args)
    if not _is_same(content_of_error(made)[0], args):
        _refuse_changed(cls, ["arguments"])
    if isinstance(made, CallError | StoreError):
        check_fields(type(made), vars(made))
    notes: object = attributes.get("__notes__")
    for note in cast("list[object]", notes) if isinstance(notes, list) else ():
        made.add_note(str(note))
    return made


_MAKERS: MappingProxyType[int, Callable[[type[Any], Any], object]] = MappingProxyType(
    {
        Code.DATACLASS: _dataclass,
        Code.NAMEDTUPLE: _namedtuple,
        Code.MODEL: _model,
        Code.STRUCT: _struct,
    }
)
"""Record builders by code. Enums need none, because their members already exist."""
