"""Checks the network paths of a node before it is admitted and given keys. No I/O.

The node asks each member of the latest view to connect back to it (`DialBack`). It sends that request to each host over
a new connection to the host's advertised address, so the answer proves the path in this direction too. Other members
may accept no connections, so a host also passes the request on to them. A host that does not answer may be such a
member too, as when it has founded the cluster from behind NAT. So after a while it is asked in that way as well.

| State | Meaning | The node applies |
| --- | --- | --- |
| CHECKING | Answers are missing. | as `Paths.UNCHECKED`, which voters answer with the view and do not admit |
| BLOCKED | It has long failed to connect to a host. It stands by. | the same |
| UNREACHED | It reaches all hosts, but a member has long failed to connect to it. | as `Paths.UNREACHED` |
| PASSED | All paths work. | as `Paths.CHECKED` |

A node that all members have reached is not BLOCKED by the hosts that it cannot dial. It passes as `Paths.CALLED_BACK`.

A round of requests goes to a few members at a time, because each costs both ends two handshakes. A member's time to
answer starts when it is first asked.

The requests are repeated until the state is PASSED, so a node gets in, and gets its keys, as soon as the path works.
Each incarnation of a node has its own check. A node that was removed for a broken path therefore stays out while that
lasts.

The check decides only when the node asks for a view, and with which record. Safety does not depend on it.
"""

import enum
from collections.abc import Callable, Iterable

from ..features import CODE, Paths
from ..member import Identity, Member, View
from ..messages.effects import Effect, Send, SendDirect
from ..messages.membership import DialBack
from ..pace import MembershipPace
from ..profile import Profile
from ..reachability import hosts_actors, is_reached_host
from .waiting_reason import format_members

_ANSWER_LEASES = 3
"""Lease durations for which a member's answer is awaited. They leave time for a second connection attempt."""

_ASKED_AT_ONCE = 4
"""The most members that are asked at the same moment."""

_ASK_EVERY = 0.04
"""Seconds until the next members of a round are asked."""

_NAMED_MAX = 5
"""The most members that a reason names."""


class Entry(enum.Enum):
    """The states of an `EntryCheck`; see the module's docstring."""

    CHECKING = enum.auto()
    BLOCKED = enum.auto()
    UNREACHED = enum.auto()
    PASSED = enum.auto()


