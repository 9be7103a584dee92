"""Computes the members that the next view should have. No I/O.

Members are removed if they are suspect (`member_tracker.py`), proven dead or at one end of a broken network path, or
have released their lease. An *application* asks for a member record in the next view: to join, to change the record, or
to mark it as leaving. Four rules limit applications:

* A removed incarnation is never readmitted, and neither is an incarnation older than another incarnation of its node.
  Applications can arrive very late.
* A newcomer is not admitted if a member has used its address since it last applied: the newcomer must have ended.
* All members that have a store have the same one. If two nodes with different stores apply at once, only one is
  admitted.
* A view fits into one frame. A newcomer without room is not admitted, and a member without room keeps its old record.

In this module, `listed` is the record that a view already has under an applicant's id.

References:
    docs/internals/agreement.md, "Views".
"""

from collections.abc import Collection, Iterable
from dataclasses import dataclass, replace

from ..member import Identity, Member, View, store_of
from ..messages.agreement import no_room
from ..messages.sizes import GROWTH_BYTES, VIEW_BYTES_MAX, record_bytes, view_bytes
from ..pace import MembershipPace
from ..profile import Profile
from .broken_paths import BrokenPaths
from .death_proofs import is_same_process
from .member_tracker import MemberTracker
from .quorum import voters_of
from .view_log import ViewLog, record_in

_APPLICATION_RETRIES = 3.75
"""Retry intervals after which an application expires unless it is resent."""


@dataclass(frozen=True, slots=True)
class Application:
    """A member record that is requested for the next view."""

    member: Member
    arrived_at: float
    expires_at: float


