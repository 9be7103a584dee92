"""Expresses a view as its difference from the one before, and derives the view from that. No I/O.

Sending each view whole to all members would take the square of the cluster's size. An *amendment* has only the records
that have changed, and a hash of the resulting view. A member installs the view only if the hash matches, so an
amendment cannot give it another view than the decided one. Otherwise it fetches the whole view.

Rejected: differences in ballots, which reach only seven voters, and which those store and return whole.
"""

from collections.abc import Iterator
from dataclasses import replace

from ..member import View
from ..messages.agreement import Amendment
from ..messages.sizes import record_bytes
from .view_log import ViewLog, fitting, wire_digest_of


def amendment_of(before: View, view: View) -> Amendment:
    """Return the difference between a view and the one before. A changed record is dropped and added."""
    dropped = tuple(member.identity for member in before.members if view.member(member.id) != member)
    added = tuple(member for member in view.members if before.member(member.id) != member)
    return Amendment(view.number, dropped, added, wire_digest_of(view))


def amendments_after(log: ViewLog, number: int) -> tuple[Amendment, ...]:
    """Return the amendments that follow the view with this number, oldest first, as many as fit into a message."""

    def following() -> Iterator[Amendment]:
        before = log.get(number)
        # The log of a restarted voter has gaps.
        while before is not None and (view := log.get(before.number + 1)) is not None:
            yield amendment_of(before, view)
            before = view

    return fitting(following(), lambda amendment: sum(map(record_bytes, amendment.added)))


def apply_amendment(before: View, amendment: Amendment) -> View | None:
    """Return the view that an amendment describes, or None if it was made from another view than `before`."""
    dropped = set(amendment.dropped)
    members = [member for member in before.members if member.identity not in dropped]
    members += amendment.added
    members.sort(key=lambda member: member.seniority)
    view = replace(before, number=before.number + 1, members=tuple(members))
    return view if wire_digest_of(view) == amendment.digest else None
