"""Whatever the layout of the members, the loss of a minority of the machines or zones leaves a quorum."""

from __future__ import annotations

import itertools
from collections.abc import Callable
from dataclasses import replace

from hypothesis import given
from hypothesis import strategies as st

from ringcast.discovery.agreement.losses import losses_of
from ringcast.discovery.agreement.quorum import VOTERS_MAX, callers_of, is_full, voters_of
from ringcast.discovery.features import CALLER, HOST, MACHINE, ROLE
from ringcast.discovery.member import Member, View
from ringcast.discovery.messages.layouts import VIEW


@st.composite
def views(draw: st.DrawFn, zones: tuple[str, ...] = ("",), machines: int = 10) -> View:
    """Draw a view in which containers are inside machines, and machines inside zones."""
    zone_of = draw(st.lists(st.sampled_from(zones), min_size=1, max_size=machines))
    places = st.tuples(st.integers(0, len(zone_of) - 1), st.integers(0, 2), st.sampled_from("hhhhhcl"))
    members = (
        Member(
            str(number),
            f"10.0.{machine}.{container}:{number + 1}",
            {"zone": zone_of[machine]} if zone_of[machine] else {},
            number,
            leaving=kind == "l",
            features={ROLE: CALLER if kind == "c" else HOST, MACHINE: str(machine)},
        )
        for number, (machine, container, kind) in enumerate([(0, 0, "h"), *draw(st.lists(places, max_size=24))])
    )
    return View("x", 1, tuple(members))


ANY_VIEW = views(("", "x", "y", "z"))


def survives(view: View, is_lost: Callable[[Member], bool]) -> bool:
    return is_full(view, [member.identity for member in view.members if not is_lost(member)])


def assert_survives_any_minority(view: View, domain_of: Callable[[Member], str]) -> None:
    callers = callers_of(view)
    domains = sorted({domain_of(member) for member in view.members if not (member.leaving or member.id in callers)})
    for lost in itertools.combinations(domains, (min(len(domains), VOTERS_MAX) - 1) // 2):
        assert survives(view, lambda member, lost=lost: domain_of(member) in lost), lost  # type: ignore[misc]


@given(views() | views(("", "x", "y")))
def test_a_minority_of_the_machines_can_be_lost(view: View) -> None:
    assert_survives_any_minority(view, lambda member: member.features[MACHINE])


@given(views(tuple("vwxyz")))
def test_a_minority_of_the_zones_can_be_lost(view: View) -> None:
    assert_survives_any_minority(view, lambda member: member.labels["zone"])


@given(views(machines=1))
def test_a_minority_of_the_containers_of_one_machine_can_be_lost(view: View) -> None:
    assert_survives_any_minority(view, lambda member: member.address.partition(":")[0])


@given(ANY_VIEW)
def test_voters_stay_and_need_no_caller(view: View) -> None:
    voters, callers = voters_of(view), callers_of(view)
    assert 0 < len(voters) <= VOTERS_MAX
    assert list(voters) == [member for member in view.members if member in voters and not member.leaving]
    assert survives(view, lambda member: member.id in callers)


@given(ANY_VIEW)
def test_a_node_that_receives_the_view_derives_the_same_voters(view: View) -> None:
    assert voters_of(VIEW.read(VIEW.write(view))) == voters_of(view)


@given(ANY_VIEW)
def test_losses_say_what_the_quorum_survives(view: View) -> None:
    losses = losses_of(view)
    assert sum(len(loss.members) for loss in losses if loss.kind == "machine") == len(view.members)
    for loss in losses:
        assert loss.is_survived == survives(view, loss.members.__contains__)


@given(ANY_VIEW, st.booleans(), st.data())
def test_beside_an_older_release_the_voters_are_those_that_it_derives(
    view: View, has_roles: bool, data: st.DataObject
) -> None:
    old = data.draw(st.sampled_from(view.members))
    features = {ROLE: old.features[ROLE]} if has_roles else {}
    view = replace(view, members=tuple(replace(one, features=features) if one is old else one for one in view.members))
    staying = [member for member in view.members if not member.leaving]
    callers = [member for member in staying if has_roles and member.features[ROLE] == CALLER]
    silent = callers[1:] if len(staying) - len(callers) in (2, 4, 6) else callers
    assert list(voters_of(view)) == [member for member in staying if member not in silent][:7]
