"""Notices that this member cannot connect to a host of its view, and tells the voters. No I/O.

SWIM keeps a member alive as long as any other member reaches it, so it does not find a broken path between two. This
watch has a state for each host, and sends nothing while the host answers:

| State | Entered when | Meanwhile |
| --- | --- | --- |
| (none) | The host has sent a message, or accepted a connection. | nothing |
| AWAITED | A request has gone to the host over TCP. | nothing |
| DOUBTED | No message has come since, or the runtime has failed to connect. | new connections are tried |
| BROKEN | None of those was accepted, and one has failed. | the same, and the voters get `Unreached` |

A try ends as soon as TCP has connected. The host's kernel does that however slow its process is, so a host that is
starved, blocked or paused never counts as unreachable. Only a new connection ends a doubt, because a firewall may
let the old ones live, and the runtime needs its own.

This node may be the starved one, so time alone proves nothing: a try must have ended without a connection. A try
for which this node had no socket proves nothing either.
"""

import enum
from collections.abc import Collection
from dataclasses import dataclass

from ..member import Identity, Member, View
from ..messages.agreement import Unreached
from ..messages.effects import Effect, Send, TryConnect, Warn
from ..pace import MembershipPace
from ..profile import Profile
from ..reachability import is_reached_host
from .quorum import voters_of

_AWAITED_LEASES = 0.5
"""Lease durations without an answer after which a path is doubted."""

_DOUBTED_LEASES = 1.0
"""Lease durations of failed tries after which it is reported to the voters."""

_WARN_LEASES = 3.0
"""Lease durations of failed tries after which it is logged. A host that has crashed is usually removed before."""


class PathState(enum.Enum):
    """The states of a path that is in question; see the module's docstring."""

    AWAITED = enum.auto()
    DOUBTED = enum.auto()
    BROKEN = enum.auto()


@dataclass(slots=True)
class _Path:
    host: Member
    state: PathState
    since: float
    """When the answer was first awaited, or else when the doubt began."""
    has_failed_try: bool = False
    is_logged: bool = False


class PathWatch:
    """The paths from one member to the hosts of its view."""

    def __init__(self, profile: Profile, pace: MembershipPace | None = None) -> None:
        self._profile = profile
        self._pace = pace or MembershipPace(profile)
        self._view: View | None = None
        self._node_id = ""
        self._hosts: dict[str, Member] = {}
        """The other members that host actors, by address."""
        self._paths: dict[Identity, _Path] = {}
        self._check_at = float("inf")

    def state_of(self, who: Identity) -> PathState | None:
        """Return the state of the path to an incarnation; None if nothing speaks against it."""
        path = self._paths.get(who)
        return path.state if path is not None else None

    # Events

    def install(self, view: View, node_id: str, calling_back: Collection[Identity] = ()) -> None:
        """Watch the hosts of a view that contains this node, except those that dial it because it cannot dial them."""
        self._view = view
        self._node_id = node_id
        hosts = [member for member in view.members if member.id != node_id and is_reached_host(member)]
        hosts = [host for host in hosts if host.identity not in calling_back]
        self._hosts = {host.address: host for host in hosts}
        incarnations = {host.identity for host in hosts}
        self._paths = {who: path for who, path in self._paths.items() if who in incarnations}

    def asked(self, address: str, now: float) -> None:
        """Record that a message which needs an answer has gone to an address over TCP."""
        host = self._hosts.get(address)
        if host is not None and host.identity not in self._paths:
            self._paths[host.identity] = _Path(host, PathState.AWAITED, now)
            self._check_at = min(self._check_at, now + _AWAITED_LEASES * self._profile.lease)

    def heard(self, who: Identity) -> None:
        """Record a message that has come from an incarnation over TCP."""
        if self.state_of(who) is PathState.AWAITED:
            self._forget(who)

    def failed(self, address: str, now: float) -> None:
        """Record that the runtime has failed to connect to an address."""
        host = self._hosts.get(address)
        if host is not None and self.state_of(host.identity) in (None, PathState.AWAITED):
            self._paths[host.identity] = _Path(host, PathState.DOUBTED, now)
            self._check_at = now

    def accepted(self, address: str) -> None:
        """Record that an address has accepted a new connection."""
        if (host := self._hosts.get(address)) is not None:
            self._forget(host.identity)

    def not_tried(self, address: str) -> None:
        """Drop the doubt about an address, because this node has no socket with which it would notice a repair."""
        if (host := self._hosts.get(address)) is not None:
            self._forget(host.identity)

    def not_accepted(self, address: str, began: float, now: float) -> None:
        """Record that a try which began at `began` has ended without a connection."""
        host = self._hosts.get(address)
        path = self._paths.get(host.identity) if host is not None else None
        if path is None or path.state is not PathState.DOUBTED or began < path.since:
            return
        path.has_failed_try = True
        if now >= path.since + _DOUBTED_LEASES * self._profile.lease:
            self._check_at = now

    def _forget(self, who: Identity) -> None:
        self._paths.pop(who, None)
        if not self._paths:
            self._check_at = float("inf")

    # Timers

    def tick(self, now: float) -> list[Effect]:
        """Try the doubted paths again, and report the broken ones, if that is due."""
        if now < self._check_at:
            return []
        # Voters forget a report that is not repeated within a lease.
        is_reporting = any(path.has_failed_try for path in self._paths.values())
        pause = self._profile.renewal * (1 if is_reporting else self._pace.factor)
        self._check_at = now + pause if self._paths else float("inf")
        effects: list[Effect] = []
        for path in self._paths.values():
            effects += self._advance(path, now)
        return effects + self._reports()

    def next_deadline(self) -> float:
        """Return when `tick` must be called again at the latest."""
        return self._check_at

    def _advance(self, path: _Path, now: float) -> list[Effect]:
        leases = (now - path.since) / self._profile.lease
        if path.state is PathState.AWAITED:
            if leases < _AWAITED_LEASES * self._pace.factor:
                return []
            path.state = PathState.DOUBTED
            path.since = now
            return [TryConnect(path.host.address)]
        if leases >= _DOUBTED_LEASES and path.has_failed_try:
            path.state = PathState.BROKEN
        effects: list[Effect] = [TryConnect(path.host.address)]
        if leases >= _WARN_LEASES and path.state is PathState.BROKEN and not path.is_logged:
            path.is_logged = True
            what = (
                f"this node, {self._node_id}, cannot connect to member {path.host.id}, so its calls to that member's "
                f"actors wait. If that member runs, open its port for this node"
            )
            effects.append(Warn(what, path.host.id, path.host.address))
        return effects

    def _reports(self) -> list[Effect]:
        broken = tuple(who for who, path in self._paths.items() if path.state is PathState.BROKEN)
        if not broken or self._view is None:
            return []
        report = Unreached(self._view.lineage, broken)
        return [Send(voter.address, report) for voter in voters_of(self._view)]
