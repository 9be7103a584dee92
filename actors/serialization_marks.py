"""Finds the *marks* by which annotations tell pydantic to hide a value, or to write it in another way.

A mark is an exclusion, a serializer or a secret. An SQL view heeds them, and is written anew when they change. So each
has a description that is the same in every process. This module does not import pydantic.
"""

import contextlib
import inspect
import sys
from annotationlib import Format, get_annotations
from collections.abc import Iterator
from typing import Annotated, Any, get_args, get_origin, get_type_hints
from weakref import WeakKeyDictionary

SECRET = "secret"
"""The description of the mark that a type such as ``SecretStr`` is."""

EXCLUDED = "excluded"
"""The description of the mark ``Field(exclude=True)``."""

ALL_FIELDS = frozenset({"", "*"})
"""What a ``@model_serializer`` and a ``@field_serializer("*")`` have in place of a field's name."""

_RECORD_ATTRIBUTES = "__dataclass_fields__", "__pydantic_serializer__", "__struct_fields__"

_masks_result: WeakKeyDictionary[Any, bool] = WeakKeyDictionary()


def marks_in(hint: Any, *, enters_records: bool) -> set[tuple[str, str]]:
    """Return the marks in a type, each as the field that has it, such as ``Profile.email``, and a description.

    Args:
        hint: The type.
        enters_records: Whether to look into dataclasses, models and Structs.
    """
    marks: set[tuple[str, str]] = set()
    seen: dict[tuple[str, int], object] = {}
    waiting: list[tuple[str, Any]] = [("", hint)] if "pydantic" in sys.modules else []
    while waiting:
        field, part = waiting.pop()
        if (field, id(part)) in seen:
            continue
        seen[field, id(part)] = part
        marks.update((field, description) for description in _descriptions(part))
        if _is_class(part):
            is_record = any(hasattr(part, name) for name in _RECORD_ATTRIBUTES)
            if enters_records or not is_record:
                marks.update((f"{part.__name__}.{name}", mark) for name, mark in _decorated_serializers(part))
                waiting += [(f"{part.__name__}.{name}", declared) for name, declared in _declarations(part)]
        else:
            waiting += [(field, inner) for inner in _parts_of(part)]
    return marks


def needs_pydantic(hint: Any) -> bool:
    """Return whether a type has an exclusion or a serializer, apart from those that its records heed by themselves."""
    # A secret needs no help, because its own text is the mask.
    return any(mark != SECRET for _, mark in marks_in(hint, enters_records=False))


def is_excluded(field_type: Any) -> bool:
    """Return whether a field with this result of `field_types` is always left out."""
    metadata = get_args(field_type)[1:] if get_origin(field_type) is Annotated else ()
    return any(EXCLUDED in _descriptions(part) for part in metadata)


def field_types(cls: type) -> dict[str, Any]:
    """Return the types of a plain dataclass's or a Struct's fields. A ``Field(…)`` as a default becomes metadata."""
    types: dict[str, Any] = {}
    defaults: dict[str, Any] = {}
    for name, declared in _declarations(cls):
        found = defaults if _is_from_pydantic(declared.__class__, "FieldInfo") else types
        found.setdefault(name, declared)  # a subclass comes before its bases
    annotated: Any = Annotated
    return types | {name: annotated[types.get(name, Any), default] for name, default in defaults.items()}


def declared_types(function: Any) -> dict[str, Any]:
    """Return the types of a function's parameters and of its ``return``, with the metadata that marks them."""
    function = inspect.unwrap(function)
    module = getattr(sys.modules.get(function.__module__), "__dict__", {})
    types: dict[str, Any] = {}
    for name, written in get_annotations(function, format=Format.FORWARDREF).items():
        with contextlib.suppress(Exception):  # an annotation is an expression, which can raise anything
            types[name] = _evaluated(written, module)
    return types


def masks_result(function: object) -> bool:
    """Return whether a function's return annotation has a mask that the result itself does not carry."""
    if inspect.ismethod(function):
        function = function.__func__
    if "pydantic" not in sys.modules or not inspect.isfunction(function):
        return False
    is_masked = _masks_result.get(function)
    if is_masked is None:
        try:
            declared = declared_types(function).get("return")
            is_masked = declared is not None and needs_pydantic(declared)
        except Exception:  # an annotation that cannot be read must not fail a step
            is_masked = True
        _masks_result[function] = is_masked
    return is_masked


def decorated_fields(cls: type) -> set[str]:
    """Return the fields that a class's own methods serialize; see also `ALL_FIELDS`."""
    return {field for field, _ in _decorated_serializers(cls)}