class NextViewPlanner:
    """Keeps a generation's pending applications, and derives the members of the next view.

    Attributes:
        tracker: Where the nodes are, and which members are suspect.
        released: The members that have released their lease, and wait to be removed.
        broken_paths: The reports of members that cannot connect to others.
    """

    def __init__(
        self, me: Member, profile: Profile, log: ViewLog, now: float, pace: MembershipPace | None = None
    ) -> None:
        """Start with the members of the log's last view, none of them suspect."""
        self.tracker = MemberTracker(me, profile, now)
        self.released: set[Identity] = set()
        self.broken_paths = BrokenPaths(profile)
        self._profile = profile
        self._pace = pace or MembershipPace(profile)
        self._log = log
        self._applications: dict[str, Application] = {}
        """The latest application of each node, by id."""

    # The current view

    @property
    def me(self) -> Member:
        """This node's member record."""
        return self.tracker.me

    @property
    def view(self) -> View:
        """The current view."""
        return self._log.last

    def is_in_view(self, who: Identity) -> bool:
        """Return whether the current view contains exactly this incarnation."""
        return record_in(self.view, who) is not None

    def address_of_incarnation(self, who: Identity) -> str:
        """Return the address at which to probe an incarnation that is reported dead; "" if its node is not in the view.

        Only the node id is used, because a view lists each node once. The probe itself names the incarnation.
        """
        node_id, _ = who
        listed = self.view.member(node_id)
        return self.tracker.address_of(listed) if listed is not None else ""

    def install(self, now: float) -> None:
        """Forget the incarnations that the log's newest view has removed, so that no application readmits one."""
        members = {member.identity for member in self.view.members}
        self.released &= members
        self.broken_paths.install(self.view)
        self._applications = {
            node_id: application
            for node_id, application in self._applications.items()
            if application.member.identity in members or not self._log.was_member(application.member.identity)
        }
        # Members that were just removed must still be told so, at their current addresses.
        recent_ids = {member.id for view in self._log.recent() for member in view.members}
        self.tracker.install(self.view, recent_ids.union(self._applications), now)

    # Applications

    def apply(self, applicant: Member, now: float) -> bool:
        """Store an application until it expires, if it is admissible; return whether it was stored."""
        if not self._is_admissible(applicant, now):
            return False
        lifetime = _APPLICATION_RETRIES * self._profile.retry
        # If this node is short of CPU time, it will be late in reading the repeated application.
        extension = lifetime * (self._pace.factor - 1)
        self._applications[applicant.id] = Application(applicant, now, now + lifetime + extension)
        return True

    def _is_admissible(self, applicant: Member, now: float) -> bool:
        """Return whether an application is from a member, or an incarnation that is neither removed nor outdated."""
        pending = self._pending_record(applicant.id, now)
        if pending is not None and pending.incarnation > applicant.incarnation:
            return False
        listed = record_in(self.view, applicant.identity)
        if listed is not None:
            return listed.key == applicant.key  # with another TLS key, it is another process under the member's name
        return not self._log.was_member(applicant.identity)

    def has_applied(self, applicant: Member, now: float) -> bool:
        """Return whether this very incarnation has an unexpired application. A voter dials a newcomer at its first."""
        pending = self._pending_record(applicant.id, now)
        return pending is not None and pending.identity == applicant.identity

    def _pending_record(self, node_id: str, now: float) -> Member | None:
        """Return the record that a node has applied with, unless that application has expired."""
        application = self._applications.get(node_id)
        return application.member if application is not None and now < application.expires_at else None

    def applicants(self, now: float) -> list[Member]:
        """Return the live nodes with an unexpired application, sorted by id.

        These are the candidates for the next view. They also show a proposer which voters are back after a restart.
        """
        return [
            application.member
            for _, application in sorted(self._applications.items())
            if now < application.expires_at
            and not self.tracker.is_reported_dead(application.member)
            and not self._has_lost_address(application)
        ]

    def _has_lost_address(self, application: Application) -> bool:
        """Return whether a member has spoken from a newcomer's address since it applied: the newcomer has ended."""
        applicant = application.member
        is_newcomer = self.view.member(applicant.id) is None
        return is_newcomer and any(
            member.address == applicant.address and self.tracker.last_heard_at(member) > application.arrived_at
            for member in self.view.members
        )

    # The size of a view

    def lack_of_room(self, applicant: Member, now: float) -> str:
        """Return why a record does not fit beside those of the members that stay, or "" if it fits.

        A voter refuses the application with this text. Leaving and suspect members do not count, because an applicant
        that needs only their room should wait for it instead of being refused.
        """
        listed = self.view.member(applicant.id)
        if _has_room(applicant, listed, view_bytes(self.view)):
            return ""  # the usual case, which needs no look at each member
        staying = [
            member
            for member in self.view.members
            if member.id != applicant.id and not member.leaving and not self.tracker.is_suspect(member, now)
        ]
        others_bytes = sum(map(record_bytes, staying))
        if _has_room(applicant, listed, others_bytes):
            return ""
        return no_room(record_bytes(applicant), len(staying), others_bytes)

    def _within_size_limit(self, applicants: Iterable[Member]) -> list[Member]:
        """Return the requested records that fit into the view together. The others wait until members have gone."""
        granted: list[Member] = []
        total_bytes = view_bytes(self.view)
        for applicant in applicants:
            listed = self.view.member(applicant.id)
            listed_bytes = 0 if listed is None else record_bytes(listed)
            if _has_room(applicant, listed, total_bytes - listed_bytes):
                # A smaller record frees nothing yet, because another rule may still reject it.
                total_bytes += max(0, record_bytes(applicant) - listed_bytes)
                granted.append(applicant)
            elif listed is not None and listed.identity == applicant.identity:
                # The member keeps its old record, but must still be able to leave.
                granted.append(replace(listed, leaving=applicant.leaving))
        return granted

    # The next view

    def desired(self, excluded: Collection[Identity], now: float) -> tuple[Member, ...]:
        """Return the members that the next view should have, in order of seniority.

        Args:
            excluded: Incarnations to leave out because they are proven dead, or this voter no longer renews them.
            now: Current time in seconds.
        """
        removed = self._members_to_remove(now).union(excluded)
        members = {member.id: member for member in self.view.members}
        for applicant in self._within_size_limit(self.applicants(now)):
            listed = members.get(applicant.id)
            # The usual case: the applicant has the same store as the members that remain, or one side has none.
            if _fits_remaining(applicant, members.values(), removed):
                members[applicant.id] = _next_record(applicant, listed, removed)
            elif listed is not None and listed.identity == applicant.identity:
                # A member may change its record, but not to another store than that of the others.
                with_old_store = replace(applicant, store=listed.store)
                members[applicant.id] = _next_record(with_old_store, listed, removed)
            elif applicant.identity == self.me.identity and not _fits_remaining(applicant, self.view.members, removed):
                # This voter has restarted on another store. Either the members on the old one refuse it, or they
                # turn out to be gone. A view proposed before that could consist of dead incarnations alone.
                return self.view.members
        remaining = [member for member in members.values() if member.identity not in removed]
        remaining.sort(key=lambda member: member.seniority)
        if all(member.leaving for member in remaining):
            # Leaving members do not vote, and a view without voters could renew no lease. So one must stay for now.
            return self._with_one_voter(remaining)
        return tuple(remaining)

    def _members_to_remove(self, now: float) -> set[Identity]:
        """Return the members that are suspect, have released their lease, or must go because of a broken path."""
        removed = {member.identity for member in self.view.members if self.tracker.is_suspect(member, now)}
        removed |= self.released
        choice = self.broken_paths.choice(now)
        if choice is not None:
            unwanted, _ = choice
            removed.add(unwanted.identity)
        return removed

    def _with_one_voter(self, remaining: list[Member]) -> tuple[Member, ...]:
        """Return the next view's members when all that remain are leaving, or none remains.

        Leaving members do not vote, and a view without voters could renew no lease. So one is listed as staying.
        """
        voters = voters_of(self.view)
        voter_identities = {voter.identity for voter in voters}
        remaining_voters = [member for member in remaining if member.identity in voter_identities]
        if remaining_voters:
            return _with_staying(remaining_voters[0], remaining)
        released_voters = [voter for voter in voters if voter.identity in self.released]
        if not released_voters:
            return self.view.members  # no voter has handed over its role, so propose no change
        if remaining:
            # A member that is still draining takes over, because it needs a lease to finish.
            return _with_staying(remaining[0], remaining)
        # All have finished. One voter stays behind alone, which lets the others depart, and then departs too.
        return (replace(released_voters[0], leaving=False),)

    def next_deadline(self, now: float) -> float:
        """Return the next time at which a timeout may change the desired members."""
        times = [application.expires_at for application in self._applications.values()]
        times += self.tracker.deadlines()
        return min((at for at in times if at > now), default=float("inf"))


