"""Finds the class that has taken the place of a stored record's own, after that was moved or renamed.

A record keeps its stored class while that exists. If it is gone, the record is an *orphan*. Its *heir* is the one class
that the annotation at its place allows. There is none if the annotation allows several, or a class with subclasses,
because the record may have been any of them.

An heir of another name must be new: if the value's writer had both classes, they mean different things. That is so when
a member of a union was deleted, or when older code reads a new subclass.

Nor may two classes become one, since only its class may tell a deposit from a withdrawal. A value may hold just one of
them, so the stamp must agree that the place had no other. It has only a hash of the annotation. So any change of that,
beyond the new names and a widening, counts as a sign of several classes.
"""

import importlib.util
import inspect
import sys
from collections import Counter, deque
from dataclasses import dataclass
from typing import Any, NamedTuple, cast, get_args, get_origin

from ringcast.errors import CodecError

from ...actors.naming import find_class, main_module_name
from .extensions import Code
from .outdated import short_name
from .recasting import BY_NAME, all_fields
from .records import RECORD_CODES, kind_of
from .type_comparison import alternatives_of, field_annotations, is_typed_dict, item_annotations
from .type_stamp import had_other_type, has_fields_of, name_in_stamps

_CONTAINERS: tuple[type, ...] = (dict, list, tuple, set, frozenset, deque)


@dataclass(eq=False)
class _Orphan:
    name: str
    code: int
    content: Any


class _Place(NamedTuple):
    """The declaration that applies to a part of a value.

    Attributes:
        fields: The texts that may stand for its field in the stored stamp. None if it is that of the whole value.
        annotation: All of its present annotation.
    """

    fields: list[str] | None
    annotation: Any


def as_orphan(code: int, parts: Any, error: CodecError) -> object:
    """Return what stands for an extension that cannot be rebuilt, in the value that `heirs_in` gets."""
    return _Orphan(parts[0], code, parts[1]) if code in RECORD_CODES and _is_gone(parts[0]) else None


def heirs_in(value: object, annotation: Any, stamp: bytes, *, is_by_fields: bool) -> dict[str, type]:
    """Return the heirs of a value's orphans, by the stored names of their classes.

    Args:
        value: Decoded with `as_orphan`.
        annotation: Its declared type.
        stamp: The `TypeStamp` with which it was stored.
        is_by_fields: Whether the declared type is a record class, and so a dict is its content.
    """
    search = _HeirSearch(stamp, annotation)
    if is_by_fields and value.__class__ is dict:
        search.visit_fields(annotation, all_fields(value))
    else:
        search.visit(value, annotation, _Place(None, annotation))
    return search.certain_heirs()