def decorated_methods(cls: type) -> dict[str, Any]:
    """Return the attributes that give another class the ``@field_serializer`` and ``@model_serializer`` of this one."""
    # pydantic may have moved the decorators from the methods into one attribute.
    return {
        name: member
        for base in reversed(cls.__mro__)
        for name, member in vars(base).items()
        if name == "__pydantic_decorators__" or _is_from_pydantic(member.__class__, "PydanticDescriptorProxy")
    }


def _parts_of(hint: Any) -> list[Any]:
    """Return the types and the metadata that a generic type, an alias or a field's declaration consists of."""
    if _is_from_pydantic(hint.__class__, "FieldInfo"):
        return [hint.annotation, *hint.metadata]
    if get_origin(hint) is Annotated:
        return list(get_args(hint))
    parts = [get_origin(hint), *get_args(hint), getattr(hint, "__supertype__", None)]
    with contextlib.suppress(NameError):  # an alias may name something that only type checkers import
        parts.append(getattr(hint, "__value__", None))
    return [part for part in parts if part is not None]


def _declarations(cls: Any) -> Iterator[tuple[str, Any]]:
    """Yield the name of each field of a class, with its annotation or with its ``Field(…)``."""
    if hasattr(cls, "model_fields") and hasattr(cls, "__pydantic_serializer__"):
        yield from cls.model_fields.items()
        return
    if not any(hasattr(cls, name) for name in ("__dataclass_fields__", "__struct_fields__", "_fields", "__total__")):
        return
    for name, declared in getattr(cls, "__dataclass_fields__", {}).items():
        if _is_from_pydantic(declared.default.__class__, "FieldInfo"):
            yield name, declared.default
    for base in cls.__mro__:
        module = getattr(sys.modules.get(base.__module__), "__dict__", {})
        for name, written in get_annotations(base, format=Format.FORWARDREF).items():
            # One at a time, so that a name which only type checkers import does not hide the other fields' marks.
            with contextlib.suppress(Exception):  # an annotation is an expression, which can raise anything
                yield name, _evaluated(written, module)


def _evaluated(annotation: Any, module: dict[str, Any]) -> Any:
    """Return the type that an annotation stands for, with `Any` for each name that the module lacks."""
    holder = type("Holder", (), {"__annotations__": {"field": annotation}})  # only a class may have a `Final`
    missing: dict[str, Any] = {}
    while True:
        try:
            return get_type_hints(holder, module, missing, include_extras=True)["field"]
        except NameError as error:
            if error.name is None or error.name in missing:
                raise
            missing[error.name] = Any


def _descriptions(part: Any) -> Iterator[str]:
    """Describe the marks that a type, a piece of metadata or a field's declaration is by itself."""
    if _is_class(part):
        if _is_from_pydantic(part, "_SecretBase"):
            yield SECRET
    elif _is_from_pydantic(part.__class__, "FieldInfo"):
        if part.exclude:
            yield EXCLUDED
        if getattr(part, "exclude_if", None) is not None:
            yield f"excluded if {_name_of(part.exclude_if)}"
    elif _is_from_pydantic(part.__class__, "PlainSerializer") or _is_from_pydantic(part.__class__, "WrapSerializer"):
        yield f"serialized by {_name_of(part.func)}"


def _decorated_serializers(cls: type) -> Iterator[tuple[str, str]]:
    """Yield the marks that ``@field_serializer`` and ``@model_serializer`` have made in a class."""
    collected: Any = getattr(cls, "__pydantic_decorators__", None)
    if collected is not None:
        infos = {name: one.info for name, one in (collected.field_serializers | collected.model_serializers).items()}
    else:  # a plain dataclass, whose methods are still wrapped
        members = (item for base in cls.__mro__ for item in vars(base).items())
        infos = {
            name: member.decorator_info
            for name, member in members
            if _is_from_pydantic(member.__class__, "PydanticDescriptorProxy")
        }
    for name, info in infos.items():
        if "Serializer" in info.__class__.__name__:
            for field in getattr(info, "fields", ("",)):
                yield field, f"serialized by {name}"


def _is_class(hint: object) -> bool:
    return inspect.isclass(hint) and get_origin(hint) is None


def _is_from_pydantic(cls: type, name: str) -> bool:
    return any(base.__name__ == name and base.__module__.startswith("pydantic.") for base in cls.__mro__)


def _name_of(function: object) -> str:
    return str(getattr(function, "__name__", type(function).__name__))
