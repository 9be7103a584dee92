"""Chooses voters so that the loss of a zone, a machine or a container leaves more than half of them. No I/O.

A *failure domain* is a set of members that can fall silent together. There are three kinds, from the widest:

* A *zone* is a value of the label ``zone``. A member without that label may be in any zone.
* A *machine* is a running kernel, which its members announce as the feature `MACHINE`.
* A *container* is one advertised host of a machine. Without containers it is the machine itself.

The members are lined up: one of each zone, then one of each other machine, then of each other container, then a second
of each, and so on. The voters are the first few, as many as survive the loss of most zones, then of most machines, then
of most containers. Three machines with four workers each have seven voters (3, 2, 2). Machines with 4, 1 and 1 workers
have three, because a fourth would give the first machine half of the votes.

One voter in each of n domains survives the loss of any minority of them. That choice is among those compared, so the
result is at least as good, up to the limit on voters. Where no choice suits both, zones come before machines.

The result depends on the members' records and their order alone, so every node derives the same voters from a view.

References:
    docs/internals/agreement.md, "Voters".
"""

from collections import Counter
from collections.abc import Iterable, Mapping, Sequence
from itertools import accumulate
from typing import NamedTuple

from ..features import MACHINE
from ..member import Member
from ..transport.address import split_address

ZONE = "zone"
"""The label that names a member's zone."""


class Domains(NamedTuple):
    """The failure domains of one member. `zone` is empty if it is unknown."""

    zone: str
    machine: str
    container: str


def domains_of(member: Member) -> Domains:
    """Return a member's failure domains. If it announces no machine, its host stands for one."""
    host, _ = split_address(member.address)
    machine = member.features.get(MACHINE, host)
    return Domains(member.labels.get(ZONE, ""), machine, f"{machine} {host}")


def far_apart(nodes: Sequence[str], domains: Mapping[str, Domains], count: int) -> list[str]:
    """Return the first of some nodes, and after it each time the first that shares least with those before."""
    chosen = list(nodes[:1])
    rest = list(nodes[1:])

    def shared(node: str) -> list[int]:
        own = domains[node]
        return [sum(bool(name) and name == domains[one][kind] for one in chosen) for kind, name in enumerate(own)]

    while rest and len(chosen) < count:
        chosen.append(min(rest, key=shared))
        rest.remove(chosen[-1])
    return chosen


def spread_voters(hosts: Sequence[Member], callers: Sequence[Member], most: int) -> tuple[Member, ...]:
    """Return the voters, in no particular order.

    Args:
        hosts: The members that may vote, most senior first.
        callers: Members of which one may break the tie among an even number of voters, most senior first.
        most: The maximum number of voters; odd.
    """
    domains = {member.id: domains_of(member) for member in (*hosts, *callers)}
    rest: list[Member] = list(hosts)
    lined_up: list[Member] = []
    choices: list[tuple[Member, ...]] = []
    zones = Counter[str]()
    machines = Counter[str]()
    containers = Counter[str]()

    def crowding(member: Member) -> tuple[int, int, int]:
        zone, machine, container = domains[member.id]
        return containers[container], machines[machine], zones[zone] if zone else most

    while rest and len(lined_up) < most:
        chosen: Member = min(rest, key=crowding)
        lined_up.append(chosen)
        rest = [member for member in rest if member is not chosen]
        for counts, name in zip((zones, machines, containers), domains[chosen.id], strict=True):
            counts[name] += 1
        is_tied = bool(callers) and len(lined_up) % 2 == 0
        choices.append((*lined_up, min(callers, key=crowding)) if is_tied else tuple(lined_up))
    # Of equally good choices the last one has most hosts, and so survives the loss of most single processes.
    return max(reversed(choices), key=lambda voters: _survived([domains[voter.id] for voter in voters]), default=())


def _survived(voters: Sequence[Domains]) -> tuple[int, ...]:
    """Return how many zones, machines and containers can be lost, whichever they are."""
    spare = (len(voters) - 1) // 2
    zones, machines, containers = (Counter(names) for names in zip(*voters, strict=True))
    anywhere = zones.pop("", 0)
    return (
        _affordable(zones.values(), spare - anywhere),
        _affordable(machines.values(), spare),
        _affordable(containers.values(), spare),
    )


def _affordable(sizes: Iterable[int], spare: int) -> int:
    """Return how many of the largest domains together have at most `spare` voters."""
    return sum(lost <= spare for lost in accumulate(sorted(sizes, reverse=True)))
