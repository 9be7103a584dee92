"""The sizes of member records and views on the wire, and their limits. No I/O.

A view travels whole in ballots and to newcomers, so it must fit into one frame. Each record lists the classes and jobs
that its node hosts, which makes a view grow with the number of nodes times the size of the application.
"""

from collections.abc import Callable
from typing import cast
from weakref import WeakKeyDictionary

import msgpack

from ringcast.errors import ConfigError

from ..features import HOSTING, PROVIDES, REACHES, ROW
from ..member import Member, View, once_per_view
from .fields import LABELS_MAX, TEXT_MAX, pack_member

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


def checked_record(member: Member) -> Member:
    """Return a node's own record, if the other members can read all of it.

    Raises:
        ConfigError: If it has too many entries, or too long a text.
    """
    features = member.features
    # A node that follows the row may have to add `REACHES` while it joins.
    reserved = ROW in features and REACHES not in features
    entries = len(member.labels) + len(features) + reserved
    if entries > LABELS_MAX:
        provided = sum(name.startswith(PROVIDES) for name in features)
        described = sum(name.startswith(HOSTING) for name in features)
        settings = entries - len(member.labels) - provided - described
        raise ConfigError(
            f"the record of node {member.id} needs {entries} entries, but holds at most {LABELS_MAX}: "
            f"{len(member.labels)} for labels, {provided} for provide=, {described} to describe its classes and their "
            f"indexes, and {settings} for its other settings. Remove at least {entries - LABELS_MAX} from labels= "
            "(RINGCAST_LABELS) or provide=, or host fewer classes with Node(hosts=[…])"
        )

    for text in (*member.hosts, *features.values()):
        if len(text) > TEXT_MAX:
            raise ConfigError(
                f"the record of node {member.id} holds texts of at most {TEXT_MAX} characters, but {text[:60]!r}… has "
                f"{len(text)}: shorten that name"
            )
    return member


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
