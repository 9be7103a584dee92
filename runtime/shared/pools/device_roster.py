"""`DeviceRoster`: keeps the actors of a pool that wait for a device away from its calls. No I/O and no clock."""

from __future__ import annotations

from collections.abc import Collection, Container

from ....actors.ref import ActorRef

SURVEYS_MISSED_MAX = 3
"""An actor that has run counts as displaced once so many surveys in a row have not found it. Until then it may just be
on its way to another node."""


class DeviceRoster:
    """What the surveys of one pool with a `Device` have found."""

    def __init__(self) -> None:
        self._missed: dict[ActorRef, int] = {}
        """The actors that have had a device, each with the number of surveys since one has found it."""

    def with_device(self, actors: Collection[ActorRef]) -> list[ActorRef]:
        """Return those of some actors that had a device at the last survey."""
        return [actor for actor in actors if self._missed.get(actor) == 0]

    def on_survey(self, actors: Collection[ActorRef], running: Container[ActorRef]) -> list[ActorRef]:
        """Take a survey's result, and return the actors that must be replaced, because they were displaced.

        Calls that were sent to such an actor wait for it, perhaps for ever. Once it is stopped, they go to the others.
        """
        missed = {actor: count + 1 for actor, count in self._missed.items() if actor in actors}
        missed |= {actor: 0 for actor in actors if actor in running}
        do_others_run = 0 in missed.values()
        displaced = [actor for actor, count in missed.items() if count >= SURVEYS_MISSED_MAX and do_others_run]
        self._missed = {actor: count for actor, count in missed.items() if actor not in displaced}
        return displaced
