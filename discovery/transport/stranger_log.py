"""Reports failed handshakes, refused joins and oversized frames: logged once per peer, and raised for seeds."""

from collections import Counter
from collections.abc import Callable, Collection
from dataclasses import dataclass, field
from typing import Any

from ringcast._error_phrases import WRONG_CLOCK
from ringcast._timing.repeated_lines import repeated_lines
from ringcast.errors import ConfigError, HandshakeRefused
from ringcast.security.audit import audit_refusal
from ringcast.security.generated_secrets import project_advice
from ringcast.security.trust import Trust

from ..messages.agreement import ONE_MACHINE, OWN_CLUSTER, is_about_stores
from ..messages.codec import PROTOCOL
from ..messages.membership import WrongCluster
from ..messages.sizes import FRAME_BYTES_MAX
from ..window import is_about_releases
from .address import is_loopback, split_address
from .link import Ending, MembershipLink

_LOGGED_MAX = 100
"""The number of peers that are remembered as logged, and that are logged in a minute before they count as a flood."""


@dataclass(eq=False)
class StrangerLog:
    """Counts and logs the peers that this node cannot join, or that cannot join this node."""

    _trust: Trust
    _named: Collection[str]
    """A live collection of the explicitly configured addresses."""
    _counts: Counter[str]
    _log: Any
    _on_refusal: Callable[[HandshakeRefused | ConfigError], None]
    """Called with the error when a configured address cannot be joined, or a member excludes this node."""
    _logged: dict[str, None] = field(default_factory=dict[str, None])

    def ended(self, link: MembershipLink, ending: Ending) -> None:
        """Report a connection that ended before its first valid message."""
        address = link.dialled
        self.check_frames(link)
        if link.objection is None:
            self._counts["handshakes_unfinished"] += 1
            if address in self._named and ending is not Ending.CLOSED_HERE:
                # Only a warning: the peer may be a node that is shutting down.
                self._log_once(str(address), "no node answers there", address=address, reason=ending.value)
            return
        self._counts["handshakes_refused"] += 1
        if address is None:
            audit_refusal("node refused", node=self._trust.node_id, address=link.host, reason=link.objection)
            self._log_once(link.host, "a connection was refused", host=link.host, reason=str(link.objection))
            return
        advice = "Give both the same secret, or do not name that address"
        if (usual := self._trust.usual_secret) is not None:
            advice = (
                f"Under pytest the secret is a temporary one: to join a running service, give secret={str(usual)!r}"
            )
        elif not self._trust.is_named:
            advice += project_advice(self._trust.cluster)
        if WRONG_CLOCK in str(link.objection):
            advice = "Set the clocks of both machines to within an hour of each other, with NTP or `date --set`"
        self._refuse(
            address,
            f"this node {self._trust.node_id} and the peer at {address} do not know each other: {link.objection}. "
            f"This node signs with key {self._trust.signing} of its secret and accepts "
            f"{', '.join(self._trust.accepted)}. {advice}",
        )

    def refused(self, link: MembershipLink, refusal: WrongCluster) -> None:
        """Report that the peer has another cluster name or protocol version."""
        if link.dialled is not None:
            self._refuse(
                link.dialled,
                f"the node at {link.dialled} is of cluster {refusal.cluster!r} (protocol {refusal.protocol}), "
                f"this node {self._trust.node_id} is of cluster {self._trust.cluster!r} (protocol {PROTOCOL}); "
                "give both the same cluster name and version, or do not name that address",
            )

    def excluded(self, why: str, member: str, address: str) -> None:
        """Report that a member of this node's own cluster does not let this node join."""
        what = f"member {member} at {address} does not let this node {self._trust.node_id} join: {why}"
        if is_about_stores(why) and is_loopback(split_address(address)[0]):
            what += f". {ONE_MACHINE}"
        if not is_about_releases(why):
            what += f". {OWN_CLUSTER}"  # added here, because `why` has a limited length
        self._log_once(f"excluded by {address}", what)
        self._on_refusal(ConfigError(what))

    def check_frames(self, link: MembershipLink) -> None:
        """Report a link that has ended because its peer sent too large a frame."""
        if link.oversized is not None:
            address = link.peer or link.dialled or link.host
            self._log_once(
                f"oversized from {address}",
                "a membership message that this node has received is too large, and is dropped: upgrade all nodes, "
                "or let them host fewer classes and jobs",
                address=address,
                size=link.oversized.size,
                limit=link.oversized.limit,
            )

    def unsent(self, address: str, kind: str, size: int) -> None:
        """Report a message that is not sent, because its frame would make the peer close the link."""
        self._log_once(
            f"oversized to {address}",
            "a membership message is too large to be sent: run fewer nodes, or let them host fewer classes and jobs",
            address=address,
            message=kind,
            size=size,
            limit=FRAME_BYTES_MAX,
        )

    def impostor(self, sender: str, shown_by: str) -> None:
        """Report a message whose sender does not match the connection's peer."""
        self._counts["impostors"] += 1
        self._log_once(f"impostor {shown_by}", "a message was refused", sender=sender, shown_by=shown_by)

    def _refuse(self, address: str, reason: str) -> None:
        """Log that the peer cannot be joined, and call `on_refusal` if its address was configured explicitly."""
        self._log_once(address, "no member of this cluster", address=address, reason=reason)
        if address in self._named:
            self._on_refusal(HandshakeRefused(reason))

    def _log_once(self, key: str, what: str, **values: object) -> None:
        def write(skipped: int) -> None:
            self._log.warning(what, **values, **({"skipped": skipped} if skipped else {}))

        if key not in self._logged:
            self._logged[key] = None
            if len(self._logged) > _LOGGED_MAX:
                del self._logged[next(iter(self._logged))]
            repeated_lines.offer(self._trust.node_id, "stranger", write, _LOGGED_MAX)
