"""The voters of a view that a release before 0.4 has left in a ``data_dir``.

After all nodes were stopped and upgraded, they decide the next view with the votes on their disks. Those were cast by
the voters of the old rule, so that rule holds for as long as a view lists an old, dead member.
"""

from ringcast.discovery.features import CALLER, MACHINE, ROLE
from ringcast.discovery.member import Member, View

_VOTERS_MAX = 7


def voters_by_seniority(view: View) -> tuple[Member, ...] | None:
    """Return the voters of a view with a member that names no machine, most senior first; None for any other view."""
    if all(MACHINE in member.features for member in view.members):
        return None

    staying = [member for member in view.members if not member.leaving]
    knows_roles = all(ROLE in member.features for member in view.members)  # 0.1 had none
    callers = [one for one in staying if knows_roles and one.features[ROLE] == CALLER and not one.has_record]
    hosts = [member for member in staying if member not in callers]
    tie_breakers = callers[:1] if len(hosts) % 2 == 0 else []
    chosen = ([*hosts, *tie_breakers] if hosts else callers)[:_VOTERS_MAX]
    return tuple(member for member in staying if member in chosen)
