"""Keeps actors on the members that serve, and off scripts that pass through the cluster. No I/O and no clock.

A member *serves* if it has said that it is there to stay. Any other hosts only what no serving member can. So if none
serves, all share the keys.

A program that ends in `Node.serve_forever` says so only after its set-up. When several start together, the first to get
there would take all keys, and give most of them back a moment later. So its declaration can *spare* the members with
which it shares keys at that time: they keep their shares until it declares again without that. It spares nobody
beside one that has run for much longer, such as a notebook: the service's first actors would start there, and move.

Like all placement this is a function of the view, and a change of it is an ordinary hand-off.
"""

from collections.abc import Iterable, Mapping

from ..features import HOLDS, RELEASE, SERVES, feature_list, listed_value
from ..member import View, once_per_view

NOBODY = 0
"""As `spared_up_to`, spares no member."""

TOGETHER_MS = 30_000
"""By how much a member's start may precede a node's own, so that both count as starting together."""


def with_serving(features: Mapping[str, str], spared_up_to: int = NOBODY) -> dict[str, str]:
    """Return the features of a member that serves, and spares the members whose incarnations are at most that."""
    others = [entry for entry in features.get(HOLDS, "").split(",") if entry.partition("=")[0] not in ("", SERVES)]
    entry = SERVES if spared_up_to == NOBODY else f"{SERVES}={spared_up_to}"
    return {**features, HOLDS: feature_list([*others, entry])}


def prefer_serving(view: View, ids: tuple[str, ...]) -> tuple[str, ...]:
    """Return those of some members that serve or are spared by all that do. Return them all if none serves."""
    serving = _serving_in(view)
    if not serving or len(serving) == len(view.members):
        return ids
    limits = [serving[one] for one in ids if one in serving]
    if not limits:
        return ids
    spared_up_to = min(limits)
    incarnations = _incarnations_in(view)
    return tuple(one for one in ids if one in serving or incarnations[one] <= spared_up_to)


def last_to_spare(view: View, hosts: Iterable[tuple[str, ...]], node_id: str) -> int:
    """Return the highest incarnation among the members that share keys with a node and do not serve, or `NOBODY`.

    `hosts` has the ids of the hosts of each class in `view`.
    """
    sharing = {one for ids in hosts if node_id in ids for one in ids} - {node_id}
    undeclared = (member for member in view.members if listed_value(member.features, SERVES) is None)
    starts = [member.incarnation for member in undeclared if member.id in sharing]
    if not starts or min(starts) < _incarnations_in(view)[node_id] - TOGETHER_MS:
        return NOBODY
    return max(starts)


@once_per_view
def _serving_in(view: View) -> dict[str, int]:
    """Return the serving members by id, each with the highest incarnation that it spares."""
    # A view from a data folder may list ended members without a release. Nodes of 0.12 then prefer nobody, and all
    # nodes must compute the same owners. Until 0.14.
    if any(listed_value(member.features, RELEASE) is None for member in view.members):
        return {}
    declared = {member.id: listed_value(member.features, SERVES) for member in view.members}
    # A malformed record must not keep the others from computing a ring.
    return {one: int(text) if text.isdecimal() else NOBODY for one, text in declared.items() if text is not None}


@once_per_view
def _incarnations_in(view: View) -> dict[str, int]:
    return {member.id: member.incarnation for member in view.members}
