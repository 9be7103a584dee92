"""A member that does not serve hosts only what no serving member can."""

from __future__ import annotations

from dataclasses import replace

from ringcast.discovery.features import HOLDS, SHARED
from ringcast.discovery.member import Member, View
from ringcast.discovery.partitions.groups import BUILT_IN, BY_VALUE, Groups
from ringcast.discovery.partitions.serving_hosts import NOBODY, last_to_spare, with_serving


def script(name: str, incarnation: int = 1, *hosts: str, holds: str = "release=12") -> Member:
    features = {HOLDS: holds, SHARED: "yes"}
    return Member(name, "", {}, incarnation, frozenset(hosts or ["Cart"]), hosts_by_value=True, features=features)


def service(name: str, spared_up_to: int = NOBODY) -> Member:
    member = script(name)
    return replace(member, features=with_serving(member.features, spared_up_to))


def hosts(*members: Member) -> dict[str, tuple[str, ...]]:
    return Groups().hosts(View("x", 1, members))


def test_a_script_hosts_only_its_own_classes() -> None:
    found = hosts(service("a"), script("b", 2, "Cart", "Report"))
    assert found["Cart"] == found[BY_VALUE] == found[BUILT_IN] == ("a",)
    assert found["Report"] == ("b",)


def test_all_share_the_keys_if_all_serve_or_none_does() -> None:
    assert hosts(script("a"), script("b"))["Cart"] == hosts(service("a"), service("b"))["Cart"] == ("a", "b")
    assert hosts(replace(service("a"), leaving=True), script("b"))["Cart"] == ("b",)


def test_the_rule_waits_for_the_last_member_without_a_release() -> None:  # Until 0.14
    old = replace(script("c", holds="spares"), leaving=True)
    assert hosts(service("a"), script("b"), old)["Cart"] == ("a", "b")


def test_a_starting_service_spares_only_those_that_shared_keys_with_it() -> None:
    view = View("x", 1, (script("a", 1), script("b", 5), script("c", 9, "Report")))
    assert last_to_spare(view, [("a", "b"), ("c",)], "a") == 5
    assert hosts(service("a", 5), script("b", 5), script("c", 6))["Cart"] == ("a", "b")
    assert hosts(service("a", 5), script("b", 5), service("c"))["Cart"] == ("a", "c")

    view = View("x", 1, (service("a"), script("b", 5), script("c", 6)))
    assert last_to_spare(view, Groups().hosts(view).values(), "b") == NOBODY


def test_a_service_spares_nobody_beside_a_member_that_has_started_long_before_it() -> None:
    view = View("x", 1, (script("notebook", 1), script("a", 60_000), script("b", 60_001)))
    assert last_to_spare(view, [("a", "b", "notebook")], "a") == NOBODY
    assert last_to_spare(view, [("a", "b"), ("notebook",)], "a") == 60_001


def test_a_new_declaration_replaces_the_old_one_and_a_malformed_one_spares_nobody() -> None:
    assert with_serving(service("a", 5).features)[HOLDS] == "release=12,serves"
    assert hosts(script("a", holds="release=12,serves=²"), script("b"))["Cart"] == ("a",)
