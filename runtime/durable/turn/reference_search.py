"""Searches whether an actor's attribute refers to certain objects of its state, directly or through other objects.

Both searches are breadth-first and bounded, because an attribute may lead to most of the process. They do not enter
classes, modules or the objects of ringcast and asyncio.
"""

import inspect
from collections import deque
from collections.abc import Container, Iterable
from itertools import islice
from types import CellType, CodeType, FrameType, FunctionType, MethodType, ModuleType

from ringcast.interpreter.memory import referents

from .containers import SCALARS

QUICK_SEARCH_MAX = 2000
"""The most objects that `refers_plainly_to` visits."""

THOROUGH_SEARCH_MAX = 20_000
"""The most objects, not counting numbers and texts, that `refers_in_any_way_to` visits by default."""

_PLAIN_HOLDERS = (MethodType, CellType, dict, list, tuple, deque)
_NOT_DATA = (type, ModuleType, CodeType, FrameType)
_RUNTIME_PACKAGES = ("ringcast", "asyncio", "_asyncio", "uvloop", "logging")


def refers_plainly_to(value: object, ids: Container[int]) -> bool:
    """Return whether `value` has one of these ids, or leads to such an object by containers, attributes and closures.

    False may also mean that the search has given up.
    """
    found = [value]
    for current in islice(found, QUICK_SEARCH_MAX):  # The list grows while it is read.
        if id(current) in ids:
            return True
        if len(found) < QUICK_SEARCH_MAX:
            found += islice(_plain_referents(current), QUICK_SEARCH_MAX)
    return False


def _plain_referents(value: object) -> Iterable[object]:
    """Return the elements of a container, the closure of a function, or the attributes of an application's object."""
    if isinstance(value, FunctionType):
        return value.__closure__ or ()
    if issubclass(type(value), _PLAIN_HOLDERS):
        return referents(value)
    package = type(value).__module__.partition(".")[0]
    if isinstance(value, type) or package in ("builtins", "ringcast", "asyncio"):
        return ()
    return list(getattr(value, "__dict__", {}).values())


def refers_in_any_way_to(
    value: object, ids: Container[int], *, not_through: Container[int], owner: object, limit: int = THOROUGH_SEARCH_MAX
) -> bool:
    """Return whether `value` leads to an object with one of these ids.

    This also follows slots, sets, partials, iterators and the objects of extension modules.

    Args:
        value: Where the search begins.
        ids: The objects to find.
        not_through: The ids of objects whose references are not followed.
        owner: The actor that has `value` as an attribute. A reference back to it is not followed.
        limit: The most objects that are visited.
    """
    found = [value]
    seen = {id(value), id(owner)}
    for current in islice(found, limit):  # The list grows while it is read.
        if id(current) in ids:
            return True
        if id(current) not in not_through and len(found) <= limit:
            unseen = (part for part in _all_referents(current) if type(part) not in SCALARS and id(part) not in seen)
            new_by_id = {id(part): part for part in islice(unseen, limit)}
            seen.update(new_by_id)
            found += new_by_id.values()
    return False


def _all_referents(value: object) -> Iterable[object]:
    """Return all that an object refers to, as the garbage collector sees it, unless it is code or of the runtime."""
    cls = type(value)
    if type(value) is FunctionType:  # Its globals would lead to the whole program.
        return value.__closure__, value.__defaults__, value.__kwdefaults__
    package = str(cls.__module__).partition(".")[0]
    is_of_runtime = package in _RUNTIME_PACKAGES and not issubclass(cls, _PLAIN_HOLDERS)
    if is_of_runtime or issubclass(cls, _NOT_DATA):
        return ()
    return referents(value)


def attributes_of(actor: object) -> dict[str, object]:
    """Return an object's attributes by name, from both its slots and its ``__dict__``."""
    slots: dict[str, object] = {}
    for base in type(actor).__mro__:
        for name, member in vars(base).items():
            if inspect.ismemberdescriptor(member):
                slots[name] = getattr(actor, name, None)
    return slots | vars(actor)
