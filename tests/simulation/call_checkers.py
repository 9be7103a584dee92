"""Checkers that receive the results which a story's clients saw. See `epochs` for single activation.

Outcomes    every call completes in time
Turns       no turn of an activation is answered twice
Told        no `tell` is handled twice, or lost without a fault
Registers   register histories are linearizable (`history`)
"""

from __future__ import annotations

from collections.abc import Awaitable

from ringcast.errors import RingcastError
from ringcast.runtime.simulation.checks.checkers import Checker
from ringcast.runtime.simulation.machine import ProcessGone
from ringcast.runtime.simulation.world import World
from tests.simulation.history import Operation, is_linearizable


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

    async def of[T](self, what: str, call: Awaitable[T]) -> T | None:
        """Await a call; return None if it has failed."""
        try:
            return await self.or_error(what, call)
        except ProcessGone, RingcastError:
            return None

    async def or_error[T](self, what: str, call: Awaitable[T]) -> T:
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
