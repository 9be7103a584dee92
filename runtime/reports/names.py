"""Parses the names of actors and classes as people type them."""

import ast
import contextlib
import re
from collections.abc import Collection
from difflib import SequenceMatcher
from typing import Any
from uuid import UUID

from ringcast.errors import RingcastError

from ...actors.ref import SPAWNED
from ...discovery.partitions.ring import check_key
from .wording import NAME_MAX, listed

NAMES_SHOWN = 20
"""The most names that an error lists."""

_COMPARED_CHARACTERS = 100

_NAME = re.compile(r"([^\s\[(]+)(?:\[(.+)\]|\((.+)\)|\s+(.+))", re.DOTALL)


def is_named(name: str, wanted: str) -> bool:
    """Return whether `wanted` is the class name `name`, the same with a dot for the colon, or its last part."""
    return any(
        wanted in (form, form.replace(":", "."), form.rpartition(":")[2], form.rpartition(".")[2])
        for form in (name, name.partition("@")[0])
    )


def full_name(wanted: str, names: Collection[str]) -> str:
    """Return the single known class name that matches `wanted`.

    Raises:
        RingcastError: If none or several match. So a request cannot make the node store a new name.
    """
    fitting = [wanted] if wanted in names else sorted(name for name in names if is_named(name, wanted))
    match fitting:
        case [name]:
            return name
        case []:
            raise RingcastError(f"no member hosts a class {wanted!r}; hosted are: {suggestions(wanted, names)}")
        case _:
            raise RingcastError(f"{wanted!r} may be any of {listed(fitting, NAMES_SHOWN)}; give the whole name")


def suggestions(wanted: str, names: Collection[str]) -> str:
    """List the known names for an error about an unknown one. Of many, list those that are most like it."""
    if len(names) <= NAMES_SHOWN:
        return ", ".join(sorted(names)) or "none"
    typed = wanted[:_COMPARED_CHARACTERS]

    def likeness(name: str) -> float:
        # People usually leave out the beginning of a name.
        return SequenceMatcher(None, typed, name[-len(typed) - 1 :]).ratio()

    return listed(sorted(sorted(names), key=likeness, reverse=True), NAMES_SHOWN // 2)


def parse_actor(text: str) -> tuple[str, list[Any]]:
    """Return the class in an actor's name, and the keys that the name may mean, the most likely first.

    ``Cart['7']`` and ``Mailer(/mailer)`` mean one key. ``Cart 7`` may mean a string, a number or a spawned actor.

    Raises:
        ValueError: If the text is not an actor's name.
    """
    found = _NAME.fullmatch(text.strip()) if len(text) <= NAME_MAX else None
    if found is None:
        raise ValueError(f"{text!r:.100} is not an actor's name; write Cart c-7, Cart['c-7'] or Mailer(/office/mailer)")
    name, bracketed, path, word = found.groups()
    if path is not None:
        return name, [(SPAWNED, path)]
    if bracketed is not None:
        return name, _literal(bracketed) or [bracketed]  # a shell may have removed the quotes
    keys = [word, *_literal(word)]
    with contextlib.suppress(ValueError):
        keys.append(UUID(word))
    return name, [*keys, (SPAWNED, "/" + word.removeprefix("/"))]


def _literal(text: str) -> list[Any]:
    """Return a list with the key whose `repr` is `text`, or an empty list."""
    try:
        key = _evaluate(ast.parse(text, mode="eval").body)
        check_key(key)
    except SyntaxError, ValueError, TypeError, RecursionError, MemoryError:
        return []
    return [key]


def _evaluate(node: ast.expr) -> Any:
    match node:
        case ast.Tuple(elts=parts):
            return tuple(map(_evaluate, parts))
        case ast.Call(func=ast.Name(id="UUID"), args=[ast.Constant(value=str(text))]):
            return UUID(text)
        case _:
            return ast.literal_eval(node)
