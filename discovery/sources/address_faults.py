"""Notices addresses that keep nodes apart, and names the setting that mends each. No I/O.

A node cannot tell a wrong address from a peer that has not started, so it goes on serving. It reports five faults:

* *Shared*: another live node advertises this node's address.
* *Balanced*: a discovered address leads to this node at one time and to another node at another.
* *Unanswered*: no node has ever answered at a discovered address, perhaps because it is of the other IP family.
* *Unreachable*: a member's messages arrive, but nobody can connect to the address that it advertises.
* *Bypassed*: the node has joined members that the store named, and its own seeds or DNS lead to no other node.

A shared address is reported for as long as it lasts, the others once. Reports and memory are bounded, because anyone on
the network can announce addresses.
"""

from collections.abc import Collection, Iterable
from dataclasses import dataclass
from functools import lru_cache
from ipaddress import ip_address

from ..member import Identity, Member
from ..messages.claims import MemberClaim
from ..messages.effects import AddressFault, Effect
from ..pace import MembershipPace
from ..profile import Profile
from ..transport.address import split_address

_ALONE_WINDOWS = 5
"""Discovery windows after which an unanswered address is reported, if no member is on another host."""

_JOINED_WINDOWS = 30
"""The same if one is. The address is then most likely that of a node that is still starting."""

_UNREACHABLE_LEASES = 3
"""Lease durations after which a member's address is reported. They leave time for a second connection attempt."""

_ADDRESSES_MAX = 1000
_NAMED_MAX = 5
"""Maximum number of addresses in one report."""


@dataclass(slots=True)
class _Discovered:
    since: float
    is_own: bool = False
    is_other: bool = False
    has_had_member: bool = False
    is_reported: bool = False

    @property
    def is_answered(self) -> bool:
        return self.is_own or self.is_other or self.has_had_member


@dataclass(slots=True)
class _Unreached:
    since: float
    heard_at: float = float("-inf")
    is_reported: bool = False


