"""The recent views of one generation, in order. No I/O.

A generation's views are numbered without gaps. A member installs each in turn, so that it notices if an intermediate
view removed it: a removed incarnation may have been replaced and must not continue. The last 128 views are kept, to
update lagging nodes and to recognise former members, which are never readmitted.

Two different views with the same number are a *fork*, which breaks the protocol's main invariant. The cause is a voter
record that was rolled back or copied, or a false proof of death. The log detects forks by comparing views.
"""

from collections.abc import Callable, Iterable
from hashlib import blake2b
from weakref import WeakKeyDictionary

from ..member import KEY_BYTES, Identity, Member, View, once_per_view
from ..messages.sizes import view_bytes

VIEWS_KEPT = 128
_SENT_MAX = 16
"""Maximum number of views in one message."""

_SENT_BYTES = 256 << 10
"""A message takes no further view beyond this size, so that it fits into a frame whenever its first view does."""


def record_in(view: View, who: Identity) -> Member | None:
    """Return the view's record of exactly this incarnation; None if it has none, or another of the same node."""
    node_id, incarnation = who
    listed = view.member(node_id)
    return listed if listed is not None and listed.incarnation == incarnation else None


def is_next_view(view: View, other: View) -> bool:
    """Return whether `other` directly follows `view`, in the same generation."""
    return other.lineage == view.lineage and other.number == view.number + 1


def fitting[T](items: Iterable[T], bytes_of: Callable[[T], int]) -> tuple[T, ...]:
    """Return the first of some views or amendments, and as many of the following as fit into a message."""
    taken: list[T] = []
    size = 0
    for item in items:
        size += bytes_of(item)
        if taken and size > _SENT_BYTES:
            break
        taken.append(item)
        if len(taken) == _SENT_MAX:
            break
    return tuple(taken)


def digest_of(view: View) -> bytes:
    """Return a 16-byte hash of the whole view. All releases order the two views of a fork by it."""
    return blake2b(repr(_contents(view)).encode(), digest_size=16).digest()


@once_per_view
def wire_digest_of(view: View) -> bytes:
    """Return a hash of the whole view that, unlike one of `repr`, does not depend on Python's version of Unicode."""
    # This is ``ascii(_contents(view))``, which all releases hash.
    records = ", ".join(map(_record_text, view.members))
    text = f"({view.lineage!a}, {view.number}, {view.lease_ms}, [{records}])"
    return blake2b(text.encode(), digest_size=KEY_BYTES).digest()


_record_texts: WeakKeyDictionary[Member, str] = WeakKeyDictionary()
"""The texts of the records in use. Consecutive views have nearly all records in common."""


def _record_text(member: Member) -> str:
    text = _record_texts.get(member)
    if text is None:
        text = _record_texts[member] = ascii(_fields(member))
    return text


def _contents(view: View) -> tuple[object, ...]:
    return view.lineage, view.number, view.lease_ms, [_fields(member) for member in view.members]


def _fields(member: Member) -> tuple[object, ...]:
    return (
        *(member.id, member.address, member.incarnation, member.key),
        *(member.wire_labels, sorted(member.hosts), member.hosts_by_value),
        *(member.leaving, member.has_record, member.store),
    )


class ViewLog:
    """The last `VIEWS_KEPT` views of a generation."""

    def __init__(self, views: Iterable[View]) -> None:
        """Start with at least one view, in ascending order of number."""
        self._views = {view.number: view for view in views}
        self.last = self._views[max(self._views)]

    def append(self, view: View) -> None:
        """Add a view that is newer than all others."""
        assert view.number > self.last.number, "numbers only grow at each node"
        self._views[view.number] = self.last = view
        self._views.pop(view.number - VIEWS_KEPT, None)

    def after(self, number: int) -> tuple[View, ...]:
        """Return the views after this number, oldest first, as many as fit into a message."""
        return fitting((view for known, view in sorted(self._views.items()) if known > number), view_bytes)

    def get(self, number: int) -> View | None:
        """Return the view with this number, if it is kept."""
        return self._views.get(number)

    def all(self) -> Iterable[View]:
        """Return the views that are kept."""
        return self._views.values()

    def recent(self, count: int = 4) -> tuple[View, ...]:
        """Return the last `count` views, oldest first."""
        return tuple(view for _, view in sorted(self._views.items())[-count:])

    def welcome(self) -> tuple[View, ...]:
        """Return the recent views that fit into a message, oldest first, for sending to a new member."""
        newest_first = fitting(reversed(self.recent()), view_bytes)
        return tuple(reversed(newest_first))

    def forked(self, view: View) -> bool:
        """Return whether the log has a different view with the same number."""
        known = self._views.get(view.number)
        return known is not None and known != view

    def was_member(self, identity: Identity) -> bool:
        """Return whether this incarnation, or a later one of the node, has been a member before."""
        node_id, incarnation = identity
        held = (view.member(node_id) for view in self._views.values())
        return any(member is not None and member.incarnation >= incarnation for member in held)
