"""Records and exceptions of clients: made by their classes' constructors, or refused.

A member's records are put together from what they hold (`records`), since their constructors have run where the
values were made. Nobody knows what a client ran. So what it sends goes through the class once more: constructors,
``__post_init__``, and the checks of pydantic and msgspec. What a class sets by itself is as it sets it here: fields
with ``init=False``, private attributes, and whatever else a record carries, are not taken from a client.

A constructor gets the values of a record that was made before, and has to leave them as they are: one that turns
euros into cents would do so twice. That is seen by comparing, and such a record is refused.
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
from .exceptions import check_fields, content_of_error
from .extensions import Code
from .records import check_names, derives, fields_of, is_namedtuple, put_together_record

__all__ = ["construct_error", "construct_record"]

Values = dict[str, Any]

_NOTHING: Any = object()
_ANY = (inspect.Parameter.VAR_POSITIONAL, inspect.Parameter.VAR_KEYWORD)
_BY_NAME = (inspect.Parameter.POSITIONAL_OR_KEYWORD, inspect.Parameter.KEYWORD_ONLY)


@dataclass(frozen=True, slots=True)
class _Form:
    """How a class is called.

    Attributes:
        parameters: What it takes; nothing where only Python itself knows, as for its exceptions.
        taken: Their names.
        needed: Those without a default.
        is_by_name: Whether each of them can be given by its name, and nothing else is taken.
        is_open: Whether it takes more than has names.
        renamed: The parameters of those fields whose names are others: pydantic's dataclasses go by aliases.
    """

    parameters: tuple[inspect.Parameter, ...]
    taken: frozenset[str]
    needed: frozenset[str]
    is_by_name: bool
    is_open: bool
    renamed: Mapping[str, str]


_forms: weakref.WeakKeyDictionary[type, _Form] = weakref.WeakKeyDictionary()


def construct_record(code: int, cls: type[Any], content: Any) -> object:
    """Return a client's record, made as its class makes it.

    Raises:
        CodecError: If the class refuses it, or cannot be called with what a record holds.
    """
    make = _MAKERS.get(code)
    return put_together_record(code, cls, content) if make is None else _made(cls, partial(make, cls, content))


def construct_error(cls: type, content: Any) -> BaseException:
    """Return a client's exception, made as its class makes it, with its notes.

    Raises:
        CodecError: If the class refuses it, or cannot be called with what an exception holds.
    """
    return cast("BaseException", _made(cls, partial(_error, cls, content)))


def _made(cls: type, make: Callable[[], object]) -> object:
    try:
        return make()
    except (CodecError, KeyboardInterrupt):
        raise
    except BaseException as error:  # a constructor that ends its program must not end this node
        what = f"{wire_name(cls)} refuses what a client has sent: {type(error).__name__}: {error}"
        raise CodecError(what) from error


# ---- calling a class -----------------------------------------------------------------------------


def _settled(cls: type, came: Values, make: Callable[[Values], Any]) -> Any:
    """Return what `make` makes of the values that came, if it would do no more to what it has made.

    Raises:
        CodecError: If it would.
    """
    made = make(came)
    changed = _changed(made, came)
    if changed:  # values may have been put in order, which is done once
        now = {name: getattr(made, name) for name in changed if hasattr(made, name)}
        _refuse_changed(cls, _changed(make({**came, **now}), now))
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
            f"has: let it leave alone what it has made before, or have clients send plain values"
        )


def _form_of(cls: type[Any]) -> _Form:
    form = _forms.get(cls)
    if form is None:
        try:
            parameters = tuple(inspect.signature(cls).parameters.values())
        except ValueError:
            parameters = ()
        taken = frozenset(one.name for one in parameters)
        ours: Mapping[str, Any] = getattr(cls, "__pydantic_fields__", {}) if dataclasses.is_dataclass(cls) else {}
        aliases = {name: _alias(field) for name, field in ours.items() if name not in taken}
        form = _forms[cls] = _Form(
            parameters,
            taken,
            frozenset(one.name for one in parameters if one.default is one.empty and one.kind not in _ANY),
            all(one.kind in _BY_NAME for one in parameters),
            any(one.kind in _ANY for one in parameters),
            {name: alias for name, alias in aliases.items() if alias is not None},
        )
    return form


def _called(cls: type[Any], values: Values, in_order: int = 0) -> Any:
    """Call a class with those of the values that it has parameters for.

    Args:
        cls: The class.
        values: By the names of parameters.
        in_order: How many of them are given without their names, where both can be done.

    Raises:
        CodecError: If there is none for a parameter that needs one.
    """
    form = _form_of(cls)
    if form.is_by_name and not in_order and form.needed <= values.keys() <= form.taken:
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
                f"did not come: have clients send plain values"
            )
        elif kind is inspect.Parameter.POSITIONAL_ONLY:
            args.append(values.pop(name, parameter.default))
        elif name in values and len(args) < in_order and not named and kind is not inspect.Parameter.KEYWORD_ONLY:
            args.append(values.pop(name))
        elif name in values:
            named[name] = values.pop(name)
    return cls(*args, **named)


# ---- dataclasses and named tuples ----------------------------------------------------------------


def _dataclass(cls: type[Any], content: Any) -> object:
    fields = fields_of(cls)
    check_names(content)
    if cls.__dictoffset__ == 0 and not fields.keys() >= content.keys():
        [unknown, *_] = content.keys() - fields.keys()
        raise CodecError(f"{wire_name(cls)} has no field {unknown!r} here: is this node older?")
    form = _form_of(cls)
    renamed = form.renamed
    given = {name: value for name, value in content.items() if name in fields and fields[name].init}
    if renamed:
        made = _settled(cls, given, lambda values: _called(cls, {renamed.get(n, n): v for n, v in values.items()}))
    else:
        made = _settled(cls, given, partial(_called, cls))
    if not form.is_open:
        if form.taken <= {renamed.get(name, name) for name in fields}:
            own = {name: value for name, value in given.items() if renamed.get(name, name) not in form.taken}
        else:  # something was made without what the client's constructor may have been given: it must be the same
            own = {name: value for name, value in content.items() if name in fields}
        _refuse_changed(cls, _changed(made, own))
    return made


def _namedtuple(cls: type[Any], content: Any) -> object:
    items: object = content[0]
    if not is_namedtuple(cls) or not isinstance(items, list) or len(cast("list[object]", items)) != len(cls._fields):
        raise CodecError(f"{cls!r} is no named tuple of what came here")
    came: Values = dict(zip(cls._fields, cast("list[object]", items), strict=True))
    made = _settled(cls, came, partial(_called, cls))
    form = _form_of(cls)
    if not form.is_open:
        taken = form.taken
        _refuse_changed(cls, _changed(made, came if taken - came.keys() else {n: came[n] for n in came.keys() - taken}))
    return made


# ---- pydantic and msgspec ------------------------------------------------------------------------


def _model(cls: type[Any], content: Any) -> object:
    if not derives(cls, "pydantic", "BaseModel"):
        raise CodecError(f"{cls!r} is no pydantic model here")
    check_names(content)
    came, was_set = content["__dict__"], content["__pydantic_fields_set__"]
    extra: Values = content.get("__pydantic_extra__") or {}
    check_names(came)
    check_names(extra)
    fields = cls.model_fields
    given: Values = {name: value for name, value in extra.items() if name not in fields}
    for name, value in came.items():
        # A default need not pass the checks, so what still is one is left to the class.
        if name in fields and (name in was_set or not _is_same(value, fields[name].default)):
            given[name] = value
    made = _settled(cls, given, partial(_validated, cls))
    object.__setattr__(made, "__pydantic_fields_set__", {name for name in given if name in was_set})
    return made


def _validated(cls: type[Any], values: Values) -> Any:
    if getattr(cls, "__pydantic_root_model__", False):
        return cls.model_validate(values["root"]) if values else cls()
    form = _model_form_of(cls)
    if coded := form.coded & values.keys():
        values = values | _coded(cls, {name: values[name] for name in coded})
    if form.aliases is None:
        return cls.model_validate(values, by_alias=False, by_name=True)
    return cls.model_validate({form.aliases.get(name, name): value for name, value in values.items()})


@dataclass(frozen=True, slots=True)
class _ModelForm:
    """How a model is made.

    Attributes:
        aliases: What its fields are called where a constructor takes them; None if their own names will do.
        coded: Fields that hold what their input says in another form: the text of a `Json`, or what is in Base64.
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
        if has_own or "by_name" not in inspect.signature(cls.model_validate).parameters:  # pydantic before 2.11
            # The model's own constructor passes on what it is given, and pydantic looks for that by its aliases.
            goes_by_names = cls.model_config.get("populate_by_name") or cls.model_config.get("validate_by_name")
            taken = inspect.signature(cls.__init__).parameters
            aliases = {
                name: alias
                for name, field in fields.items()
                if not goes_by_names and name not in taken and (alias := _alias(field)) is not None
            }
        coded = frozenset(name for name, field in fields.items() if _is_coded((field.annotation, *field.metadata)))
        form = _model_forms[cls] = _ModelForm(aliases, coded)
    return form


