"""Builds the messages that tell other nodes about this generation's views, or ask for missing ones. No I/O.

A view travels whole in `Decided`, or in `Amended` as an *amendment*: its difference from the view before
(`amendments.py`). That is much smaller, but only of use to a member that has the view before.
"""

from ..member import View
from ..messages.agreement import Amended, Decided, Fetch, Meet
from ..messages.claims import MemberClaim
from ..messages.effects import Send
from .amendments import amendment_of, amendments_after
from .member_tracker import MemberTracker
from .participation import Participation
from .quorum import voters_of, weight_of
from .serving import ServingPermit
from .view_log import record_in


class ViewSender:
    """Makes messages from one node's view log. It changes no state."""

    def __init__(self, own: Participation, tracker: MemberTracker, permit: ServingPermit) -> None:
        self._own = own
        self._tracker = tracker
        self._permit = permit

    def meet(self, now: float, *, is_reply: bool) -> Meet:
        """Describe this generation to a node outside it, which needs that to apply, or to decide about a merge."""
        view = self._own.view
        voters = tuple(self._tracker.address_of(voter) for voter in voters_of(view))
        is_serving = now < self._permit.until
        return Meet(view.lineage, view.number, weight_of(view), is_serving, is_reply, voters)

    def tell_decision(self, before: View, view: View) -> list[Send]:
        """Send a newly decided view to its members, and to those that it removes, so that they learn of that."""
        recipients = [member for member in (*before.members, *view.members) if member.id != self._own.me.id]
        # A later process at a member's address lacks the view before.
        replaced = self._tracker.replaced(recipients)
        take_amendment: set[str] = set()
        need_whole: set[str] = set()
        for member in recipients:
            address = self._tracker.address_of(member)
            if record_in(before, member.identity) is not None and member.identity not in replaced:
                take_amendment.add(address)
            else:
                need_whole.add(address)
        whole = Decided(view.lineage, self._own.log.welcome())  # as many recent views as fit into a message
        amended = Amended(view.lineage, (amendment_of(before, view),))
        sends = [Send(address, whole) for address in sorted(need_whole)]
        return sends + [Send(address, amended) for address in sorted(take_amendment - need_whole)]

    def catch_up(self, peer: MemberClaim, peer_number: int) -> Send:
        """Bring this node and a peer to the same view, given the number of the peer's latest, or 0 if it has none."""
        log = self._own.log
        view = self._own.view
        if peer_number > view.number:
            return self.fetch(peer, after=view.number)
        # Each voter answers a renewal that has crossed a decision. That is common enough to be worth amendments.
        peer_view = log.get(peer_number)
        if peer_view is not None and record_in(peer_view, peer.identity) is not None:
            amendments = amendments_after(log, peer_number)
            if amendments:
                return Send(peer.address, Amended(view.lineage, amendments))
        missing = log.after(peer_number) if peer_number else log.welcome()
        return Send(peer.address, Decided(view.lineage, missing))

    def fetch(self, peer: MemberClaim, *, after: int) -> Send:
        """Ask a peer for the whole views whose numbers are above `after`."""
        return Send(peer.address, Fetch(self._own.view.lineage, after))
