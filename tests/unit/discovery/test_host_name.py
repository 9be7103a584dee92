"""The host name in a member's record."""

import pytest

from ringcast.discovery.features import HOLDS, feature_list
from ringcast.discovery.host_name import host_feature, host_of, with_host
from ringcast.discovery.member import Member
from ringcast.discovery.window import release_of


def listing(*features: str) -> Member:
    return Member("a", "a:1", features={HOLDS: feature_list(features)})


@pytest.mark.parametrize("name", ["gpu-1", "hub.lab.example", "Büro_PC"])
def test_a_usual_name_arrives_unchanged(name: str) -> None:
    assert host_of(listing("release=12", host_feature(name))) == name


def test_an_odd_name_adds_no_feature_and_fits_into_the_record() -> None:
    member = listing(host_feature("a,release=9\udc80" + "x" * 300), "release=12")
    assert release_of(member) == 12
    assert host_of(member) == "a_release_9_" + "x" * 52


def test_a_name_from_another_machine_is_cleaned() -> None:
    assert host_of(listing("host=<b>\x1b[2J\n")) == "_b___2J_"
    assert with_host("a", "\x1b[2J") == "a on __2J"


def test_without_a_name_only_the_id_is_shown() -> None:
    assert host_of(None) == host_of(listing("spares")) == ""
    assert with_host("a", "") == with_host("a", None) == "a"
