"""Computes the members that the next view should have. No I/O.

The inputs are SWIM claims, applications (to join, to change a member record, or to leave), lease releases, proofs of
death, reports of broken paths, and the members that this voter has frozen. Five rules apply:

* A removed incarnation is never readmitted, and neither is an incarnation older than another incarnation of its node.
  Applications can arrive very late.
* A newcomer is not admitted if a member has spoken from its address since it last applied, because it has ended.
* A recent message from a member overrides suspicion of that member. Otherwise a node returning from a network partition
  would propose to remove every member that it could not reach.
* All members that have a store have the same one. If two nodes with different stores apply at once, only one is
  admitted.
* A view fits into one frame. A newcomer without room is not admitted, and a member without room keeps its old record.

References:
    docs/internals/agreement.md, "Views".
"""

from __future__ import annotations

from collections.abc import Collection, Iterable
from dataclasses import dataclass, replace

from ..member import Identity, Member, View, store_of
from ..messages.agreement import no_room
from ..messages.claims import MemberClaim
from ..messages.sizes import GROWTH_BYTES, VIEW_BYTES_MAX, record_bytes, view_bytes
from ..pace import MembershipPace
from ..profile import Profile
from .broken_paths import BrokenPaths
from .death_proofs import is_same_process
from .quorum import voters_of
from .view_log import ViewLog

__all__ = ["Application", "NextViewPlanner", "fits_store"]

_APPLICATION_RETRIES = 3.75
"""Retry intervals after which an application expires unless it is resent."""

_UNKNOWN_LEASES = 2
"""Lease durations after which a member unknown to SWIM becomes suspect."""


@dataclass(frozen=True, slots=True)
class Application:
    """A member record requested for the next view, and the request's expiry time."""

    member: Member
    until: float
    extension: float = 0.0
    """The seconds that were added to `until`, because this node is slow to read the next application."""


def fits_store(member: Member, others: Iterable[Member]) -> bool:
    """Return whether `member` uses the same store as `others`. Having no store is compatible with any store."""
    theirs = store_of(others)
    return not member.store or not theirs or member.store == theirs


def _has_room(record: Member, held: Member | None, others_bytes: int) -> bool:
    """Return whether a record fits into a view beside the other records, in place of `held` if there is one."""
    size = record_bytes(record)
    if held is None:
        return others_bytes + size <= VIEW_BYTES_MAX - GROWTH_BYTES
    return size <= record_bytes(held) or others_bytes + size <= VIEW_BYTES_MAX