class _HeirSearch:
    """Goes through a value along its annotations."""

    def __init__(self, stamp: bytes, declared: Any) -> None:
        self._stamp = stamp
        self._declared = declared
        self._heirs: dict[str, type | None] = {}
        """None for a class whose records do not all have the same heir."""
        self._renamed: dict[tuple[str, ...], _Place] = {}
        """The places of the orphans whose heirs have other names, by the stored name and the place's fields."""

    def certain_heirs(self) -> dict[str, type]:
        """Return the heirs that were found, without those in which several classes may have merged."""
        heirs = {name: heir for name, heir in self._heirs.items() if heir is not None}
        counts = Counter(heirs.values())
        former_names = {heir: short_name(name) for name, heir in heirs.items()}
        merged = {
            name
            for (name, *_), place in self._renamed.items()
            if had_other_type(self._stamp, place.fields, place.annotation, former_names)
        }
        return {name: heir for name, heir in heirs.items() if counts[heir] == 1 and name not in merged}

    def visit(self, value: Any, annotation: Any, place: _Place) -> None:
        cls: type = value.__class__
        if cls is _Orphan:
            self._visit_orphan(value, annotation, place)
        elif (kind := kind_of(cls)) is not None:
            self.visit_fields(cls, {name: getattr(value, name, None) for name in kind.names})
        elif issubclass(cls, _CONTAINERS):
            containers = [one for one in alternatives_of(annotation) if _may_hold(one, cls)]
            container: Any = containers[0] if len(containers) == 1 else Any
            if is_typed_dict(container):
                self.visit_fields(container, value)
            else:
                for item, declared, _ in item_annotations(value, container):
                    self.visit(item, declared, place)

    def visit_fields(self, cls: Any, fields: dict[str, Any], stored_name: str | None = None) -> None:
        kind = kind_of(cls)
        annotations = field_annotations(cls)
        labels = [stored_name or name_in_stamps(cls), *([""] if cls is self._declared else [])]
        for name, value in fields.items():
            if kind is None or name in kind.names:  # Any other is only carried, and needs no class.
                annotation = annotations.get(name, Any)
                key = list(kind.names).index(name) if kind is not None and kind.code is Code.NAMEDTUPLE else name
                self.visit(value, annotation, _Place([f"{label}.{key}" for label in labels], annotation))

    def _visit_orphan(self, orphan: _Orphan, annotation: Any, place: _Place) -> None:
        heir = _only_record_class(annotation)
        if heir is None or not self._may_inherit(heir, orphan) or self._heirs.setdefault(orphan.name, heir) is not heir:
            self._heirs[orphan.name] = None
            return
        stored_name = short_name(orphan.name)
        if stored_name != name_in_stamps(heir):
            self._renamed[orphan.name, *(place.fields or [])] = place
        if orphan.code in BY_NAME:
            self.visit_fields(heir, all_fields(orphan.content), stored_name)
        elif orphan.code == Code.NAMEDTUPLE:
            self.visit_fields(heir, dict(zip(vars(heir).get("_fields", ()), orphan.content[0], strict=False)))

    def _may_inherit(self, heir: type, orphan: _Orphan) -> bool:
        kind = kind_of(heir)
        assert kind is not None
        stored_name = short_name(orphan.name)
        if stored_name == name_in_stamps(heir):
            return True
        # A stamp cannot show that an enum is new, nor that the fields of a renamed tuple have kept their order.
        if not (kind.is_by_name and orphan.code in BY_NAME):
            return False
        labels = [name_in_stamps(heir), ""] if heir is self._declared else [name_in_stamps(heir)]
        is_new = not any(has_fields_of(self._stamp, label, kind.names) for label in labels)
        return is_new and has_fields_of(self._stamp, stored_name, all_fields(orphan.content))


def _only_record_class(annotation: Any) -> type | None:
    """Return the one record class that an annotation allows, if there is just one."""
    found: list[type] = []
    for alternative in alternatives_of(annotation):
        cls = get_origin(alternative) or alternative
        if kind_of(cls) is not None:
            found.append(cls)
        elif _allows_any_class(cls):
            return None
    if len(found) != 1:
        return None
    subclasses: list[type] = cast("Any", type).__subclasses__(found[0])
    # pydantic makes a subclass for `Page[int]`, whose records are stored as those of `Page`.
    return found[0] if all("[" in subclass.__name__ for subclass in subclasses) else None


def _allows_any_class(cls: Any) -> bool:
    """Return whether a member of a union that is no record class may still stand for one."""
    if not isinstance(cls, type) or cls in (Any, object):
        return True
    return cls.__module__.partition(".")[0] not in sys.stdlib_module_names or inspect.isabstract(cls)


def _may_hold(annotation: Any, container: type) -> bool:
    """Return whether a member of a union may be the annotation of a dict, or else of a sequence."""
    if is_typed_dict(annotation):
        return issubclass(container, dict)
    origin = get_origin(annotation)
    if not isinstance(origin, type) or not get_args(annotation):
        return annotation in (Any, object, container)
    return hasattr(origin, "keys") == issubclass(container, dict)


def _is_gone(name: str) -> bool:
    """Return whether no class has this wire name, and none would after an import. This imports nothing."""
    if find_class(name) is not None:
        return False
    module, colon, _ = name.partition(":")
    if not colon or module == main_module_name():
        return True
    parts = module.split(".")
    for count in range(1, len(parts) + 1):
        if (package := ".".join(parts[:count])) not in sys.modules:
            try:
                return importlib.util.find_spec(package) is None
            except ImportError:  # Its parent is no package.
                return True
    return True
