from __future__ import annotations

from dataclasses import replace

import pytest

from ringcast.discovery.features import HOSTING
from ringcast.discovery.member import Member, View
from ringcast.discovery.messages.fields import TEXT_MAX, pack_member, unpack_member
from ringcast.discovery.partitions.groups import Groups
from ringcast.discovery.partitions.versions import PART, PARTS_MAX, Versions, describe

Code = tuple[int, list[str]]
OLD: Code = 1, ["add", "total"]
MORE: Code = 1, ["add", "total", "clear"]
RENAMED: Code = 1, ["put", "total"]
SCHEMA: Code = 2, ["add"]


def member(name: str, code: Code) -> Member:
    return Member(name, "host:1", hosts=frozenset({"Cart", "Till"}), features=describe([code, OLD]))


def fittest(*members: Member, name: str = "Cart") -> str:
    ids = tuple(sorted(one.id for one in members if name in one.hosts and not one.leaving))
    return "".join(Versions(View("x", 1, members)).fittest(name, ids))


@pytest.mark.parametrize(
    ("oldest_first", "owners"),
    [
        ([OLD, OLD], "ab"),
        ([OLD, OLD, MORE], "c"),
        ([OLD, MORE, MORE], "bc"),
        ([MORE, OLD, OLD], "a"),
        ([MORE, SCHEMA], "b"),
        ([SCHEMA, MORE], "a"),
        ([OLD, RENAMED, OLD], "b"),
        ([RENAMED, OLD], "b"),
    ],
)
def test_a_class_belongs_to_the_hosts_of_its_leading_version(oldest_first: list[Code], owners: str) -> None:
    members = [member(name, code) for name, code in zip("abc", oldest_first, strict=False)]
    assert fittest(*members) == owners
    assert fittest(*members, name="Till") == "abc"[: len(members)]


def test_partitions_open_only_on_those_hosts() -> None:
    view = View("x", 1, (member("a", OLD), member("b", MORE)))
    assert "Cart" not in Groups().shares_of(view, "a")
    assert Groups().shares_of(view, "b")["Cart"].bit_count() == 1024


def test_the_class_returns_when_the_last_host_of_a_version_leaves() -> None:
    leaving = [replace(member(name, code), leaving=True) for name, code in [("b", MORE), ("c", SCHEMA)]]
    assert fittest(member("a", OLD), *leaving) == "a"
    assert fittest(*leaving) == ""


def test_versions_count_beside_a_member_that_hosts_nothing() -> None:
    assert fittest(member("a", OLD), member("b", MORE), Member("c", "host:1")) == "b"


@pytest.mark.parametrize("description", ["", "1:abc", "one:abc two:abc", "1:a:b 1:"])
def test_a_host_with_an_unknown_version_keeps_its_share(description: str) -> None:
    unknown = replace(member("c", OLD), features={HOSTING: description})
    assert fittest(member("a", OLD), member("b", MORE), unknown) == "bc"


def test_a_member_without_the_secret_cannot_take_a_class_from_those_with_it(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(Member, "has_secret", property(lambda one: one.id == "a"))
    assert fittest(member("a", OLD), member("b", (9, MORE[1]))) == "ab"


def test_a_long_description_travels_in_parts_or_not_at_all() -> None:
    assert PART <= TEXT_MAX
    many = [f"method{number}" for number in range(500)]
    old, new = (unpack_member(pack_member(member(name, (1, code)))) for name, code in [("a", many[1:]), ("b", many)])
    assert fittest(new, old) == "b"
    assert describe([(1, many)] * PARTS_MAX) == {HOSTING: ""}