class NextViewPlanner:
    """Tracks a generation's members and applicants, and derives the members of the next view."""

    def __init__(
        self, me: Member, profile: Profile, log: ViewLog, now: float, pace: MembershipPace | None = None
    ) -> None:
        """Start with the members of the log's last view, none of them suspect."""
        self.me = me
        self.released: set[Identity] = set()
        self.broken_paths = BrokenPaths(profile)
        self._profile = profile
        self._pace = pace or MembershipPace(profile)
        self._log = log
        self._installed_at = now
        self._applications: dict[str, Application] = {}
        self._claims: dict[str, MemberClaim] = {}
        self._gone: frozenset[str] = frozenset()
        self._heard: dict[Identity, float] = {}
        self._heard_though_gone: set[Identity] = set()
        """The incarnations in `_heard` whose node SWIM reports as gone."""
        self._addresses: dict[str, tuple[int, str]] = {}

    @property
    def view(self) -> View:
        """The current view."""
        return self._log.last

    # Inputs

    def install(self, now: float) -> None:
        """Drop the state that the log's newest view makes obsolete."""
        members = {member.identity for member in self._log.last.members}
        self._installed_at = now
        self.released &= members
        self.broken_paths.install(self.view)
        self._applications = {
            node_id: entry
            for node_id, entry in self._applications.items()
            if entry.member.identity in members or not self._log.was_member(entry.member.identity)
        }
        self._heard = {who: at for who, at in self._heard.items() if who in members}
        self._heard_though_gone &= members
        known = {*self._claims, *self._applications, *(one.id for view in self._log.recent() for one in view.members)}
        self._addresses = {node_id: heard for node_id, heard in self._addresses.items() if node_id in known}

    def believe(self, claims: Iterable[MemberClaim]) -> None:
        """Replace the known SWIM claims."""
        self._claims = {claim.id: claim for claim in claims}
        self._gone = frozenset(claim.id for claim in self._claims.values() if claim.status.is_final)
        self._heard_though_gone = {
            (node_id, incarnation) for node_id, incarnation in self._heard if node_id in self._gone
        }

    def heard(self, sender: MemberClaim, now: float) -> bool:
        """Record a message from an incarnation; return False if a later incarnation of its node has been seen."""
        incarnation, _ = self._addresses.get(sender.id, (0, ""))
        if sender.incarnation < incarnation:
            return False
        self._addresses[sender.id] = sender.incarnation, sender.address
        self._heard[sender.identity] = now
        if sender.id in self._gone:
            self._heard_though_gone.add(sender.identity)
        return True

    def address_of(self, member: Member) -> str:
        """Return the current address of a member, or of a later incarnation of its node.

        The address comes from the node's own messages, or from SWIM if SWIM knows a later incarnation. When all members
        restart with new addresses, the view has only the old ones and SWIM is the only source.
        """
        if member.id == self.me.id:
            return self.me.address
        incarnation, address = self._addresses.get(member.id, (0, ""))
        claim = self._claims.get(member.id)
        if claim is not None and claim.incarnation > incarnation:
            incarnation = claim.incarnation
            address = claim.address
        return address if incarnation >= member.incarnation else member.address

    def located(self, member: Member) -> Member:
        """Return a copy of the member with its current address."""
        return replace(member, address=self.address_of(member))

    def has_restarted(self, member: Member) -> bool:
        """Return whether a later incarnation of a member's node has sent a message."""
        incarnation, _ = self._addresses.get(member.id, (0, ""))
        return incarnation > member.incarnation

    def replaced(self, members: Collection[Member]) -> set[Identity]:
        """Return those of the members that have moved, or at whose address a later process is known."""
        seen = [
            *self._addresses.values(),
            *((claim.incarnation, claim.address) for claim in self._claims.values()),
            *((member.incarnation, member.address) for member in members),
        ]
        latest = {address: incarnation for incarnation, address in sorted(seen)}
        return {
            member.identity
            for member in members
            if latest[member.address] > member.incarnation or self.address_of(member) != member.address
        }

    def address_of_incarnation(self, who: Identity) -> str:
        """Return the current address of the incarnation's node, or "" if the node is not in the view."""
        node_id, _ = who
        held = self.view.member(node_id)
        return self.address_of(held) if held is not None else ""

    def has_heard(self, node_id: str, now: float) -> bool:
        """Return whether any incarnation of the node has sent a message recently."""
        since = now - _UNKNOWN_LEASES * self._profile.lease
        return any(sender == node_id and at >= since for (sender, _), at in self._heard.items())

    def is_heard(self, member: Member, now: float) -> bool:
        """Return whether this very incarnation has sent a message within a lease."""
        return now < self._heard.get(member.identity, float("-inf")) + self._profile.lease

    def apply(self, member: Member, now: float) -> bool:
        """Store an application if it is admissible; return whether it was stored."""
        view = self._log.last
        pending = self._applications.get(member.id)
        if pending is not None and now < pending.until and pending.member.incarnation > member.incarnation:
            return False
        held = view.member(member.id)
        if held is None or held.incarnation != member.incarnation:
            if self._log.was_member(member.identity):
                return False
        elif held.key != member.key:
            return False
        lifetime = _APPLICATION_RETRIES * self._profile.retry
        extension = lifetime * (self._pace.factor - 1)
        self._applications[member.id] = Application(member, now + lifetime + extension, extension)
        return True

    def has_applied(self, who: Identity, now: float) -> bool:
        """Return whether the incarnation has an unexpired application."""
        node_id, _ = who
        pending = self._applications.get(node_id)
        return pending is not None and pending.member.identity == who and now < pending.until

    # Derived state

    def is_in_view(self, who: Identity) -> bool:
        """Return whether the view contains exactly this incarnation."""
        node_id, _ = who
        held = self.view.member(node_id)
        return held is not None and held.identity == who

    def is_suspect(self, member: Member, now: float) -> bool:
        """Return whether the member is silent and SWIM reports it gone or replaced, or has long failed to see it."""
        if self.is_heard(member, now):
            return False
        claim = self._claims.get(member.id)
        if claim is None or claim.incarnation < member.incarnation:
            return now >= self._installed_at + _UNKNOWN_LEASES * self._profile.lease
        return claim.incarnation > member.incarnation or claim.status.is_final

    def lack_of_room(self, applicant: Member, now: float) -> str:
        """Return why a record does not fit beside those of the members that stay, or "" if it fits."""
        held = self.view.member(applicant.id)
        if _has_room(applicant, held, view_bytes(self.view)):
            return ""  # the usual case, which needs no look at each member
        staying = [
            member
            for member in self.view.members
            if member.id != applicant.id and not member.leaving and not self.is_suspect(member, now)
        ]
        others_bytes = sum(map(record_bytes, staying))
        if _has_room(applicant, held, others_bytes):
            return ""
        return no_room(record_bytes(applicant), len(staying), others_bytes)

    def _within_limit(self, applicants: Iterable[Member]) -> list[Member]:
        """Return the applications that fit into the view together. The others wait until members have gone."""
        granted: list[Member] = []
        total = view_bytes(self.view)
        for applicant in applicants:
            held = self.view.member(applicant.id)
            held_bytes = 0 if held is None else record_bytes(held)
            if _has_room(applicant, held, total - held_bytes):
                # A smaller record frees nothing yet, because another rule may still reject it.
                total += max(0, record_bytes(applicant) - held_bytes)
                granted.append(applicant)
            elif held is not None and held.identity == applicant.identity:
                granted.append(replace(held, leaving=applicant.leaving))
        return granted

    def applicants(self, now: float) -> list[Member]:
        """Return the live nodes with an unexpired application, sorted by id."""
        fresh = [entry for _, entry in sorted(self._applications.items()) if now < entry.until]
        return [entry.member for entry in fresh if not (self._is_dead(entry.member) or self._is_displaced(entry))]

    def _is_displaced(self, application: Application) -> bool:
        """Return whether a member has spoken from a newcomer's address since it applied: the newcomer has ended."""
        member = application.member
        applied = application.until - application.extension - _APPLICATION_RETRIES * self._profile.retry
        return self.view.member(member.id) is None and any(
            held.address == member.address and self._heard.get(held.identity, applied) > applied
            for held in self.view.members
        )

    def desired(self, gone: Collection[Identity], now: float) -> tuple[Member, ...]:
        """Return the members that the next view should have, in order of seniority.

        Args:
            gone: Incarnations to exclude because they are proven dead or frozen.
            now: Current time in seconds.
        """
        view = self._log.last
        members = {member.id: member for member in view.members}
        out = {*gone, *self.released}
        out |= {member.identity for member in view.members if self.is_suspect(member, now)}
        if (choice := self.broken_paths.choice(now)) is not None:
            unwanted, _ = choice
            out.add(unwanted.identity)
        for member in self._within_limit(self.applicants(now)):
            others = (held for held in members.values() if held.id != member.id and held.identity not in out)
            if fits_store(member, others):
                self._consider(members, member, out)
            elif (held := members.get(member.id)) is not None and held.identity == member.identity:
                self._consider(members, replace(member, store=held.store), out)
            elif member.identity == self.me.identity and not fits_store(
                member, (held for held in view.members if held.id != member.id and held.identity not in out)
            ):
                # This voter has restarted on another store. Either the members on the old one refuse it, or they
                # turn out to be gone. A view proposed before that could consist of dead incarnations alone.
                return view.members
        kept = [member for member in members.values() if member.identity not in out]
        kept.sort(key=lambda member: member.seniority)
        if not kept or all(member.leaving for member in kept):
            return self._with_last_voter(kept)
        return tuple(kept)

    def next_deadline(self, now: float) -> float:
        """Return the next time at which a timeout may change the desired members."""
        times = [entry.until for entry in self._applications.values()]
        times.append(self._installed_at + _UNKNOWN_LEASES * self._profile.lease)
        times += [self._heard[who] + self._profile.lease for who in self._heard_though_gone]
        return min((at for at in times if at > now), default=float("inf"))

    def _is_dead(self, member: Member) -> bool:
        claim = self._claims.get(member.id)
        return claim is not None and claim.incarnation == member.incarnation and claim.status.is_final

    def _consider(self, members: dict[str, Member], applicant: Member, out: set[Identity]) -> None:
        held = members.get(applicant.id)
        if held is None:
            members[applicant.id] = applicant
        elif held.identity == applicant.identity:
            # `leaving` is never cleared, because a delayed application could otherwise undo a leave.
            members[held.id] = replace(applicant, leaving=held.leaving or applicant.leaving)
        elif applicant.incarnation > held.incarnation and (is_same_process(applicant, held) or held.identity in out):
            members[applicant.id] = applicant

    def _with_last_voter(self, kept: list[Member]) -> tuple[Member, ...]:
        """Avoid a view without voters when all members in `kept` are leaving.

        The most senior remaining voter stays. Once the voters have released their leases, a member that is still
        draining takes over, because it needs a lease to finish. If there is none, one voter stays alone and departs.
        """
        voters = voters_of(self.view)
        incarnations = {voter.identity for voter in voters}
        candidates = [member for member in kept if member.identity in incarnations]
        if not candidates:
            released = [voter for voter in voters if voter.identity in self.released]
            if not released:
                return self.view.members
            candidates = kept = kept or released[:1]
        return tuple(replace(member, leaving=False) if member is candidates[0] else member for member in kept)
