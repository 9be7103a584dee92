"""The sizes of member records and views on the wire, and their limits. No I/O.

A view travels whole in ballots and to newcomers, so it must fit into one frame. Each record lists the classes and jobs
that its node hosts, which makes a view grow with the number of nodes times the size of the application.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import cast
from weakref import WeakKeyDictionary

import msgpack

from ..member import Member, View, once_per_view
from .fields import pack_member

__all__ = ["FRAME_BYTES_MAX", "GROWTH_BYTES", "VIEW_BYTES_MAX", "pack", "record_bytes", "view_bytes"]

FRAME_BYTES_MAX = 4 << 20
"""Maximum frame size, in all releases. A larger declared length closes the link before anything is allocated."""

VIEW_BYTES_MAX = FRAME_BYTES_MAX - (128 << 10)
"""Maximum bytes of a view's records. The rest of a frame is for the message around it, which may list the dead."""

GROWTH_BYTES = 128 << 10
"""The part of `VIEW_BYTES_MAX` that newcomers leave free, because a member's record grows when it opens its store."""

# msgpack ships no type annotations.
pack = cast("Callable[[object], bytes]", msgpack.packb)  # pyright: ignore[reportUnknownMemberType]

_record_bytes: WeakKeyDictionary[Member, int] = WeakKeyDictionary()
"""The sizes of the records in use. Consecutive views have nearly all records in common."""


def record_bytes(member: Member) -> int:
    """Return the bytes of a member's record on the wire."""
    size = _record_bytes.get(member)
    if size is None:
        size = _record_bytes[member] = len(pack(pack_member(member)))
    return size


@once_per_view
def view_bytes(view: View) -> int:
    """Return the bytes of all records of a view on the wire."""
    return sum(map(record_bytes, view.members))
