"""Who decides which nodes serve, and which losses the cluster would survive.

Each member describes its view with `standing_of`. A view does not say which members may found a generation, so
`decider_of` puts the members' descriptions together.
"""

from collections.abc import Iterable, Mapping
from typing import Any, NotRequired, TypedDict

from ...discovery.agreement.continuing import continues
from ...discovery.agreement.losses import losses_of
from ...discovery.features import DECIDER
from ...discovery.member import View
from ...discovery.storage.cluster_row import has_store, is_decided_by_store


class LossRow(TypedDict):
    """The silent loss of a zone, a machine or a container, with the ids of its members."""

    kind: str
    name: str
    members: list[str]
    survived: bool


class Shortfall(TypedDict):
    """The number of members, and the greater number that one of them was given as ``expect``."""

    members: int
    expect: int


class Decider(TypedDict):
    """The fields that `ringcast status --json` has about this."""

    decides: str | None
    """``store``, ``majority`` or ``continue``; None if no node that answers is a member."""
    not_asking: list[str]
    """The members that keep the store from deciding, if others ask for it."""
    not_continuing: NotRequired[list[str]]
    """The members that lack ``split_brain="continue"``; present only if others have it."""
    losses: list[LossRow]
    shortfall: NotRequired[Shortfall]
    """Present only if there are fewer members than expected."""


def standing_of(view: View, *, may_found: bool, expect: int | None = None) -> dict[str, Any]:
    """Return a member's part of the answer. Its losses are those of the majority."""
    return {
        "store_decides": is_decided_by_store(view),
        "asking": [member.id for member in view.members if DECIDER in member.features],
        "with_store": [member.id for member in view.members if has_store(member)],
        "continuing": [member.id for member in view.members if continues(member)],
        "may_found": may_found,
        "expect": expect,
        "losses": [
            LossRow(kind=loss.kind, name=loss.name, members=[one.id for one in loss.members], survived=loss.is_survived)
            for loss in losses_of(view)
        ],
    }


def decider_of(statuses: Iterable[Mapping[str, Any]]) -> Decider:
    """Judge by the nodes' answers to ``status``, and by the latest view among those of ready members."""
    members = [status for status in statuses if status["view"]["number"]]
    if not members:
        return {"decides": None, "not_asking": [], "losses": []}
    latest = max(members, key=lambda status: (status["ready"], status["view"]["number"]))
    founders = {status["id"] for status in members if status["standing"]["may_found"]}
    if latest["standing"]["store_decides"]:
        decider = _with_store(latest, founders)
    else:
        decider = _without_store(latest, members, founders)
    expect = max(status["standing"]["expect"] or 0 for status in members)
    if len(latest["members"]) < expect:
        decider["shortfall"] = Shortfall(members=len(latest["members"]), expect=expect)
    return decider


def _with_store(latest: Mapping[str, Any], founders: set[str]) -> Decider:
    """Judge a cluster in which the store decides."""
    standing = latest["standing"]

    def judged(loss: LossRow) -> LossRow:
        """A member with a store must remain: to anchor the majority, or else to take over."""
        left = set(standing["with_store"]) - set(loss["members"])
        return {**loss, "survived": bool(left if loss["survived"] else left & founders)}

    return {"decides": "store", "not_asking": [], "losses": [judged(loss) for loss in standing["losses"]]}


def _without_store(latest: Mapping[str, Any], members: list[Mapping[str, Any]], founders: set[str]) -> Decider:
    """Judge a cluster in which the majority decides, unless all members go on without one."""
    standing = latest["standing"]
    ids = [member["id"] for member in latest["members"]]
    not_continuing = [one for one in ids if one not in standing["continuing"]]
    if not not_continuing:
        # A member behind a firewall does not answer the command. Assume the default, with which it may found.
        founders = founders | (set(ids) - {status["id"] for status in members})

        def judged(loss: LossRow) -> LossRow:
            """Without a majority, a member must remain that may found a generation."""
            return {**loss, "survived": loss["survived"] or bool(founders - set(loss["members"]))}

        return {"decides": "continue", "not_asking": [], "losses": [judged(loss) for loss in standing["losses"]]}
    not_asking = [one for one in ids if one not in standing["asking"]] if standing["asking"] else []
    decider: Decider = {"decides": "majority", "not_asking": not_asking, "losses": standing["losses"]}
    if not_continuing != ids:
        decider["not_continuing"] = not_continuing
    return decider
