"""Invariant checkers that are independent of the test scenario.

A checker observes a `Simulation`, or receives the results that the story's clients saw. It records violations and
raises at the end, because a node would catch an exception raised earlier. See `epochs` for single activation.

    OneViewPerNumber    all nodes agree on each numbered view of a lineage, and skip none
    Outcomes            every call completes in time
    Turns               no turn of an activation is answered twice
    Told                no `tell` is handled twice, or lost without a fault
    Registers           register histories are linearizable (`history`)
"""

from __future__ import annotations

from collections.abc import Awaitable
from typing import TypeVar

from ringcast.errors import RingcastError

from ....discovery.member import Identity, View
from ...activation.cell import Cell
from ..machine import ProcessGone
from ..world import World
from .history import Operation, is_linearizable

T = TypeVar("T")


class Checker:
    """The base class of checkers: an observer that collects violations."""

    def __init__(self) -> None:
        """Start without violations."""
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
    """Checks that views with the same lineage and number have the same members.

    Also checks that each node installs views in order without gaps, and that no two processes share an incarnation.
    """

    def __init__(self) -> None:
        """Start without views."""
        super().__init__()
        self.views: dict[tuple[str, int], tuple[str, tuple[tuple[str, int], ...]]] = {}
        self._latest: dict[tuple[str, int], tuple[str, int, Identity | None]] = {}
        self._runs: dict[Identity, tuple[str, int]] = {}

    def viewed(self, now: float, machine: str, run: int, view: View, node_id: str) -> None:
        """Compare a view with the other nodes' views and with this node's previous view."""
        members = tuple(member.identity for member in view.members)
        number = (view.lineage, view.number)
        first, known = self.views.setdefault(number, (machine, members))
        if known != members:
            self.objections.append(f"{now:.6f}: view {number} is {known} on {first} and {members} on {machine}")
        member = view.member(node_id)
        me = member.identity if member is not None else None
        if me is not None and self._runs.setdefault(me, (machine, run)) != (machine, run):
            self.objections.append(f"{now:.6f}: {machine} is {me}, as {self._runs[me]} was before")
        lineage, before, was = self._latest.get((machine, run), (view.lineage, -1, None))
        if lineage == view.lineage and (
            view.number <= before or (was == me and before >= 0 and view.number > before + 1)
        ):
            self.objections.append(f"{now:.6f}: {machine} has installed view {number} after {before}")
        self._latest[machine, run] = (*number, me)


class Outcomes(Checker):
    """Checks that every call ends in time, with a result or a `RingcastError`.

    Attributes:
        answered: The number of successful calls.
        failed: The number of failed calls, by error class.
        lost: The number of calls whose caller's process has ended.
        latest: A description of the latest failure.
    """

    def __init__(self, world: World, limit: float) -> None:
        """Allow each call `limit` seconds of world time."""
        super().__init__()
        self._world = world
        self._limit = limit
        self._open: dict[int, tuple[float, str]] = {}
        self._number = 0
        self.answered = 0
        self.failed: dict[str, int] = {}
        self.lost = 0
        self.latest = ""

    async def of(self, what: str, call: Awaitable[T]) -> T | None:
        """Await a call; return None if it has failed."""
        try:
            return await self.or_error(what, call)
        except (ProcessGone, RingcastError):
            return None

    async def or_error(self, what: str, call: Awaitable[T]) -> T:
        """Await a call, record its outcome, and pass on its result or exception."""
        self._number += 1
        number, begun = self._number, self._world.now
        self._open[number] = (begun, what)
        try:
            value = await call
        except ProcessGone:
            self.lost += 1
            raise
        except RingcastError as error:
            self.failed[type(error).__name__] = self.failed.get(type(error).__name__, 0) + 1
            self.latest = f"{what}, called at {begun:.6f}: {type(error).__name__}: {error}"
            raise
        else:
            self.answered += 1
            return value
        finally:
            del self._open[number]
            if self._world.now - begun > self._limit:
                self.objections.append(
                    f"{what}, called at {begun:.6f}, has ended after {self._world.now - begun:.3f} s"
                )

    def check(self, now: float) -> None:
        """Report overdue pending calls along with the other violations."""
        for begun, what in self._open.values():
            if now - begun > self._limit:
                self.objections.append(f"{what}, called at {begun:.6f}, has no outcome at {now:.6f}")
        super().check(now)


class Turns(Checker):
    """Checks counter actors: each activation counts its turns from 1 and never returns a count twice."""

    def __init__(self) -> None:
        """Start without counts."""
        super().__init__()
        self.seen: dict[tuple[str, str], set[int]] = {}

    def counted(self, key: str, activation: str, count: int) -> None:
        """Record that an activation has returned `count`."""
        counts = self.seen.setdefault((key, activation), set())
        if count in counts or count < 1:
            self.objections.append(f"activation {activation} of {key!r} has answered {count} twice")
        counts.add(count)


class Told(Checker):
    """Checks that each message sent with `tell` is handled at most once. The story numbers the messages.

    Attributes:
        accepted: The messages that `tell` has accepted.
        handled: The messages that have reached a handler.
    """

    def __init__(self) -> None:
        """Start without messages."""
        super().__init__()
        self.accepted: set[int] = set()
        self.handled: set[int] = set()

    def was_handled(self, number: int) -> None:
        """Record that a handler has started on a message."""
        if number in self.handled:
            self.objections.append(f"message {number} is handled twice")
        self.handled.add(number)

    def none_is_lost(self, dead: int) -> None:
        """Record a violation if more messages are missing than `dead`, the number of dead letters."""
        missing = self.accepted - self.handled
        if len(missing) > dead:
            self.objections.append(
                f"{len(missing)} of {len(self.accepted)} told messages were not handled, and {dead} are dead letters: "
                f"{sorted(missing)[:10]}"
            )


class Registers(Checker):
    """Checks that each activation of a register actor (see `history.register`) is linearizable.

    A call with an unknown outcome may have taken effect on any activation of its key.
    """

    def __init__(self) -> None:
        """Start without calls."""
        super().__init__()
        self.answered: dict[tuple[str, str], list[Operation]] = {}
        self.unknown: dict[str, list[Operation]] = {}

    def called(self, key: str, activation: str | None, operation: Operation) -> None:
        """Record a finished call; `activation` is None if the outcome is unknown."""
        if activation is not None:
            self.answered.setdefault((key, activation), []).append(operation)
        elif operation.method != "read":
            self.unknown.setdefault(key, []).append(operation)

    def check(self, now: float) -> None:
        """Report the histories that are not linearizable."""
        for (key, activation), calls in self.answered.items():
            last = max(call.ended for call in calls)
            maybe = [call for call in self.unknown.get(key, ()) if call.begun <= last]
            if not is_linearizable([*calls, *maybe]):
                self.objections.append(f"no order of these calls of {key} explains {activation}: {calls} and {maybe}")
        super().check(now)
