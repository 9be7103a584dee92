"""Explains to an operator how the cluster's row in the store keeps a node from serving. No I/O.

Each reason completes the sentence "This node waits for …". An empty one means that the row is not the obstacle. A row
is *live* while its members keep rewriting it, and *foreign* if it was written with another secret or cannot be read.
*The store decides* if all members have ``split_brain="store"``: a node may then take over a row that stays unchanged.
"""

from ..member import Member
from ..storage.cluster_row import ClusterRowContents, is_decided_by_store
from ..transport.address import is_loopback, split_address
from .generation import GenerationState
from .row_watch import RowWatch

_ADDRESSES_MAX = 8
"""The most addresses that a reason lists."""

_DEPLOYMENT_SECONDS = 60.0
"""Seconds after which a node has stood by for longer than a deployment explains."""

_NO_ROUTE = (
    ". It has stood by for over a minute, and can answer no call meanwhile. Replicas without any route to each other "
    "are not supported: run one replica there, or send traffic only to nodes that are ready"
)


def reason_of_member(state: GenerationState, watch: RowWatch, timeout: float, now: float) -> str:
    """Return what a node in a generation waits for where the store decides: a chance to take over, or the store."""
    if not is_decided_by_store(state.view):
        return ""
    if not state.permit.has_lease(now) and watch.is_current(now):
        return f"its lease, or for the cluster's row in the store to stay unchanged for {timeout:g} s"
    return _silent_store(watch)


def reason_of_applicant(watch: RowWatch) -> str:
    """Return what an applicant waits for where the store decides. The usual advice to dissolve would be wrong there."""
    if watch.row is None or not watch.row.decides:
        return ""
    return "the cluster that it has found to let it in, or for the store to let a node take over from it"


def reason_of_founder(me: Member, watch: RowWatch, waiting_since: float, now: float) -> str:
    """Return why a node that has found no generation cannot acquire the row to found one."""
    row = watch.row
    if not watch.is_current(now):
        return _silent_store(watch)
    if row is None or not row.addresses:
        return ""
    if not watch.is_live(now):
        delay = watch.takeover_delay
        return f"the cluster's row in the store to stay unchanged for {delay:g} s, in case its members live"
    if row.is_foreign:
        return f"the cluster's row in the store: {why_foreign(row)}"
    reason = _unreached_members(row, me)
    return reason + _NO_ROUTE if now >= waiting_since + _DEPLOYMENT_SECONDS else reason


def _silent_store(watch: RowWatch) -> str:
    """Return the reason of a node whose store does not answer, with the last error if there is one."""
    return f"its store, which says who may serve: {watch.trouble or 'there is no answer yet'}"


def why_foreign(row: ClusterRowContents) -> str:
    """Return the likely cause of a foreign row, and what the operator should do about it."""
    if row.is_damaged:
        return "the cluster's row is damaged, and is replaced once it stays unchanged. Find out what else writes to it"
    return (
        "a cluster with this name and another secret uses the store, unless its row was edited. Give all replicas of a "
        "service the same secret, and each service its own RINGCAST_CLUSTER. To change the secret while the service "
        "runs, use `ringcast secret rotate`"
    )


def _unreached_members(row: ClusterRowContents, me: Member) -> str:
    """Return the reason of a node that reaches no member of a live row, with the setting that is most likely wrong."""
    if any(is_loopback(split_address(address)[0]) for address in (*row.addresses, me.address)):
        advice = "A loopback address is of no use to other containers: set RINGCAST_LISTEN=0.0.0.0:7400-7419 on all"
    elif me.address in row.addresses:
        advice = "This node has that address too: set RINGCAST_ADVERTISE to one at which the others reach it"
    else:
        advice = "Open those ports for TCP and UDP, or set RINGCAST_ADVERTISE to an address that others can reach"
    return (
        f"the nodes that serve its cluster, at {', '.join(row.addresses[:_ADDRESSES_MAX])}: none of them answers, so "
        f"this node stands by until one does, or until they have ended. {advice}. If they are meant to be another "
        "cluster, give this one its own RINGCAST_CLUSTER"
    )
