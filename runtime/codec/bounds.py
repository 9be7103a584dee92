"""`Bounds`: limits on the values that a codec builds from a peer's bytes."""

from __future__ import annotations

from ringcast.values import dataclass

from ...discovery.msgpack_check import LEVELS


@dataclass(frozen=True, slots=True)
class Bounds:
    """What a codec builds of bytes that came; everything for members.

    Attributes:
        levels: Lists and dicts that may stand inside one another in one packed value, and extensions.
        decoded_bytes: Memory that one value may take, by an upper estimate; None for `EXPANSION` times its
            bytes, which always holds.
        hashed: Entries of a dict, and elements of a set, that may be something else than str and bytes.
            Python hashes those with a secret; a set of chosen integers can take quadratic time. None for
            any number.
        is_for_own_classes: Whether only classes of packages that have actor classes here, of Python's
            exceptions and of `ringcast.errors` are built by name, and not all that are imported.
    """

    levels: int = LEVELS
    decoded_bytes: int | None = None
    hashed: int | None = None
    is_for_own_classes: bool = False
