"""Derives proof that an incarnation of a node is dead from connection events. No I/O.

When a process dies, the kernel closes its sockets and refuses new connections. Unlike silence, this is evidence of
death. An incarnation is *proven* dead in either of two cases, until an `Alive` message withdraws the proof:

* A newer incarnation of the node sent a message with the same key, from the same address or naming the incarnation as
  its former one. A node always fences its old incarnation first. The key alone is not enough: processes may share a
  certificate file, and without TLS the key is empty.
* The peer closed this node's outgoing connection, a new connection to the same address was refused (or accepted by
  another incarnation), no message from the incarnation has arrived since, and no voter objected within a short window.

A message that arrives after the connection closed may have been in flight, or may show that a middlebox sent the
refusal. The address must then refuse another connection: immediately if the message closely followed the close,
otherwise after one lease duration of silence.

The proof relies on a stopping node fencing itself before it closes its sockets. False proofs can come from a firewall
that sends resets for a live node, a port mapping removed from a running container, or an advertised address that is not
the node's own.

References:
    docs/internals/agreement.md, "Proof of death".
"""

from dataclasses import dataclass

from ..member import Identity, Member
from ..messages.effects import Check, Effect
from ..profile import Profile

_TRIES = 3
_TRY_PAUSE = 0.2
"""Seconds between the first `_TRIES` connection attempts. Later attempts are one lease duration apart."""

_OBJECTION_WINDOW = 0.05
"""Minimum seconds that voters have to object."""

_IN_FLIGHT = 0.01
"""Seconds after a connection closes during which messages may still be in flight on other sockets."""

_RETENTION = 60.0
"""Seconds to keep the proof for an incarnation that is not in the current view."""


def is_same_process(newer: Member, member: Member) -> bool:
    """Return whether `newer` is a later incarnation in the process of `member`, which is then fenced."""
    return (
        newer.id == member.id
        and newer.incarnation > member.incarnation
        and newer.key == member.key
        and newer.follows(member)
    )


@dataclass(slots=True)
class _PendingProof:
    """A proof in progress, for an incarnation that closed its connection."""

    address: str
    since: float
    check_at: float
    not_before: float
    tries: int = 0
    proven_at: float | None = None


class DeathProofs:
    """One node's completed and pending proofs that other incarnations are dead."""

    def __init__(self, profile: Profile, *, trusts_refusal: bool) -> None:
        """Start with no proofs. Closed and refused connections count only with `trusts_refusal`."""
        self.proven: dict[Identity, float] = {}
        self._profile = profile
        self._trusts_refusal = trusts_refusal
        self._connected: dict[Identity, str] = {}
        self._ended: dict[Identity, str] = {}
        self._pending: dict[Identity, _PendingProof] = {}
        self._kept: set[Identity] = set()

    def is_connected(self, who: Identity) -> bool:
        """Return whether an outgoing connection to the incarnation is open."""
        return who in self._connected

    # Connection events

    def connected(self, who: Identity, address: str) -> None:
        """Record an open outgoing connection to the incarnation's own address."""
        self._connected[who] = address
        self._ended.pop(who, None)
        self._pending.pop(who, None)

    def ended(self, who: Identity, now: float, *, by_peer: bool) -> None:
        """Record that the outgoing connection to `who` closed; `by_peer` means by FIN or RST, not by timeout."""
        address = self._connected.pop(who, None)
        if address is not None and by_peer and self._trusts_refusal:
            self._ended[who] = address
            self._pending[who] = _PendingProof(address, now, now, now)

    def refused(self, address: str, now: float) -> list[Identity]:
        """Record a refused connection; return the incarnations to report to the voters as dead."""
        accused: list[Identity] = []
        for who, pending in sorted(self._pending.items()):
            if pending.address == address and pending.proven_at is None and now >= pending.not_before:
                pending.proven_at = now + max(_OBJECTION_WINDOW, self._profile.settle_departure)
                accused.append(who)
        return accused

    def answered(self, address: str, by: Identity, now: float) -> list[Identity]:
        """Record that `by` accepted a new connection; return other incarnations at the address, as `refused` does."""
        pending = self._pending.get(by)
        if pending is not None and pending.address == address:
            self._postpone(pending, now, self._profile.lease)
        # The incarnation that accepted the connection is alive.
        return [who for who in self.refused(address, now) if who != by]

    def heard(self, who: Identity, now: float) -> None:
        """Record a message from the incarnation, over any transport."""
        pending = self._pending.get(who)
        if pending is not None:
            self._postpone(pending, now, 0.0 if now < pending.since + _IN_FLIGHT else self._profile.lease)

    def prove(self, who: Identity, now: float) -> None:
        """Mark the incarnation dead.

        Besides a refused connection, two things prove a death: a message from a newer incarnation in the same process,
        and a proposer's proof that this node has no reason to doubt.
        """
        self._pending.pop(who, None)
        address = self._connected.pop(who, None)
        if address is not None:
            self._ended[who] = address
        self.proven.setdefault(who, now)

    def withdraw(self, who: Identity, now: float) -> None:
        """Withdraw or postpone the proof because the incarnation was reported alive."""
        if self.proven.pop(who, None) is not None and who in self._ended:
            # The report may be stale. If so, the address will refuse again.
            self._pending[who] = _PendingProof(self._ended[who], now, now, now)
        if who in self._pending:
            self._postpone(self._pending[who], now, self._profile.lease)

    # Timers

    def tick(self, now: float) -> list[Effect]:
        """Request the connection attempts that are due, and complete the proofs that no voter objected to."""
        effects: list[Effect] = []
        for who, pending in sorted(self._pending.items()):
            if who not in self._kept and now >= pending.since + _RETENTION:
                del self._pending[who]
            elif pending.proven_at is not None:
                if now >= pending.proven_at:
                    self.prove(who, now)
            elif now >= pending.check_at:
                pending.tries += 1
                pending.check_at = now + (_TRY_PAUSE if pending.tries < _TRIES else self._profile.lease)
                effects.append(Check(pending.address))
        return effects

    def next_deadline(self) -> float:
        """Return when `tick` must be called again at the latest."""
        due = (
            pending.check_at if pending.proven_at is None else pending.proven_at for pending in self._pending.values()
        )
        return min(due, default=float("inf"))

    def forget(self, kept: set[Identity], now: float) -> None:
        """Drop old proof of incarnations that are not among `kept`, the members of the view."""
        self._kept = kept
        self.proven = {who: since for who, since in self.proven.items() if who in kept or now < since + _RETENTION}
        self._ended = {who: at for who, at in self._ended.items() if who in kept or who in self.proven}

    def _postpone(self, pending: _PendingProof, now: float, silence: float) -> None:
        pending.proven_at = None
        pending.check_at = pending.not_before = now + silence
