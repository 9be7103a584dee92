"""`DeviceRoster`: keeps the actors of a pool that wait for a device away from its calls. No I/O and no clock."""

from collections.abc import Collection, Container

from ....actors.ref import ActorRef

SURVEYS_MISSED_MAX = 3
"""After so many surveys that have found only other actors, one is no longer taken to be on its way to another node."""


class DeviceRoster:
    """What the surveys of one pool with a `Device` have found."""

    def __init__(self) -> None:
        self._running: set[ActorRef] = set()
        self._missed: dict[ActorRef, int] = {}
        """The actors that may have got calls, each with the number of surveys in a row that found only others."""

    def choose(self, actors: list[ActorRef]) -> list[ActorRef]:
        """Return those of some actors that had a device at the last survey, or else all: a roster cannot be empty."""
        chosen = [actor for actor in actors if actor in self._running] or actors
        for actor in chosen:
            self._missed.setdefault(actor, 0)
        return chosen

    def on_survey(self, actors: Collection[ActorRef], running: Container[ActorRef]) -> list[ActorRef]:
        """Take a survey's result, and return the actors that must be replaced, because they have calls and no device.

        Calls that were sent to such an actor wait for it, perhaps for ever. Once it is stopped, they go to the others.
        """
        self._running = {actor for actor in actors if actor in running}
        missed = {
            actor: 0 if actor in self._running or not self._running else self._missed[actor] + 1
            for actor in actors
            if actor in self._missed
        }
        self._missed = {actor: count for actor, count in missed.items() if count < SURVEYS_MISSED_MAX}
        return [actor for actor in missed if actor not in self._missed]
