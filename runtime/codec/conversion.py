"""Converts the parts of a stored value whose declared type has changed, where that loses nothing and guesses nothing.

So a list becomes a tuple, but no set, which would lose its order. A dict becomes no `defaultdict`, whose factory the
annotation does not give. A string becomes the member of a `StrEnum` that equals it, but none of a plain enum, where it
could be the name or the value. Whatever is left as it is, `TypeStamp` refuses.
"""

import copy
import enum
import operator
from collections import Counter, OrderedDict
from collections.abc import Callable
from typing import Any, Literal, cast, get_args, get_origin

from .record_kind import RecordKind, derives
from .records import kind_of
from .type_comparison import Declarations, TypeComparison, alternatives_of, is_typed_dict, item_annotations
from .unknown_fields import carry, unknown_fields

_SAME_ITEMS: frozenset[tuple[type, type]] = frozenset(
    {(list, tuple), (tuple, list), (set, frozenset), (frozenset, set), (dict, OrderedDict)}
)
"""The pairs of a stored container's class and a declared one that is made by calling it."""

_SECRETS: dict[type, str] = {str: "SecretStr", bytes: "SecretBytes"}


class TypeConversion:
    """Converts values. It changes none of them, but copies each container and record in which a part is converted."""

    def __init__(self, comparison: TypeComparison, has_changed: Callable[[Declarations], bool]) -> None:
        """Convert only the parts for whose declarations `has_changed` holds."""
        self._comparison = comparison
        self._has_changed = has_changed

    def converted(self, value: Any, annotation: Any, by: Declarations = (None,)) -> Any:
        """Return a value that fits an annotation as far as it can, or the same object if nothing is converted."""
        alternatives = list(alternatives_of(annotation, fills_aliases=True))
        fitting = [one for one in alternatives if self._comparison.may_be(value, one)]
        if not fitting and self._has_changed(by):
            options = [(one, new) for one in alternatives if (new := _as_type(value, one)) is not None]
            if len(options) == 1:
                [(only, value)] = options
                fitting = [only]
        annotation = fitting[0] if len(fitting) == 1 else Any
        if (kind := kind_of(value.__class__)) is not None:
            return self._record(value, kind, annotation, by)
        if is_typed_dict(annotation):
            declared = self._comparison.annotations_of(annotation)
            return {
                name: self.converted(item, declared.get(name, Any), (*by, (annotation, name)))
                for name, item in value.items()
            }
        return self._container(value, annotation, by)

    def _record(self, record: Any, kind: RecordKind, annotation: Any, by: Declarations) -> Any:
        replaced: dict[str, object] = {}
        for name, declared, field_by in self._comparison.fields_of(record, annotation, by):
            if name in kind.names:
                old = getattr(record, name)
                if (new := self.converted(old, declared, field_by)) is not old:
                    replaced[name] = new
        if not replaced:
            return record
        if kind.is_by_name:
            copied = copy.copy(record)
            for name, new in replaced.items():
                kind.assign(copied, name, new)
        else:
            items = [replaced.get(name, item) for name, item in zip(kind.names, record, strict=True)]
            copied = kind.restore([items, getattr(record, "__dict__", None)])
        if unknown := unknown_fields(record):
            carry(copied, unknown)
        return copied

    def _container(self, value: Any, annotation: Any, by: Declarations) -> Any:
        annotated = list(item_annotations(value, annotation))
        items = [self.converted(item, declared, by) for item, declared, _ in annotated]
        if all(map(operator.is_, items, (item for item, _, _ in annotated), strict=True)):
            return value
        made: Any
        if isinstance(value, tuple | set | frozenset):
            made = cast("Any", value).__class__(items)
        else:
            made = copy.copy(value)  # It keeps a factory or a maximum length.
            made.clear()
            if isinstance(value, dict):
                for key, item in zip(items[::2], items[1::2], strict=True):
                    made[key] = item
            else:
                made.extend(items)
        original = cast("Any", value)
        return made if len(made) == len(original) else original  # Two keys may have become one.


def _as_type(value: Any, annotation: Any) -> object:
    """Return a value as an annotation that is no union, regardless of its items. Return None if that cannot be done."""
    stored: type = value.__class__
    declared: Any = get_origin(annotation) or annotation
    arguments = get_args(annotation)
    if declared is Literal or isinstance(declared, enum.EnumType):
        members: list[Any] = list(arguments if declared is Literal else cast("Any", declared))
        is_plain = stored in (str, int)
        return next((one for one in members if is_plain and isinstance(one, stored) and one == value), None)
    if not isinstance(declared, type):
        return None
    if declared is tuple and stored is list and len(arguments) > 1 and arguments[-1] is not Ellipsis:
        return tuple(value) if len(value) == len(arguments) else None
    is_counter = (stored, declared) == (dict, Counter) and all(type(count) is int for count in value.values())
    secret = _SECRETS.get(stored)
    if (stored, declared) in _SAME_ITEMS or is_counter or (secret and derives(declared, "pydantic.types", secret)):
        return cast("Any", declared)(value)
    return None
