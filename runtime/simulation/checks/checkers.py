"""Invariant checkers that observe a `Simulation`, whatever its scenario.

A checker records violations and raises at the end, because a node would catch an exception raised earlier.
"""

from typing import NamedTuple

from ....discovery.member import Identity, View
from ...activation.cell import Cell

_SHOWN_MAX = 10
"""The number of violations that an error lists."""

_ProcessId = tuple[str, int]
"""A machine's name, and the run of its process."""

_ViewId = tuple[str, int]
"""A view's lineage and number."""


class Checker:
    """The base class of checkers: an `Observer` that ignores all events. A subclass overrides those that it checks.

    Attributes:
        objections: A description of each violation so far.
    """

    def __init__(self) -> None:
        self.objections: list[str] = []

    def viewed(self, now: float, machine: str, run: int, view: View, node_id: str) -> None:
        """Observe that a node has installed a view, at the virtual time `now`. Override this to check membership."""

    def activated(self, now: float, machine: str, run: int, cell: Cell) -> None:
        """Observe that a process has activated the actor in `cell`. Override this to track where actors run."""

    def deactivated(self, now: float, machine: str, run: int, cell: Cell) -> None:
        """Observe that a process has deactivated the actor in `cell`. Override this to track where actors run."""

    def ended(self, now: float, machine: str, run: int) -> None:
        """Observe that a process has exited or was killed. Override this to forget what was running in it."""

    def check(self, now: float) -> None:
        """At the end of a simulation, raise `AssertionError` with the first few violations, if there are any."""
        if not self.objections:
            return
        lines = self.objections[:_SHOWN_MAX]
        omitted = len(self.objections) - len(lines)
        if omitted:
            lines.append(f"… and {omitted} more")
        raise AssertionError(f"{type(self).__name__}: " + "\n".join(lines))


class _FirstInstallation(NamedTuple):
    """The machine that was the first to install a view, and the members that the view had there."""

    machine: str
    members: tuple[Identity, ...]


class _LatestView(NamedTuple):
    """The view that a process has installed last, and its own identity in that view, if it was a member."""

    lineage: str
    number: int
    identity: Identity | None


class OneViewPerNumber(Checker):
    """Checks that views with the same lineage and number have the same members.

    Also checks that each node installs views in order without gaps, and that no two processes share an incarnation.
    """

    def __init__(self) -> None:
        super().__init__()
        self.views: dict[_ViewId, _FirstInstallation] = {}
        self._latest_views: dict[_ProcessId, _LatestView] = {}
        self._process_of: dict[Identity, _ProcessId] = {}

    def viewed(self, now: float, machine: str, run: int, view: View, node_id: str) -> None:
        """Check a view that a node has installed against the other nodes' views, and against its own previous one."""
        self._check_same_members(now, machine, view)
        own_member = view.member(node_id)
        identity = None if own_member is None else own_member.identity
        if identity is not None:
            self._check_unique_identity(now, machine, run, identity)
        self._check_order(now, machine, run, view, identity)
        self._latest_views[machine, run] = _LatestView(view.lineage, view.number, identity)

    def _check_same_members(self, now: float, machine: str, view: View) -> None:
        """Record a violation if a view of this number had other members elsewhere, so that the agreement has failed."""
        view_id = (view.lineage, view.number)
        members = tuple(member.identity for member in view.members)
        first = self.views.setdefault(view_id, _FirstInstallation(machine, members))
        if first.members != members:
            self.objections.append(
                f"{now:.6f}: view {view_id} is {first.members} on {first.machine} and {members} on {machine}"
            )

    def _check_unique_identity(self, now: float, machine: str, run: int, identity: Identity) -> None:
        """Record a violation if another process has had this identity, so that peers could not tell the two apart."""
        process = (machine, run)
        first_process = self._process_of.setdefault(identity, process)
        if first_process != process:
            self.objections.append(f"{now:.6f}: {machine} is {identity}, as {first_process} was before")

    def _check_order(self, now: float, machine: str, run: int, view: View, identity: Identity | None) -> None:
        """Record a violation if a process repeats a view, goes back to an older one, or misses one as a member."""
        previous = self._latest_views.get((machine, run))
        if previous is None or previous.lineage != view.lineage:
            return  # Numbers can be compared only within one lineage.
        is_not_newer = view.number <= previous.number
        # A node that has rejoined under a new identity may have missed the views in between.
        has_gap = identity == previous.identity and view.number > previous.number + 1
        if is_not_newer or has_gap:
            view_id = (view.lineage, view.number)
            self.objections.append(f"{now:.6f}: {machine} has installed view {view_id} after {previous.number}")
