"""Rules for a *stranded* caller, one that has had no lease for long. No I/O.

Callers cannot remove the hosts that vote. If those vanish, the callers' generation never serves again, and a new host
that applied to it would wait for good. A stranded caller therefore stops telling hosts of its generation. They found
one exactly as they would if there were no callers, and the caller moves there once it serves.

The caller keeps its view and its votes meanwhile, so it goes on if the old hosts return. It founds nothing itself,
because they may only be cut off.

References:
    discovery/README.md, "Unusual situations".
"""

from ..features import CALLER, PATHS, ROLE, Paths
from ..member import Member, View
from ..messages.agreement import Apply, Seeking
from ..messages.effects import Effect, Send
from ..profile import Profile
from ..storage.cluster_row import is_storeless
from .quorum import callers_of

_STRANDED_LEASES = 15
"""Lease durations without a lease after which a caller is stranded. A shorter network partition changes nothing."""


def is_stranded(me: Member, view: View, seconds_without_lease: float, profile: Profile) -> bool:
    """Return whether this node is a caller that no longer expects its voters back."""
    if is_storeless(view):  # only a host can take the cluster's row, and it does so for a generation of its own
        return True
    return seconds_without_lease >= _STRANDED_LEASES * profile.lease and me.id in callers_of(view)


def is_new_host(request: Seeking | Apply) -> bool:
    """Return whether the request comes from a node that has no view and is no caller."""
    # An applicant that checks its paths names the view that it was shown, without being in it.
    is_checking = request.member.features.get(PATHS) == Paths.UNCHECKED
    has_view = isinstance(request, Apply) and request.number > 0 and not is_checking
    return not has_view and request.member.features.get(ROLE) != CALLER


def stand_aside(me: Member, view: View, expect: int, request: Seeking | Apply) -> list[Effect]:
    """Return a stranded caller's answer to a new host: none, or a vote for the founder that the host prefers.

    It votes only if `expect` counts on callers, because the view's hosts alone would be too few to found a generation.
    """
    hosts = len(view.members) - len(callers_of(view))
    if isinstance(request, Seeking) and hosts <= expect // 2:
        return [Send(request.member.address, Seeking(me, request.vote, is_candidate=False))]
    return []
