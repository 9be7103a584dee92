"""Identifies the frames produced by actor turns, which must not be sent without a lease.

Effects are replies, stream items, stream ends, and a running turn's asks and tells (recognized by their chain or
trace). Other frames reveal nothing that an actor did, and are always sent: calls from outside actors, forwarded
messages, errors, and control or system frames.

This code runs only after a lease or a connection is lost, so speed does not matter.
"""

from dataclasses import dataclass
from typing import Any, cast

import msgpack

from .frames import END, ITEM, REPLY, REQUEST_X, TELL_X


@dataclass(frozen=True, slots=True)
class HeldReply:
    """A reply, stream item or stream end for the peer's call `number`."""

    number: int


@dataclass(frozen=True, slots=True)
class HeldAsk:
    """An ask made by a turn, identified by its call number."""

    number: int


@dataclass(frozen=True, slots=True)
class HeldTell:
    """A tell sent by a turn, as it was packed."""

    frame: bytes


Effect = HeldReply | HeldAsk | HeldTell


def effect_in(frame: bytes) -> Effect | None:
    """Return the turn effect in a packed frame, or None if it has none."""
    parts = outline(frame)
    match parts[0]:
        case code if code in (REPLY, ITEM, END):
            return HeldReply(parts[1])
        case code if code == REQUEST_X:
            _, _, chain, trace, _, hops, _ = parts[6]
            return HeldAsk(parts[1]) if (chain or _is_named(trace)) and not hops else None
        case code if code == TELL_X:
            _, _, _, trace, hops = parts[4]
            return HeldTell(frame) if _is_named(trace) and not hops else None
        case _:
            return None


def _is_named(trace: str | None) -> bool:
    """Return whether a trace field names a call chain. Outside of turns it may hold only carried variables."""
    return bool(trace and trace[0] != " ")


def outline(frame: bytes) -> list[Any]:
    """Unpack one of this node's own frames without its dicts and extensions, so that no application code runs."""
    parts: list[Any] = cast(Any, msgpack).unpackb(
        frame, strict_map_key=False, unicode_errors="surrogatepass", object_pairs_hook=_skip_dict
    )
    return parts


def _skip_dict(pairs: list[tuple[Any, Any]]) -> None:
    """Skip a dict, because its tuple keys may decode to unhashable lists here."""
