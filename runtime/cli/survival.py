"""The sentences of `ringcast status` and `ringcast doctor` about who decides, and which losses would be survived."""

from collections.abc import Iterator
from dataclasses import dataclass

from ..reports.decider import Decider, LossRow

_SETTING = "RINGCAST_SPLIT_BRAIN=store"
_WITHOUT_STORE = "RINGCAST_SPLIT_BRAIN=continue"


@dataclass(frozen=True, slots=True)
class Statement:
    """A sentence about a subject, with advice if something should be changed."""

    about: str
    found: str
    todo: str = ""


def statements(decider: Decider) -> Iterator[Statement]:
    """Say whether members are missing, who decides, and what the loss of each zone, machine and container would do."""
    if shortfall := decider.get("shortfall"):
        found = f"only {shortfall['members']} running, which is fewer than expect={shortfall['expect']}"
        yield Statement(
            "members", found, "start any machine or node that is off, or lower expect if it is gone for good"
        )
    if decider["decides"] == "store":
        yield Statement("who decides", "the store, so nodes serve only while they reach it")
    elif decider["decides"] == "continue":
        found = 'each side of a split continues (split_brain="continue"), so an actor can be active on both'
        yield Statement("who decides", found)
    elif others := decider.get("not_continuing"):
        found = f"the majority of the voters, because only some members would continue; not {', '.join(others)}"
        yield Statement("who decides", found, f"start those with {_WITHOUT_STORE}")
    elif others := decider["not_asking"]:
        found = f"the majority of the voters, because only some members ask for the store; not {', '.join(others)}"
        yield Statement("who decides", found, f"start those with {_SETTING}")
    elif decider["decides"] is not None:
        yield Statement("who decides", "the majority of the voters")
    losses = decider["losses"]
    everyone = {member for loss in losses for member in loss["members"]}
    if survived := [loss for loss in losses if loss["survived"]]:
        yield Statement("losses", f"the cluster would survive the loss of any one of: {_named(survived)}")
    fatal = [loss for loss in losses if not loss["survived"]]
    if total := [loss for loss in fatal if set(loss["members"]) == everyone]:
        yield Statement("losses", f"all members are {' and '.join(map(_place, total))}")
    if partial := [loss for loss in fatal if loss not in total]:
        found = f"the cluster would stop after the silent loss of any one of: {_named(partial)}"
        yield Statement("losses", found, _advice_on_losses(decider))


def _advice_on_losses(decider: Decider) -> str:
    """Return what would let the cluster survive. Continuing comes last, because it lets an actor run twice."""
    if decider["decides"] == "continue":
        return "run a member elsewhere that does not have bootstrap='join'"
    if decider["decides"] == "store":
        return "run a member elsewhere that has the store and not bootstrap='join'"
    if "shortfall" in decider:
        return "start the missing members, and then check again"
    return (
        f"start any machine that is off. If all are running, use three or more machines, or give all members "
        f"{_SETTING}. Without a database, {_WITHOUT_STORE} keeps them serving, but lets an actor run twice"
    )


def _place(loss: LossRow) -> str:
    preposition = "on" if loss["kind"] == "machine" else "in"
    return f"{preposition} one {loss['kind']} ({loss['name']})"


def _named(losses: list[LossRow]) -> str:
    return "; ".join(f"{loss['kind']} {loss['name']}" for loss in losses)
