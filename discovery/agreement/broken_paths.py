"""Chooses the member that must stand by because another cannot connect to it, or it to another. No I/O.

Members repeat `Unreached` for as long as they cannot connect to a host. A voter keeps a state for each such path:

| State | Meaning | After it has lasted |
| --- | --- | --- |
| BOTH_HEARD | The voter hears both ends, so both run and only the path is broken. | one of the two is removed |
| HOST_SILENT | The voter does not hear the host either. | the host is removed |

The time begins anew when the state changes, when a report is missed, and while the voter has no lease. So a host that
crashes, or a partition that heals, never costs the reporting member its place. HOST_SILENT must last longer: SWIM
usually removes such a host first, and a voter that hears both ends makes the better choice.

Of two ends, one without the cluster's secret goes, because it may be a limited node that lies. Then the one with more
broken paths, so that one bad machine does not push out all the others. Then one that hosts nothing, then the younger.
Only one member is chosen at a time, because its removal may mend other paths.

The removal is an ordinary view change, which waits for the member's lease. `EntryCheck` then keeps the node out.

The voters choose, because only they see all reports: if each pair decided alone, an old machine with a bad firewall
would push out every younger one.

Rejected: relaying calls and hand-off reports through a third member. It would hide the fault, and give each call a
second route with its own order and its own uncertain outcomes. Probing all pairs all the time, whose traffic grows with
the square of the cluster.
"""

import enum
from collections import Counter
from dataclasses import dataclass

from ..member import Identity, Member, View
from ..profile import Profile
from ..reachability import is_reached_host


class Evidence(enum.Enum):
    """The states of a reported path; see the module's docstring."""

    BOTH_HEARD = enum.auto()
    HOST_SILENT = enum.auto()


_LASTING_LEASES = {Evidence.BOTH_HEARD: 2, Evidence.HOST_SILENT: 5}
"""Lease durations for which each state must last."""


@dataclass(slots=True)
class BrokenPath:
    """A path from `source` to `host`, and the first and the last of an unbroken series of reports about it."""

    source: Member
    host: Member
    evidence: Evidence
    since: float
    reported_at: float


class BrokenPaths:
    """The paths that members have reported to one voter."""

    def __init__(self, profile: Profile) -> None:
        self._profile = profile
        self._paths: dict[tuple[Identity, Identity], BrokenPath] = {}

    def install(self, view: View) -> None:
        """Forget the paths that do not matter under a new view."""
        members = {member.identity for member in view.members}
        self._paths = {ends: path for ends, path in self._paths.items() if members.issuperset(ends)}

    def clear(self) -> None:
        """Forget all reports, because this voter may itself be cut off."""
        self._paths.clear()

    def report(self, source: Member, host: Member, evidence: Evidence, now: float) -> None:
        """Record that `source` cannot connect to `host`."""
        ends = source.identity, host.identity
        known = self._paths.get(ends)
        is_continued = known is not None and known.evidence is evidence and self._is_current(known, now)
        since = known.since if known is not None and is_continued else now
        self._paths[ends] = BrokenPath(source, host, evidence, since, now)

    def heard(self, who: Identity) -> None:
        """Forget that a host was silent. No report says so if its paths have healed, and it would still be removed."""
        if self._paths:
            self._paths = {
                ends: path
                for ends, path in self._paths.items()
                if path.host.identity != who or path.evidence is Evidence.BOTH_HEARD
            }

    def choice(self, now: float) -> tuple[Member, BrokenPath] | None:
        """Return the member that the next view should leave out, if any, with a path that is the reason."""
        current = [path for path in self._paths.values() if self._is_current(path, now)]
        # A path that is broken in both directions is reported by both ends, and counts once.
        pairs = {frozenset((path.source.id, path.host.id)) for path in current}
        broken_count = Counter(node_id for pair in pairs for node_id in pair)
        candidates: list[tuple[Member, BrokenPath]] = []
        for path in filter(self._has_lasted, current):
            candidates.append((path.host, path))
            if path.evidence is Evidence.BOTH_HEARD:
                candidates.append((path.source, path))

        def blame(candidate: tuple[Member, BrokenPath]) -> tuple[bool, int, bool, tuple[int, str]]:
            member, _ = candidate
            return not member.has_secret, broken_count[member.id], not is_reached_host(member), member.seniority

        return max(candidates, key=blame, default=None)

    def _is_current(self, path: BrokenPath, now: float) -> bool:
        return now < path.reported_at + self._profile.lease

    def _has_lasted(self, path: BrokenPath) -> bool:
        return path.reported_at >= path.since + _LASTING_LEASES[path.evidence] * self._profile.lease