def _is_coded(kinds: Iterable[Any]) -> bool:
    """Return whether one of pydantic's types that decode their input is among these annotations, or in them."""
    for kind in kinds:
        named = kind if isinstance(kind, type) else type(kind)
        if (named.__module__ == "pydantic.types" and named.__name__ in _CODED) or _is_coded(get_args(kind)):
            return True
    return False


_CODED = frozenset({"EncodedBytes", "EncodedStr", "Json"})


def _coded(cls: type[Any], values: Values) -> Values:
    """Return the values of such fields as the class takes them."""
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
        raise CodecError(f"{cls!r} is no msgspec Struct here")
    check_names(content)
    if not set(cls.__struct_fields__) >= content.keys():
        [unknown, *_] = content.keys() - set(cls.__struct_fields__)
        raise CodecError(f"{wire_name(cls)} has no field {unknown!r} here: is this node older?")
    return _settled(cls, content, partial(_converted, cls))


def _converted(cls: type[Any], values: Values) -> Any:
    """Return the Struct as if it had been decoded, for its constructor checks no types."""
    msgspec: Any = sys.modules["msgspec"]
    defaults, tag = _struct_form_of(cls)
    # A default need not pass the checks, so what still is one is left to the class. A Flag is a number to msgspec.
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
            return msgspec.convert([*tag, *(plain.get(name, values[name]) for name in names)], cls, dec_hook=_kept)
        encoded = zip(cls.__struct_fields__, cls.__struct_encode_fields__, strict=True)
        return msgspec.convert({key: plain[name] for name, key in encoded if name in plain}, cls, dec_hook=_kept)
    except TypeError:  # it has a field of a type that msgspec never decodes, so nobody's values are checked
        return cls(**values)


