"""Pure functions for *guarded* views, in which no member loses its keys before the cluster's row says so.

A view is guarded if the store decides, and every quorum has a voter that keeps the first of these rules:

* *Announce.* A voter accepts the next view only after it has seen that number announced in the row. From then on it
  promises every member one more lease.
* *Spare.* So a member that reads the row without an announcement may act for one lease from its request, whatever the
  voters do. Its takeover deadline still applies.
* *Carry on.* So no next view has been decided while the row has no announcement. If such a row goes stale, all takeover
  deadlines have passed too. A voter then decides the next view by swapping the row, and keeps the members that it still
  hears. They go on in the same generation, with their activations.
* *Fall behind.* A row with a later view extends no deadline, and nobody beats it or votes beside it. A member that is
  not in that view ends its incarnation. One that installs a view after its takeover deadline gives up its lease, which
  the voters that were left out may have renewed in ignorance.

References:
    Lamport, Malkhi, Zhou. "Vertical Paxos and Primary-Backup Replication". 2009 (a master that orders configurations).
    discovery/README.md, "The cluster's row".
"""

from ..member import View, once_per_view
from ..storage.cluster_row import ClusterRowContents, has_store, is_decided_by_store
from .quorum import voters_of


@once_per_view
def is_guarded(view: View) -> bool:
    """Return whether the rules of this module hold for a view."""
    voters = voters_of(view)
    return is_decided_by_store(view) and 2 * sum(map(has_store, voters)) > len(voters)


def announces_next(row: ClusterRowContents, view: View) -> bool:
    """Return whether a row of the view's generation lets the voters decide the next view."""
    return row.is_announced and row.number == view.number + 1


def is_ahead(row: ClusterRowContents, view: View) -> bool:
    """Return whether a row of a guarded view's generation shows that a later view has been decided."""
    return row.number > view.number and not announces_next(row, view) and is_guarded(view)
