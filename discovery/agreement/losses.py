"""Says for each zone, machine and container of a view whether the quorum would survive its loss. No I/O.

A loss is silent here, as when the power or the network fails, so more than half of the voters must remain. `spread.py`
defines the three kinds of failure domain.
"""

from collections.abc import Callable, Iterable
from dataclasses import dataclass
from typing import Literal

from ..member import Member, View
from ..transport.address import split_address
from .quorum import lease_quorum, voters_of
from .spread import domains_of


@dataclass(frozen=True, slots=True)
class Loss:
    """The loss of one failure domain.

    Attributes:
        kind: The kind of domain.
        name: The zone's label, or the hosts that the members advertise, separated by commas.
        members: The members that would be lost, most senior first.
        voters: How many of them vote.
        is_survived: Whether the remaining voters are a majority.
    """

    kind: Literal["zone", "machine", "container"]
    name: str
    members: tuple[Member, ...]
    voters: int
    is_survived: bool


def losses_of(view: View) -> tuple[Loss, ...]:
    """Return the loss of each labelled zone, of each machine, and of each container of a machine that has several."""
    voters = voters_of(view)

    def loss(kind: Literal["zone", "machine", "container"], name: str, members: list[Member]) -> Loss:
        lost = sum(voter in members for voter in voters)
        return Loss(kind, name, tuple(members), lost, len(voters) - lost >= lease_quorum(view))

    zones = _grouped(view.members, lambda member: domains_of(member).zone)
    losses = [loss("zone", zone, members) for zone, members in zones.items() if zone]
    for members in _grouped(view.members, lambda member: domains_of(member).machine).values():
        containers = _grouped(members, lambda member: split_address(member.address)[0])
        losses.append(loss("machine", ", ".join(containers), members))
        if len(containers) > 1:
            losses += [loss("container", host, inside) for host, inside in containers.items()]
    return tuple(losses)


def _grouped(members: Iterable[Member], name_of: Callable[[Member], str]) -> dict[str, list[Member]]:
    groups: dict[str, list[Member]] = {}
    for member in members:
        groups.setdefault(name_of(member), []).append(member)
    return groups
