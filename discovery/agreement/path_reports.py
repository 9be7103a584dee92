"""Takes members' reports that they cannot connect to a *host*, a member that runs actors. No I/O.

Calls go directly to an actor's host, so one end of a path that stays broken must leave the view. `broken_paths.py`
chooses which. This module passes it the reports that count, and logs its choice.

References:
    discovery/README.md, "Broken paths".
"""

from ..member import Identity
from ..messages.agreement import Unreached
from ..messages.claims import MemberClaim
from ..messages.effects import Effect, Warn
from ..reachability import is_reached_host
from .broken_paths import Evidence
from .next_view import NextViewPlanner
from .serving import ServingPermit
from .view_log import record_in


class PathReports:
    """One voter's handling of `Unreached` messages."""

    def __init__(self, planner: NextViewPlanner, permit: ServingPermit) -> None:
        self._planner = planner
        self._permit = permit
        self._warned_of: Identity | None = None

    def on_unreached(self, report: Unreached, sender: MemberClaim, now: float) -> None:
        """Record a member's broken paths. If this voter still hears the host, only the path is at fault.

        Reports count only about hosts that all must be able to reach.
        """
        planner = self._planner
        if not self._permit.has_lease(now):
            planner.broken_paths.clear()  # this voter may be cut off itself, and is then no judge of others' paths
            return
        source = record_in(planner.view, sender.identity)
        if source is None:
            return
        for who in report.hosts:
            host = record_in(planner.view, who)
            if host is not None and is_reached_host(host):
                is_heard = host.id == planner.me.id or planner.tracker.is_heard_within_lease(host, now)
                evidence = Evidence.BOTH_HEARD if is_heard else Evidence.HOST_SILENT
                planner.broken_paths.report(source, host, evidence, now)

    def warn_of_removal(self, now: float) -> list[Effect]:
        """Tell the operator, once, that a member is about to be removed because of a broken path."""
        choice = self._planner.broken_paths.choice(now)
        if choice is None:
            return []
        unwanted, path = choice
        if unwanted.identity == self._warned_of:
            return []
        self._warned_of = unwanted.identity
        what = (
            f"member {path.source.id} cannot connect to member {path.host.id}, so {unwanted.id} is to leave the view, "
            f"and may get no keys until that path works. Look at the firewalls and routes between the two"
        )
        # A warning about this node itself would stand for a second process with its id.
        about = path.source if path.host.id == self._planner.me.id else path.host
        return [Warn(what, about.id, about.address)]
