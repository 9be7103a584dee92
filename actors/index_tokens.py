"""The *tokens* by which a member announces which indexes it maintains.

There is one for each index, and one for the whole set of a class. They stand for the class's schema too, because a
`migrate` may change any value.
"""

from __future__ import annotations

import base64
import hashlib
from collections.abc import Iterable, Mapping
from typing import TYPE_CHECKING, Any

if TYPE_CHECKING:
    from .actor import ActorType

_TOKEN, _PART = 8, 256
"""Characters in a token, and in a feature."""

_FEATURE = "hosting indexes "
"""Begins the features that hold tokens. Like all that begin with ``hosting``, they change with the hosted classes."""


def tokens_of(actor: ActorType) -> tuple[str, dict[str, str]]:
    """Return the token of a durable class's set of indexes, and that of each by its name."""
    cls: Any = actor.cls
    name = actor.options.name or actor.name.partition("@")[0]
    tokens = {one.name: _token(f"{name} {cls.schema:d} {one.name} {one.version}") for one in cls.__indexes__}
    return _token(" ".join(tokens.values())), tokens


def announced_by(actor: ActorType) -> list[str]:
    """Return the tokens that a host of a class announces."""
    if not getattr(actor.cls, "__indexes__", ()):
        return []
    of_set, of_indexes = tokens_of(actor)
    return [of_set, *of_indexes.values()]


def announcement(tokens: Iterable[str], room: int) -> dict[str, str]:
    """Return at most `room` features that announce tokens."""
    text = "".join(tokens)
    return {f"{_FEATURE}{at // _PART}": text[at : at + _PART] for at in range(0, len(text), _PART)[: max(room, 0)]}


def announced(features: Mapping[str, str]) -> set[str]:
    """Return the tokens among a member's features."""
    parts = (text for name, text in features.items() if name.startswith(_FEATURE))
    return {text[at : at + _TOKEN] for text in parts for at in range(0, len(text), _TOKEN)}


def _token(text: str) -> str:
    return base64.b64encode(hashlib.blake2b(text.encode(), digest_size=_TOKEN * 3 // 4).digest()).decode()
