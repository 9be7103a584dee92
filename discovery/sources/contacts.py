"""The schedule for dialling discovered addresses, free of I/O.

A new address is dialled immediately, then with exponential backoff until a node answers, and then at the redial
interval indefinitely. Redialling reunites a partitioned cluster, and merges clusters that started separately. The
addresses of dead members are redialled too, for `Profile.dead_remembered` seconds. A node that founds a cluster
begins the backoff again, because those that have answered earlier may be founding another.

An answer from the node itself does not count: the address may be a load balancer's, which leads elsewhere next time.
"""

import random
from dataclasses import dataclass

from ..messages.effects import Dial, Effect
from ..profile import Profile

_GROWTH = 1.5
_ADDRESSES_MAX = 10_000
"""Maximum number of discovered addresses, since anyone on the network can announce one."""


@dataclass(slots=True)
class _Contact:
    due: float
    pause: float
    until: float
    died_until: float | None = None
    is_withdrawn: bool = False
    is_missed: bool = False


class Contacts:
    """The addresses that one member dials, each with the time of its next attempt."""

    def __init__(self, own_address: str, profile: Profile, rng: random.Random, *, is_eager: bool = False) -> None:
        """Create an empty schedule. `own_address` is never dialled.

        With `is_eager`, a lost member is dialled once in each lease until it answers. That is for nodes which serve on
        both sides of a split, and so must notice its end soon.
        """
        self._is_eager = is_eager
        self._own = own_address
        self._profile = profile
        self._rng = rng
        self._contacts: dict[str, _Contact] = {}
        self._next_due: float | None = None
        """The result of `next_deadline`, which runs after each message; None after a change."""

    def __len__(self) -> int:
        """Return the number of scheduled addresses."""
        return len(self._contacts)

    def move(self, own_address: str) -> None:
        """Note that this member has another address."""
        self._next_due = None
        self._own = own_address
        self._contacts.pop(own_address, None)

    def found(self, address: str, now: float) -> None:
        """Add a discovered address. One that is new, or was withdrawn, is due immediately."""
        self._next_due = None
        known = self._contacts.get(address)
        if known is not None:
            if known.is_withdrawn:
                known.due = now
                known.pause = self._profile.retry
                known.is_withdrawn = False
            known.until = float("inf")
        elif address != self._own and len(self._contacts) < _ADDRESSES_MAX:
            self._contacts[address] = _Contact(now, self._profile.retry, float("inf"))

    def gone(self, address: str) -> None:
        """Remove an address that discovery has withdrawn, unless it belongs to a remembered dead member."""
        self._next_due = None
        known = self._contacts.get(address)
        if known is not None and known.died_until is not None:
            known.until = known.died_until
            known.is_withdrawn = True
        else:
            self._contacts.pop(address, None)

    def remember(self, address: str, now: float) -> None:
        """Keep dialling a lost member's address for `Profile.dead_remembered` seconds."""
        self._next_due = None
        until = now + self._profile.dead_remembered
        known = self._contacts.get(address)
        if known is not None:
            known.died_until = until
            known.until = max(known.until, until)
        elif address != self._own:
            pause = self._profile.redial
            known = self._contacts[address] = _Contact(now + pause, pause, until, until)
        if known is not None and self._is_eager:
            known.is_missed = True
            known.pause = min(known.pause, self._profile.lease)
            known.due = min(known.due, now + known.pause)

    def answered(self, address: str) -> None:
        """Slow an address at which another node answered down to the redial interval."""
        contact = self._contacts.get(address)
        if contact is not None:
            if contact.pause != self._profile.redial:
                self._next_due = None
            contact.due += self._profile.redial - contact.pause
            contact.pause = self._profile.redial
            contact.is_missed = False

    def hurry(self, now: float) -> None:
        """Begin the backoff again for each address that is dialled only at the redial interval."""
        self._next_due = None
        for contact in self._contacts.values():
            if contact.pause >= self._profile.redial:
                contact.due = now
                contact.pause = self._profile.retry

    def tick(self, now: float) -> list[Effect]:
        """Return a `Dial` for each address that is due, and drop expired addresses."""
        self._next_due = None
        effects: list[Effect] = []
        for address, contact in sorted(self._contacts.items()):
            if now >= contact.until:
                del self._contacts[address]
            elif now >= contact.due:
                contact.due = now + contact.pause * self._rng.uniform(0.75, 1.25)
                longest = self._profile.lease if contact.is_missed else self._profile.redial
                contact.pause = min(contact.pause * _GROWTH, longest)
                effects.append(Dial(address))
        return effects

    def next_deadline(self) -> float:
        """Return when `tick` must be called again at the latest."""
        if self._next_due is None:
            self._next_due = min((contact.due for contact in self._contacts.values()), default=float("inf"))
        return self._next_due
