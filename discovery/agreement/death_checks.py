"""Double-checks another node's report that a member is dead. No I/O.

A voter learns of a death from a `Proof` message or from the `dead` field of a ballot. If the voter is still connected
to the accused member, it probes the member at once, and objects if a reply arrives in time. The ballot's request is
held here until the reply or the timeout.
"""

from dataclasses import dataclass

from ..member import Identity
from ..messages.agreement import Accept, Alive, Nack, Prepare, Proof
from ..messages.effects import Effect, Send
from ..profile import Profile

__all__ = ["DeathChecks"]

_REPLY_TIMEOUT = 1.0
"""Seconds during which an accused member's reply is forwarded to the accuser."""


@dataclass(frozen=True, slots=True)
class _HeldRequest:
    message: Prepare | Accept
    address: str
    until: float


class DeathChecks:
    """Pending probes of members reported dead, and the requests that wait for the results."""

    def __init__(self, profile: Profile) -> None:
        self._profile = profile
        self._accusers: dict[tuple[Identity, str], float] = {}
        self._requests: list[_HeldRequest] = []

    def clear(self) -> None:
        """Drop all pending probes and requests; called when a view is installed."""
        self._accusers.clear()
        self._requests.clear()

    def ask(self, who: Identity, at: str, generation: str, accuser: str, now: float) -> list[Effect]:
        """Probe the incarnation `who` at address `at`, on behalf of the node at address `accuser`."""
        self._accusers[who, accuser] = now + _REPLY_TIMEOUT
        return [Send(at, Proof(generation, who))]

    def hold(self, message: Prepare | Accept, address: str, asked: dict[Identity, str], now: float) -> list[Effect]:
        """Hold a ballot's request and probe the incarnations in `asked`, which the ballot lists as dead."""
        self._requests.append(_HeldRequest(message, address, now + self._profile.probe_timeout))
        return [Send(at, Proof(message.generation, who)) for who, at in sorted(asked.items())]

    def on_alive(self, message: Alive, now: float) -> list[Effect]:
        """Forward an incarnation's `Alive` to its accusers, and reject the ballots that list it as dead."""
        effects: list[Effect] = []
        for (who, accuser), until in sorted(self._accusers.items()):
            if who == message.who:
                del self._accusers[who, accuser]
                if now < until:
                    effects.append(Send(accuser, message))
        for request in tuple(self._requests):
            asked = request.message
            if message.who in asked.dead:
                self._requests.remove(request)
                nack = Nack(asked.generation, asked.number, asked.ballot, None, (message.who,))
                effects.append(Send(request.address, nack))
        return effects

    def unanswered(self, now: float) -> list[tuple[Prepare | Accept, str]]:
        """Remove and return the held requests whose probes timed out, each with its sender's address."""
        due = [request for request in self._requests if now >= request.until]
        self._requests = [request for request in self._requests if now < request.until]
        return [(request.message, request.address) for request in due]

    def next_deadline(self) -> float:
        """Return when the next held request times out."""
        return min((request.until for request in self._requests), default=float("inf"))