_struct_forms: weakref.WeakKeyDictionary[type, tuple[Values, list[object]]] = weakref.WeakKeyDictionary()


def _struct_form_of(cls: type[Any]) -> tuple[Values, list[object]]:
    """Return the defaults of a Struct's fields, and what stands ahead of its values where they go by their order."""
    form = _struct_forms.get(cls)
    if form is None:
        msgspec: Any = sys.modules["msgspec"]
        nothing = msgspec.NODEFAULT
        defaults = {one.name: one.default for one in msgspec.structs.fields(cls) if one.default is not nothing}
        tag: object = cls.__struct_config__.tag
        form = _struct_forms[cls] = defaults, [] if tag is None else [tag]
    return form


def _kept(kind: Any, value: Any) -> Any:
    """Return a value of a class that msgspec does not know."""
    if isinstance(value, kind):
        return value
    raise ValueError(f"Expected `{kind.__name__}`, got `{type(value).__name__}`")


# ---- exceptions ----------------------------------------------------------------------------------


_OF_PYTHON = frozenset({"name", "name_from", "path"})
"""What an `ImportError` and the like hold beside their arguments, and take by name."""


def _error(cls: type[Any], content: Any) -> BaseException:
    if not issubclass(cls, BaseException):
        raise CodecError(f"{cls!r} is no exception here")
    args: list[object]
    attributes: Values
    args, attributes, *maker = content
    if type(args) is not list or maker:
        raise CodecError("an exception came of something else than its arguments and attributes")
    check_names(attributes)
    named = [one for one in _form_of(cls).parameters if one.kind not in _ANY]
    made: BaseException
    if any(one.name in attributes for one in named):
        # What a constructor keeps has the names of its parameters; what it has handed on stands in `args`.
        rest = iter(args)
        unnamed = {
            one.name: next(rest, None) for one in named if one.name not in attributes and one.default is one.empty
        }
        values = unnamed | {one.name: attributes[one.name] for one in named if one.name in attributes}
        made = _called(cls, values, len(args))  # one that hands nothing on has in `args` what came without a name
    elif cls.__module__ == "builtins":
        made = cls(*args, **{name: value for name, value in attributes.items() if name in _OF_PYTHON})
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
"""Not an Enum: its members are there already."""
