"""The *tokens* by which a member announces which indexes it maintains.

There is one for each index, and one for the whole set of a class. They stand for the class's schema too, because a
`migrate` may change any value. An SQL view counts as an index. Its token also stands for the names of the state's
fields, the members of its enums and what hides or masks a field, so a release that changes these writes the JSON anew.
"""

import base64
import contextlib
import functools
import hashlib
import inspect
from collections.abc import Iterable, Mapping
from typing import TYPE_CHECKING, Any, get_args, get_origin, get_type_hints

from .serialization_marks import marks_in

if TYPE_CHECKING:
    from .actor import ActorType

_TOKEN, _PART = 8, 256
"""Characters in a token, and in a feature."""

_FEATURE = "hosting indexes "
"""Begins the features that hold tokens. Like all that begin with ``hosting``, they change with the hosted classes."""


SQL_VIEW = "(sql_view)"
"""The name under which a class's view is among its indexes."""

_JSON_FORM = 2
"""Stands for the way in which values are written as JSON. Raise it when that changes, to have all views rebuilt."""


def has_indexes(actor: ActorType) -> bool:
    """Return whether a class has an index or an SQL view."""
    return bool(getattr(actor.cls, "__indexes__", ()) or getattr(actor.cls, "__sql_view__", None))


def tokens_of(actor: ActorType) -> tuple[str, dict[str, str]]:
    """Return the token of a durable class's set of indexes, and that of each by its name."""
    cls: Any = actor.cls
    name = actor.options.name or actor.name.partition("@")[0]
    versions = {one.name: f"{one.version}{' many' * one.many}" for one in cls.__indexes__}
    if cls.__sql_view__:
        versions[SQL_VIEW] = f"{_JSON_FORM} {_shape_of(cls)}"
    tokens = {index: _token(f"{name} {cls.schema:d} {index} {version}") for index, version in versions.items()}
    return _token(" ".join(tokens.values())), tokens


def announced_by(actor: ActorType) -> list[str]:
    """Return the tokens that a host of a class announces."""
    if not has_indexes(actor):
        return []
    of_set, of_indexes = tokens_of(actor)
    return [of_set, *of_indexes.values()]


def announcement(tokens: Iterable[str]) -> dict[str, str]:
    """Return the features that announce tokens."""
    text = "".join(tokens)
    return {f"{_FEATURE}{at // _PART}": text[at : at + _PART] for at in range(0, len(text), _PART)}


def announced(features: Mapping[str, str]) -> set[str]:
    """Return the tokens among a member's features."""
    parts = (text for name, text in features.items() if name.startswith(_FEATURE))
    return {text[at : at + _TOKEN] for text in parts for at in range(0, len(text), _TOKEN)}


@functools.lru_cache(256)
def _shape_of(cls: Any) -> str:
    """Describe the fields, the members and the marks that the annotations of a class's state lead to."""
    kinds = [cls.__state_type__]
    shapes = list[str]()
    for kind in kinds:
        inner = [get_origin(kind), *get_args(kind), getattr(kind, "__value__", None)]  # the last is that of an alias
        is_class = bool(inspect.isclass(kind))
        if is_class and (members := getattr(kind, "__members__", None)):
            values = {name: one.value for name, one in members.items() if isinstance(one.value, str | int | float)}
            shapes.append(repr(values))
        elif is_class and (fields := getattr(kind, "model_fields", None)) is not None:
            shapes.append(" ".join([*fields, *getattr(kind, "model_computed_fields", ())]))
            inner += [one.annotation for one in fields.values()]
        elif is_class and (fields := getattr(kind, "__struct_fields__", getattr(kind, "__dataclass_fields__", ()))):
            shapes.append(" ".join(fields))
            with contextlib.suppress(NameError, TypeError):
                inner += get_type_hints(kind).values()
        kinds += [one for one in inner if one is not None and all(one is not seen for seen in kinds)]
    # Only marked fields are added: a change of the shape rebuilds the stored index.
    shapes += [f"{field}: {mark}" for field, mark in marks_in(cls.__state_type__, enters_records=True)]
    return ";".join(sorted(set(shapes)))


def _token(text: str) -> str:
    return base64.b64encode(hashlib.blake2b(text.encode(), digest_size=_TOKEN * 3 // 4).digest()).decode()
