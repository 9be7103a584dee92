"""The proof that an applicant uses the same live store as the members. No I/O.

A dump, a branch, a restore and a logical subscriber all keep a store's id, and the last even shows the members' beats.
So the proof goes the other way: the applicant writes itself into the cluster's row as a *guest*, and a member takes its
application only after reading that entry. An applicant is refused if neither its entry nor any other new one appears
for T. Entries count only for the generation that the row names, and end with it, because a copy of the row has the
original's guests. An applicant that is slow to write its entry does not believe a refusal yet (`OwnEntry`).

No proof is asked where none can be had: of a node that does not follow the row, in a view whose voters do not, and
while another cluster has the row. A process that has been a member has given its proof. A voter that returns with its
record gives none, because its vote may be needed before anybody can write the row.

References:
    discovery/README.md, "The cluster's row".
"""

from dataclasses import replace

from ..features import DECIDER, ROW, WITHOUT_STORE
from ..member import Member, View, once_per_view
from ..messages.claims import MemberClaim
from ..messages.effects import Effect, Warn
from ..storage.cluster_row import ClusterRowContents, Guest, follows_row, guest_of
from .generation import GenerationState
from .next_view import fits_store
from .quorum import voters_of
from .row_schedule import RowSchedule
from .row_watch import RowWatch

GUESTS_MAX = 16
"""The most guests in a row. A beat keeps half as many, so guests can spoil only so many swaps between two beats."""

_SEEN_MAX = 1024
"""The most guests that a member remembers."""

_DISBELIEF_MAX = 12
"""How many times T a slow applicant disbelieves refusals at most. Its store may take no writes at all."""

# Nodes send this text to each other and compare it, also across releases, so it must not change.
COPY = (
    "its store is a copy, a branch or a restore of theirs: what it writes does not arrive there. To run beside them, "
    "give it its own RINGCAST_CLUSTER or RINGCAST_SECRET. To move the service to the copy, stop all its nodes first"
)
"""The reason for refusing an applicant without proof. It must fit into a message: see `TEXT_MAX`."""


def needs_proof(applicant: Member, state: GenerationState) -> bool:
    """Return whether an applicant must show up among the row's guests. Another store's id is refused without that."""
    view = state.view
    held = state.view.member(applicant.id)
    if not follows_row(applicant) or not any(map(follows_row, voters_of(view))):
        return False
    if not fits_store(applicant, view.members) or (held is not None and held.has_record):
        return False
    former = (known.member(applicant.id) for known in state.log.all())
    return not any(member is not None and member.features.get(ROW) == applicant.features[ROW] for member in former)


@once_per_view
def checks_guests(view: View) -> bool:
    """Return whether no voter of a view would admit an applicant without proof, as one without a store does."""
    return all(follows_row(voter) or voter.features.get(DECIDER) == WITHOUT_STORE for voter in voters_of(view))


def with_guest(row: ClusterRowContents, me: Member, *, is_free: bool) -> ClusterRowContents | None:
    """Return the row with this node's entry, or None if it has that or is full. Nobody clears a row that `is_free`."""
    guest = guest_of(me)
    if guest in row.guests or (len(row.guests) >= GUESTS_MAX and not is_free):
        return None
    return replace(row, guests=(*row.guests, guest)[-GUESTS_MAX:])