class EntryCheck:
    """Checks that a joining node and the members can connect to each other, before that node is given keys."""

    def __init__(
        self, profile: Profile, is_alive: Callable[[Identity], bool], pace: MembershipPace | None = None
    ) -> None:
        """Start without a view.

        Args:
            profile: The protocol's timing parameters.
            is_alive: Returns whether SWIM, which also hears from third nodes, takes an incarnation to be alive.
            pace: This node's pace, by which it asks less often and waits longer.
        """
        self._is_alive = is_alive
        self.state = Entry.CHECKING
        self.view: View | None = None
        """The latest view of the generation that the node applies to, or is a member of."""
        self.calling_back: frozenset[Identity] = frozenset()
        """The hosts that this node has not reached, and with which it has passed because they have reached it."""
        self._profile = profile
        self._pace = pace or MembershipPace(profile)
        self._is_member = False
        self._asked_since: dict[Identity, float] = {}
        self._dialled: set[Identity] = set()
        """The incarnations that have answered at their advertised address."""
        self._dialled_by: set[Identity] = set()
        """The incarnations that have connected to this node's advertised address."""
        self._rounds = 0
        self._rest_of_round: list[Member] = []
        """The members whose turn in the current round has yet to come."""
        self._repeat_at = float("inf")

    @property
    def may_be_admitted(self) -> bool:
        """Whether the node wants the voters to admit it."""
        return self.state in (Entry.UNREACHED, Entry.PASSED)

    @property
    def paths(self) -> Paths:
        """What the node's record says of its paths, once it may be admitted."""
        if self.state is Entry.UNREACHED:
            return Paths.UNREACHED
        return Paths.CALLED_BACK if self.calling_back else Paths.CHECKED

    # Events

    def saw(self, view: View, now: float) -> None:
        """Check the paths to the members of this view, unless a later one of its generation is known."""
        known = self.view
        is_later = known is None or known.lineage != view.lineage or known.number < view.number
        if is_later and self.state is not Entry.PASSED:
            self.view = view
            self._rounds = 0
            self._rest_of_round = []
            self._repeat_at = now

    def admitted(self, view: View, now: float) -> None:
        """Record a view that contains this incarnation. Only an UNREACHED member goes on checking."""
        self._is_member = True
        if self.state is Entry.UNREACHED:
            self.saw(view, now)
        else:
            self._pass()

    def dialled(self, who: Identity) -> None:
        """Record that an incarnation has answered on a connection to its advertised address."""
        self._dialled.add(who)

    def dialled_by(self, who: Identity) -> None:
        """Record that an incarnation has connected to this node's advertised address."""
        self._dialled_by.add(who)

    def advance(self, me: Member, now: float) -> list[Effect]:
        """Update the state, and return the requests that are due. `me` is the node's whole record."""
        if self.view is None:
            return []
        undialled = self._undialled(me)
        not_dialled_by = self._not_dialled_by(me)
        if not (undialled or not_dialled_by):
            self._pass()
            return []
        if undialled:
            is_blocked = self.state is Entry.BLOCKED or self._is_overdue(undialled, now)
            if is_blocked and self._dialled_by.issuperset(one.identity for one in (*undialled, *not_dialled_by)):
                self.calling_back = frozenset(host.identity for host in undialled)
                self._pass()
                return []
            self.state = Entry.BLOCKED if is_blocked else Entry.CHECKING
        elif self.state is Entry.UNREACHED or self._is_overdue(not_dialled_by, now):
            self.state = Entry.UNREACHED
        else:
            self.state = Entry.CHECKING
        if now < self._repeat_at:
            return []
        asked = self._take_turns(me, {*undialled, *not_dialled_by})
        for member in asked:
            self._asked_since.setdefault(member.identity, now)
        self._repeat_at = now + self._pause() * self._pace.factor
        return self._requests(me, asked, now)

    def next_deadline(self) -> float:
        """Return when `advance` must be called again at the latest."""
        return self._repeat_at

    def awaited(self, me: Member) -> list[Member]:
        """Return the members because of which the node is BLOCKED or UNREACHED."""
        return self._undialled(me) if self.state is Entry.BLOCKED else self._not_dialled_by(me)

    def reason(self, me: Member) -> str:
        """Return what the node waits for, if it is BLOCKED or UNREACHED, with advice for the operator."""
        names = format_members(self.awaited(me)[:_NAMED_MAX])
        if self.state is Entry.BLOCKED:
            return (
                f"a connection from this node, {me.id}, to {names}: it stands by until it reaches every member that "
                f"hosts actors. Open that port for this node, or set advertise (RINGCAST_ADVERTISE) there to an "
                f"address that it reaches. On an IPv6 network, let all nodes listen (RINGCAST_LISTEN) on [::]"
            )
        return (
            f"a connection from {names} to this node, {me.id}: open its port, or set advertise "
            f"(RINGCAST_ADVERTISE) to the host and port by which the others reach it"
        )

    def _pass(self) -> None:
        self.state = Entry.PASSED
        self.view = None
        self._repeat_at = float("inf")

    def _take_turns(self, me: Member, missing: set[Member]) -> list[Member]:
        """Return the next of the missing members to ask. Begin a round if the last one is over."""
        if not self._rest_of_round:
            self._rounds += 1
            # A new view restarts the round. Members that do not answer must not keep the others from their first turn.
            self._rest_of_round = sorted(self._others(me), key=lambda member: member.identity in self._asked_since)
        waiting = [member for member in self._rest_of_round if member in missing]
        self._rest_of_round = waiting[_ASKED_AT_ONCE:]
        return waiting[:_ASKED_AT_ONCE]

    def _pause(self) -> float:
        """Return the seconds until the next requests, for a node whose timers run on time."""
        if self._rest_of_round:
            return _ASK_EVERY
        if self.state is not Entry.CHECKING:
            return self._profile.renewal
        # A request that is still unanswered is rarely lost. More often its receiver is behind.
        return min(self._rounds * self._profile.retry, self._profile.lease / 2)

    def _others(self, me: Member) -> list[Member]:
        """Return the members, without this node's earlier incarnations and processes that had its address before."""
        assert self.view is not None, "there is nothing to check without a view"
        return [member for member in self.view.members if member.id != me.id and member.address != me.address]

    def _undialled(self, me: Member) -> list[Member]:
        """Return the hosts that have not answered. Once this node is a member, `PathWatch` looks after those paths."""
        hosts: Iterable[Member] = [] if self._is_member else filter(is_reached_host, self._others(me))
        return [host for host in hosts if host.identity not in self._dialled]

    def _not_dialled_by(self, me: Member) -> list[Member]:
        """Return the members that have yet to connect to this node. None has to if it hosts nothing."""
        others = self._others(me) if _will_host(me) else []
        return [member for member in others if member.identity not in self._dialled_by]

    def _is_overdue(self, members: list[Member], now: float, leases: float = _ANSWER_LEASES) -> bool:
        """Return whether one of these members lives, and has not answered in time. A dead one leaves the view soon."""
        asked_by = now - leases * self._profile.lease * self._pace.factor
        late = (member for member in members if self._asked_since.get(member.identity, now) <= asked_by)
        return any(self._is_alive(member.identity) for member in late)

    def _requests(self, me: Member, asked: list[Member], now: float) -> list[Effect]:
        others = self._others(me)
        connected = self._dialled | self._dialled_by
        relay = next((member for member in others if is_reached_host(member) and member.identity in connected), None)
        requests: list[Effect] = []
        for member in asked:
            request = DialBack(member.id, me.address)
            if is_reached_host(member):
                requests.append(SendDirect(member.address, DialBack(member.id if _will_host(me) else "", me.address)))
                is_late = member.identity not in connected and self._is_overdue([member], now, _ANSWER_LEASES / 2)
                if not is_late:
                    continue
                # This may go over an old connection, where an answer would prove nothing. So it asks for none.
                requests.append(Send(member.address, DialBack(me.id, me.address)))
            else:
                requests.append(Send(member.address, request))
            if relay is not None:
                requests.append(Send(relay.address, request))
        return requests


def _will_host(me: Member) -> bool:
    """Return whether others must reach this node. One that takes deployments announces its classes after joining."""
    return hosts_actors(me) or CODE in me.features
