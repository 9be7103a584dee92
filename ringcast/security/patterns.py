"""Matches calls against a credential's ``Class.method`` patterns, such as ``Cart.*`` or ``shop.carts:Cart.add``.

Class and method are matched separately with `fnmatch`. So ``Shop.*`` allows every method of ``Shop``, but none of a
class named ``Shop.Admin``. A pattern may use the class's full wire name or its short name (`last_part`).

A prefix in lower case is no class: ``shop.*`` also allows the classes that were given names such as ``shop.Cart``.
"""

import re
from collections.abc import Iterable
from fnmatch import fnmatchcase

_DIGEST = re.compile(r"@[0-9a-f]{16}$")
"""The suffix of the name of a class that is serialised by value."""

_PREFIX = re.compile(r"[a-z0-9_.-]+\.\*")


def last_part(class_name: str) -> str:
    """Return the short name of a class, given its wire name.

    ``shop.carts:Cart`` gives ``Cart``, a nested class gives ``Shop.Admin``, and the explicitly assigned name
    ``shop.Basket`` gives ``Basket``.
    """
    _, colon, named = class_name.rpartition(":")
    return _DIGEST.sub("", named) if colon else named.rpartition(".")[2]


def allows(pattern: str, class_name: str, method: str) -> bool:
    """Return whether a pattern allows a call; `class_name` is the wire name."""
    short = last_part(class_name)
    if ":" not in class_name and short[:1].isupper() and _has_prefix(class_name, pattern):
        return True
    return allows_names(pattern, (short, class_name), method)


def wider_pattern(patterns: Iterable[str], class_name: str) -> str | None:
    """Return the pattern that was probably meant, if one of `patterns` names a package of the class."""
    return next((f"{pattern}.*" for pattern in patterns if _has_prefix(class_name, pattern)), None)


def _has_prefix(class_name: str, pattern: str) -> bool:
    return class_name.startswith(pattern[:-1]) and _PREFIX.fullmatch(pattern) is not None


def allows_names(pattern: str, names: tuple[str, ...], method: str) -> bool:
    """Return whether a pattern allows `method` of a class or topic that has any of these names."""
    of_class, dot, of_method = pattern.rpartition(".")
    if not dot or ":" in of_method:  # "*", "Cart*" and "shop.carts:*" match class and method together
        return any(fnmatchcase(f"{name}.{method}", pattern) for name in names)
    return fnmatchcase(method, of_method) and any(fnmatchcase(name, of_class) for name in names)