def kept_guests(row: ClusterRowContents, view: View) -> tuple[Guest, ...]:
    """Return the guests that a member's next row still has."""
    admitted = _names_of(view)
    return tuple(guest for guest in row.guests if guest.name not in admitted)[-GUESTS_MAX // 2 :]


@once_per_view
def _names_of(view: View) -> frozenset[str]:
    return frozenset(guest_of(member).name for member in view.members)


class GuestCheck:
    """A member's side of the proof: looks for each applicant's entry in the row, and gives up on it after T."""

    def __init__(self, timeout: float, watch: RowWatch, schedule: RowSchedule) -> None:
        """Start without applicants. `timeout` is T, that is ``takeover_after``, in seconds."""
        self._watch = watch
        self._schedule = schedule
        self._seen = SeenGuests()
        self._unproven = Unproven(timeout)

    def saw(self, row: ClusterRowContents) -> None:
        """Remember the guests in a row of this member's generation, as proof for their applications."""
        has_new_guest = self._seen.add(row)
        if has_new_guest:
            # Only one of the applicants that swap at the same time succeeds. So the others are still in line.
            self.restart_waits()

    def restart_waits(self) -> None:
        """Give every applicant another T, because its entry may be missing through no fault of its store."""
        self._unproven.clear()

    def has_proof(self, applicant: Member, view: View, now: float) -> bool:
        """Return whether the row has shown an applicant's entry, or is another cluster's, so that it can make none."""
        if self._watch.row is not None and self._watch.row.is_foreign:
            return self._watch.is_live(now)
        row = self._watch.row_naming(view)
        if row is None:
            return False
        name = guest_of(applicant).name
        return any(guest.name == name for guest in row.guests) or self._seen.has(name, view.lineage)

    def has_waited_in_vain(self, applicant: Member, view: View, now: float) -> bool:
        """Record an application without proof; return whether its entry has been missing for T. If not, look again."""
        if self._watch.row_naming(view) is None or not self._watch.is_current(now):
            self.restart_waits()  # this member could not have seen an entry
        if self._unproven.is_overdue(applicant, now):
            return True
        self._schedule.hurry()
        return False


class CopyWarning:
    """Tells the operator that a node or a generation is kept apart, because it seems to use a copy of the store."""

    def __init__(self) -> None:
        self._last_subject = ""

    def once_for(self, subject: str, sender: MemberClaim) -> list[Effect]:
        """Return the warning, unless the last one had the same subject: a node's id, or a generation's name."""
        if subject == self._last_subject:
            return []
        self._last_subject = subject
        what = (
            "a node of this cluster's name and secret stays apart, because it does not see the same cluster's row: it "
            "runs on a copy of the store, or one side does not reach the store"
        )
        return [Warn(what, sender.id, sender.address)]


class SeenGuests:
    """The guests that a member has read in its generation's row.

    If many nodes start together, a beat drops entries before their nodes are admitted. Such a proof still counts.
    """

    def __init__(self) -> None:
        self._seen: dict[tuple[str, str], None] = {}
        """The generation and the name of each guest, oldest first."""

    def add(self, row: ClusterRowContents) -> bool:
        """Remember the guests of a row; return whether one of them is new."""
        new = [key for guest in row.guests if (key := (row.generation, guest.name)) not in self._seen]
        if new:
            self._seen = dict.fromkeys([*self._seen, *new][-_SEEN_MAX:])
        return bool(new)

    def has(self, name: str, generation: str) -> bool:
        """Return whether a guest was seen in a generation's row."""
        return (generation, name) in self._seen


class OwnEntry:
    """Tracks an applicant's entry in the cluster's row, to tell whether a refusal can be about its store.

    Members cannot tell an entry that went to a copy from one that was never written. The applicant can.
    """

    def __init__(self, timeout: float) -> None:
        """Start without an entry. `timeout` is T in seconds."""
        self._timeout = timeout
        self._generation: str | None = None
        self._written_by = float("inf")
        """When the entry was first seen in the row of that generation."""
        self._refused_at = float("inf")
        self._was_slow = False

    def saw(self, row: ClusterRowContents, me: Member, now: float) -> None:
        """Record the row that the store has answered with."""
        if row.generation != self._generation:
            self._generation = row.generation
            self._written_by = float("inf")
        if guest_of(me) in row.guests:
            self._written_by = min(self._written_by, now)

    def was_slow(self) -> None:
        """Record that this node's timers have run late."""
        self._was_slow = True

    def on_refusal(self, now: float) -> None:
        """Record a refusal for a missing entry. The first one starts the time limit for writing that entry."""
        self._refused_at = min(self._refused_at, now)

    def is_refusal_final(self, now: float) -> bool:
        """Return whether the members have had T to read the entry, or it cannot be written."""
        max_wait = self._timeout * (_DISBELIEF_MAX if self._was_slow else 1)
        return now >= min(self._written_by + self._timeout, self._refused_at + max_wait)


class Unproven:
    """The applicants whose entries a member has looked for in vain."""

    def __init__(self, timeout: float) -> None:
        """Start with none. `timeout` is T in seconds."""
        self._timeout = timeout
        self._seen: dict[str, tuple[float, float]] = {}
        """By guest's name: its first and its latest application."""

    def is_overdue(self, applicant: Member, now: float) -> bool:
        """Record an application without proof; return whether such applications have come for T."""
        self._seen = {name: seen for name, seen in self._seen.items() if now < seen[1] + self._timeout}
        name = guest_of(applicant).name
        first, _ = self._seen.get(name, (now, now))
        self._seen[name] = first, now
        return now >= first + self._timeout

    def clear(self) -> None:
        """Begin anew, because this member could not have seen an entry."""
        self._seen.clear()
