"""Invariant checkers that observe a `Simulation`, whatever its story.

A checker records violations and raises at the end, because a node would catch an exception raised earlier.
"""

from __future__ import annotations

from ....discovery.member import Identity, View
from ...activation.cell import Cell


class Checker:
    """The base class of checkers: an observer that collects violations."""

    def __init__(self) -> None:
        self.objections: list[str] = []

    def viewed(self, now: float, machine: str, run: int, view: View, node_id: str) -> None:
        """See `Observer`."""

    def activated(self, now: float, machine: str, run: int, cell: Cell) -> None:
        """See `Observer`."""

    def deactivated(self, now: float, machine: str, run: int, cell: Cell) -> None:
        """See `Observer`."""

    def ended(self, now: float, machine: str, run: int) -> None:
        """See `Observer`."""

    def check(self, now: float) -> None:
        """Raise AssertionError with the first ten violations, if there are any."""
        if self.objections:
            more = f"\n… and {len(self.objections) - 10} more" if len(self.objections) > 10 else ""
            raise AssertionError(f"{type(self).__name__}: " + "\n".join(self.objections[:10]) + more)


class OneViewPerNumber(Checker):
    """Checks that views with the same generation and number have the same members.

    Also checks that each node installs views in order without gaps, and that no two processes share an incarnation.
    """

    def __init__(self) -> None:
        super().__init__()
        self.views: dict[tuple[str, int], tuple[str, tuple[tuple[str, int], ...]]] = {}
        self._latest: dict[tuple[str, int], tuple[str, int, Identity | None]] = {}
        self._process_of: dict[Identity, tuple[str, int]] = {}

    def viewed(self, now: float, machine: str, run: int, view: View, node_id: str) -> None:
        """Compare a view with the other nodes' views and with this node's previous view."""
        members = tuple(member.identity for member in view.members)
        number = (view.lineage, view.number)
        first, known = self.views.setdefault(number, (machine, members))
        if known != members:
            self.objections.append(f"{now:.6f}: view {number} is {known} on {first} and {members} on {machine}")
        member = view.member(node_id)
        me = member.identity if member is not None else None
        if me is not None and self._process_of.setdefault(me, (machine, run)) != (machine, run):
            self.objections.append(f"{now:.6f}: {machine} is {me}, as {self._process_of[me]} was before")
        generation, before, was = self._latest.get((machine, run), (view.lineage, -1, None))
        if generation == view.lineage and (
            view.number <= before or (was == me and before >= 0 and view.number > before + 1)
        ):
            self.objections.append(f"{now:.6f}: {machine} has installed view {number} after {before}")
        self._latest[machine, run] = (*number, me)