class AddressFaults:
    """One node's observations of its own address, of discovered addresses and of those of its members."""

    def __init__(
        self, own_address: str, profile: Profile, *, has_named_peers: bool = False, pace: MembershipPace | None = None
    ) -> None:
        """Start with nothing seen. See `Founding` for `has_named_peers`."""
        self._awaits_first_peer = has_named_peers
        self._bypass: tuple[str, float] | None = None
        """The address at which the first peer was found, and when, if that may not have come from discovery."""
        self._address = own_address
        self._host = _host_of(own_address)
        self._profile = profile
        self._pace = pace or MembershipPace(profile)
        self._discovered: dict[str, _Discovered] = {}
        self._unreached: dict[Identity, _Unreached] = {}
        self._shared_at = self._unanswered_at = self._checked_at = float("-inf")

    def move(self, own_address: str) -> None:
        """Note that this node has another address."""
        self._address = own_address
        self._host = _host_of(own_address)

    def found(self, address: str, now: float) -> None:
        """Record an address that discovery shows."""
        if len(self._discovered) < _ADDRESSES_MAX:
            self._discovered.setdefault(address, _Discovered(now))

    def gone(self, address: str) -> None:
        """Forget an address that discovery has withdrawn."""
        self._discovered.pop(address, None)

    def heard(self, sender: MemberClaim, dialled: str | None, now: float, *, is_own: bool) -> list[Effect]:
        """Record a message that came over TCP, from this node itself if `is_own`, on a connection to `dialled`."""
        if (unreached := self._unreached.get(sender.identity)) is not None:
            unreached.heard_at = now
        if sender.address == self._address and not is_own:
            return self._shared(sender, now)
        if self._awaits_first_peer and not is_own:
            self._awaits_first_peer = False
            self._bypass = None if dialled is None else (dialled, now)
        discovered = self._discovered.get(dialled or "")
        if discovered is None or (discovered.is_own if is_own else discovered.is_other):
            return []
        discovered.is_own = discovered.is_own or is_own
        discovered.is_other = discovered.is_other or not is_own
        what = (
            "this address leads to several nodes in turn, so they meet only by chance: let discovery "
            "(RINGCAST_DISCOVERY) show the address of each node, as a headless Service does"
        )
        return [AddressFault(what, str(dialled))] if discovered.is_own and discovered.is_other else []

    def is_due(self, now: float) -> bool:
        """Return whether `check` is due. It needs no timer of its own, because leases and searches have theirs."""
        return now >= self._checked_at + self._profile.renewal

    def check(self, members: Collection[Member], unreached: Iterable[Member], now: float) -> list[Effect]:
        """Report the addresses that have been silent for too long.

        Args:
            members: The members of the view; empty without one.
            unreached: The members to which this node tries to keep a connection, and has none.
            now: Current time in seconds.
        """
        self._checked_at = now
        self._note_members(members)
        return [*self._unreachable(unreached, now), *self._unanswered(members, now), *self._bypassed(members, now)]

    def _note_members(self, members: Collection[Member]) -> None:
        """Count the members' addresses as answered, also those that this node has never dialled.

        DNS lists an address for a while after its member has left, which is no fault.
        """
        for member in members:
            if (discovered := self._discovered.get(member.address)) is not None:
                discovered.has_had_member = True

    def _bypassed(self, members: Collection[Member], now: float) -> list[Effect]:
        if self._bypass is None or len(members) < 2 or now < self._bypass[1] + self._profile.discovery_window:
            return []
        (address, _), self._bypass = self._bypass, None
        if address in self._discovered or any(seen.is_other for seen in self._discovered.values()):
            return []
        what = (
            "this node has joined members that it found only in the store, not by its own seeds or DNS. If they are "
            "another service, the two now share locks, caches and topics: give each its own RINGCAST_CLUSTER, or set "
            "RINGCAST_STORE_SHARED=yes"
        )
        return [AddressFault(what, address)]

    def _shared(self, other: MemberClaim, now: float) -> list[Effect]:
        if now < self._shared_at + self._profile.redial:
            return []
        self._shared_at = now
        what = (
            f"node {other.id} advertises the same address as this node, {self._address}, so the two cannot be in one "
            f"cluster: give each node its own with advertise (RINGCAST_ADVERTISE). For workers that share a range of "
            f"ports, name only the host there, and publish the whole range"
        )
        return [AddressFault(what, self._address)]

    def _unreachable(self, members: Iterable[Member], now: float) -> list[Effect]:
        before = self._unreached
        self._unreached = {}
        faults: list[Effect] = []
        for member in members:
            seen = self._unreached[member.identity] = before.get(member.identity) or _Unreached(now)
            is_alive = seen.heard_at >= seen.since + _UNREACHABLE_LEASES * self._profile.lease * self._pace.factor
            if is_alive and not seen.is_reported and member.address != self._address:
                seen.is_reported = True
                what = (
                    f"member {member.id} runs, but cannot be reached at the address that it advertises, so calls to it "
                    f"may time out: open that port, or set advertise (RINGCAST_ADVERTISE) there to the host and port "
                    f"by which other nodes reach it"
                )
                faults.append(AddressFault(what, member.address))
        return faults

    def _unanswered(self, members: Collection[Member], now: float) -> list[Effect]:
        if now < self._unanswered_at + self._profile.redial:
            return []
        hosts = {_host_of(member.address) for member in members}
        is_joined = bool(hosts - {self._host})
        wait = (_JOINED_WINDOWS if is_joined else _ALONE_WINDOWS) * self._profile.discovery_window
        silent = [
            address
            for address, seen in sorted(self._discovered.items())
            if not (seen.is_answered or seen.is_reported or address == self._address)
            and now >= seen.since + wait
            and (len(members) < 2 or _host_of(address) not in hosts)
        ]
        needs_family = bool(silent) and not is_joined and self._shows_only_other_family()
        # A name with both families shows each node twice, and one address of each is enough.
        silent = [address for address in silent if needs_family or not self._is_other_family(_host_of(address))]
        if not silent:
            return []
        for address in silent:
            self._discovered[address].is_reported = True
        self._unanswered_at = now
        more = f" and {len(silent) - _NAMED_MAX} more" if len(silent) > _NAMED_MAX else ""
        what = "no node answers at addresses that discovery shows. Nodes that run there are a cluster of their own: "
        return [AddressFault(what + self._advice(needs_family), ", ".join(silent[:_NAMED_MAX]) + more)]

    def _shows_only_other_family(self) -> bool:
        """Return whether all other hosts are of the other family. A single one may be this host's second address."""
        hosts = {_host_of(address) for address in self._discovered}
        others = hosts - {self._host}
        return len(others) > (self._host in hosts) and all(map(self._is_other_family, others))

    def _is_other_family(self, host: str) -> bool:
        return {_family_of(host), _family_of(self._host)} == {4, 6}

    def _advice(self, needs_family: bool) -> str:
        if not needs_family:
            return (
                "open the port for TCP and UDP, and let listen (RINGCAST_LISTEN) name it, or a range that starts with "
                "it, on an interface that other nodes reach"
            )
        family, wildcard = ("IPv6", "[::]") if _family_of(self._host) == 4 else ("IPv4", "0.0.0.0")
        return (
            f"the addresses are {family}, and this node is at {self._address}. On all nodes, set the host of listen "
            f"(RINGCAST_LISTEN) to {wildcard}, and give advertise (RINGCAST_ADVERTISE) an {family} address if it is set"
        )


def _host_of(address: str) -> str:
    return split_address(address)[0]


@lru_cache(maxsize=_ADDRESSES_MAX)
def _family_of(host: str) -> int | None:
    """Return the IP version of a host, or None for a name."""
    try:
        return ip_address(host).version
    except ValueError:
        return None
