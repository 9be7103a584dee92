"""`HeldMessages`: keeps the order of the patient messages that cannot be sent yet, or must be sent again.

Each message gets a *ticket* when the program makes it, and tickets increase. Of the messages that are held for one
actor, only that with the lowest ticket may be sent. It makes way once it is sent, so the calls still overlap.
"""

import asyncio
from bisect import bisect_left, insort
from itertools import count

type Addressee = tuple[str, object]
"""The class name and the key of an actor."""


class HeldMessages:
    """The held messages of one node."""

    def __init__(self) -> None:
        self._tickets = count(1)
        self._queues: dict[Addressee, list[int]] = {}
        """The tickets for each actor, in ascending order. No list is empty."""
        self._addressees: dict[int, Addressee] = {}
        self._wakeups: dict[int, asyncio.Event] = {}

    def new_ticket(self) -> int:
        """Return a ticket that is higher than all earlier ones."""
        return next(self._tickets)

    def has_any_for(self, actor: Addressee) -> bool:
        """Return whether a new message to an actor would overtake a held one."""
        return actor in self._queues

    def hold(self, ticket: int, actor: Addressee) -> None:
        """Put a message in its place, unless it is held already."""
        if ticket not in self._addressees:
            self._addressees[ticket] = actor
            insort(self._queues.setdefault(actor, []), ticket)

    def is_first(self, ticket: int) -> bool:
        """Return whether no earlier message is held for the actor of a held one."""
        return self._queues[self._addressees[ticket]][0] == ticket

    async def wait_until_first(self, ticket: int) -> None:
        """Return once a held message `is_first`."""
        while not self.is_first(ticket):
            wakeup = self._wakeups[ticket] = asyncio.Event()
            await wakeup.wait()

    def release(self, ticket: int) -> None:
        """Remove a message if it is held. The next one is sent only after the running code has yielded to the loop."""
        actor = self._addressees.pop(ticket, None)
        if actor is None:
            return
        self._wakeups.pop(ticket, None)
        queue = self._queues[actor]
        del queue[bisect_left(queue, ticket)]
        if not queue:
            del self._queues[actor]
        elif queue[0] in self._wakeups:
            self._wakeups[queue[0]].set()