def fits_store(member: Member, others: Iterable[Member]) -> bool:
    """Return whether `member` uses the same store as `others`. Having no store is compatible with any store."""
    theirs = store_of(others)
    return not member.store or not theirs or member.store == theirs


def _fits_remaining(applicant: Member, members: Iterable[Member], removed: set[Identity]) -> bool:
    """Return whether an applicant uses the same store as the members that it would share the next view with."""
    others = (member for member in members if member.id != applicant.id and member.identity not in removed)
    return fits_store(applicant, others)


def _has_room(record: Member, listed: Member | None, others_bytes: int) -> bool:
    """Return whether a record fits into a view beside the other records, in place of `listed` if there is one."""
    size = record_bytes(record)
    if listed is None:
        # Newcomers leave some room, so that the members' records can still grow.
        return others_bytes + size <= VIEW_BYTES_MAX - GROWTH_BYTES
    return size <= record_bytes(listed) or others_bytes + size <= VIEW_BYTES_MAX


def _next_record(applicant: Member, listed: Member | None, removed: set[Identity]) -> Member:
    """Return the record that the next view should have under an applicant's id."""
    if listed is None:
        return applicant
    if listed.identity == applicant.identity:
        # `leaving` is never cleared, because a delayed application could otherwise undo a leave.
        return replace(applicant, leaving=listed.leaving or applicant.leaving)
    # A second process with the same id must not push out a member that is still running.
    has_listed_ended = is_same_process(applicant, listed) or listed.identity in removed
    return applicant if applicant.incarnation > listed.incarnation and has_listed_ended else listed


def _with_staying(chosen: Member, members: list[Member]) -> tuple[Member, ...]:
    """Return the members with `chosen` marked as not leaving, which makes it a voter."""
    return tuple(replace(member, leaving=False) if member is chosen else member for member in members)
