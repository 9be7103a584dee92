"""What `status` and `doctor` say about who decides, about losses, and about a node that stands by."""

from __future__ import annotations

import asyncio
import contextlib
import json
from pathlib import Path
from typing import Any

import pytest

from ringcast import Node, Seeds
from ringcast.discovery.features import CONTINUES, DECIDER, WITHOUT_STORE
from ringcast.discovery.member import Member, View
from ringcast.runtime.cli.survival import statements
from ringcast.runtime.reports.decider import decider_of, standing_of
from tests.members import real
from tests.servers import free_port
from tests.unit.runtime.cli.beside_nodes import invoke
from tests.unit.runtime.http.web_client import get
from tests.unit.runtime.places import new_cluster

FEATURES = {"majority": {}, "store": {DECIDER: "5.0"}, "join": {DECIDER: "5.0"}, "gateway": {DECIDER: WITHOUT_STORE}}
FEATURES["continue"] = {CONTINUES: "5.0"}


def answers(*kinds: str) -> list[dict[str, Any]]:
    """Return the answers of members with the ids 0, 1, …, each on a machine of its own."""
    members = [real(Member(f"{at}", f"host{at}:7400", features=FEATURES[kind])) for at, kind in enumerate(kinds)]
    view = View("lineage", 3, tuple(members))
    shared = {"ready": True, "view": {"number": 3}, "members": [{"id": member.id} for member in members]}
    return [
        {"id": member.id, **shared, "standing": standing_of(view, may_found=kind != "join")}
        for member, kind in zip(members, kinds, strict=True)
    ]


@pytest.mark.parametrize(
    ("kinds", "decides", "survived"),
    [
        ("majority majority", "majority", [False, False]),
        ("majority majority majority", "majority", [True, True, True]),
        ("store majority", "majority", [False, False]),
        ("continue continue", "continue", [True, True]),
        ("continue majority", "majority", [False, False]),
        ("store", "store", [False]),
        ("store store", "store", [True, True]),
        ("store join", "store", [False, True]),
        ("store join join", "store", [True, True, True]),
        ("store gateway gateway", "store", [False, True, True]),
    ],
)
def test_each_loss_is_judged_by_who_decides(kinds: str, decides: str, survived: list[bool]) -> None:
    found = decider_of(answers(*kinds.split()))
    assert (found["decides"], [loss["survived"] for loss in found["losses"]]) == (decides, survived)
    advised = [one for one in statements(found) if one.about == "losses" and one.todo]
    assert bool(advised) == (len(survived) > 1 and not all(survived))


def test_a_member_behind_a_firewall_is_not_taken_for_one_that_only_joins() -> None:
    reached, other = answers("continue", "continue")
    assert not any(one.todo for one in statements(decider_of([reached])))
    other["standing"]["may_found"] = False
    assert any("bootstrap='join'" in one.todo for one in statements(decider_of([reached, other])))


def test_a_machine_that_is_off_comes_before_any_other_advice() -> None:
    two_of_three = answers("majority", "majority")
    [advice] = [one.todo for one in statements(decider_of(two_of_three)) if one.todo]
    assert advice.startswith("start any machine that is off")
    two_of_three[0]["standing"]["expect"] = 3
    first, *others = statements(decider_of(two_of_three))
    assert first.found == "only 2 running, which is fewer than expect=3"
    assert not any("continue" in one.todo for one in (first, *others))


@pytest.mark.slow
async def test_the_commands_say_that_members_are_missing_and_succeed(options: dict[str, Any]) -> None:
    options |= {"expect": 3}
    seed = f"127.0.0.1:{free_port()}"
    nodes = [Node(discovery=[Seeds([seed])], **options | {"listen": listen}) for listen in (seed, "127.0.0.1:0")]
    async with contextlib.AsyncExitStack() as stack:
        await asyncio.gather(*map(stack.enter_async_context, nodes))
        await nodes[0].wait_for_members(2, 30)
        for command in ("status", "doctor"):
            code, text = await said(nodes[0], options, command)
            assert code == 0
            assert "only 2 running, which is fewer than expect=3" in text
        assert "run `ringcast status`" in text
        code, text = await said(nodes[0], options, "top", "--once")
        assert code == 0
        assert "Only 2 members running, fewer than expect=3" in text


def test_status_says_whether_both_sides_of_a_split_go_on() -> None:
    [all_have_it, *_] = statements(decider_of(answers("continue", "continue")))
    assert 'split_brain="continue"' in all_have_it.found
    [one_lacks_it, *_] = statements(decider_of(answers("continue", "majority")))
    assert one_lacks_it.found.endswith("only some members would continue; not 1")


@pytest.mark.parametrize("command", ["status", "doctor"])
async def test_a_command_says_that_a_node_is_too_old(
    options: dict[str, Any], command: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("ringcast.runtime.node.node_requests.PROTOCOL", (1, 1))
    async with Node(discovery=[], **options) as node:
        words = ["--node", node.address, "--cluster", options["cluster"], "--secret", options["secret"]]
        words += ["--interface", "127.0.0.1", "--seconds", "0"] if command == "doctor" else []
        done = await invoke(command, *words, "--timeout", "20", COLUMNS="1000")
    assert done.exit_code != 0
    assert "too old for the commands" in done.stdout + done.error


@pytest.fixture
async def options(tmp_path: Path) -> dict[str, Any]:
    await invoke("secret", "new", tmp_path / "secret")
    return {"cluster": new_cluster(), "secret": tmp_path / "secret", "store": f"sqlite:///{tmp_path}/state"}


async def said(node: Node, options: dict[str, Any], command: str, *more: str) -> tuple[object, str]:
    words = ["--node", node.address, "--cluster", options["cluster"], "--secret", options["secret"], "--timeout", "20"]
    words += ["--interface", "127.0.0.1", "--seconds", "0"] if command == "doctor" else []
    done = await invoke(command, *words, *more, COLUMNS="1000")
    return done.exit_code, done.stdout


@pytest.mark.slow
async def test_the_member_that_keeps_the_store_from_deciding_is_named(options: dict[str, Any]) -> None:
    async with Node(discovery=[], split_brain="store", **options) as one:
        async with Node(discovery=[Seeds([one.address])], **options) as other:
            await one.wait_for_members(2, 30)
            for command in ("status", "doctor"):
                code, text = await said(one, options, command)
                assert code == 0
                assert f"only some members ask for the store; not {other.id}" in text
                assert "on one machine (127.0.0.1)" in text
            found = json.loads((await said(other, options, "status", "--json"))[1])
            assert (found["decides"], found["not_asking"]) == ("majority", [other.id])
        assert "who decides: the store" in (await said(one, options, "status"))[1]


@pytest.mark.slow
async def test_a_node_that_stands_by_says_for_whom(options: dict[str, Any]) -> None:
    options |= {"discovery": [], "split_brain": "store"}
    nowhere = f"127.0.0.1:{free_port()}"
    async with Node(advertise=nowhere, **options), Node(http="127.0.0.1:0", **options) as waiting:
        code, text = await said(waiting, options, "status")
        assert code == 1
        assert f"at {nowhere}: none of them answers" in text
        assert "only a node that stands by" in text
        found = json.loads((await said(waiting, options, "status", "--json"))[1])
        assert (found["decides"], found["nodes"][0]["stands_by"]) == (None, True)
        code, text = await said(waiting, options, "doctor")
        assert code == 0
        assert "answers, and stands by" in text
        assert "store" in (await get(waiting.http_address, "/readyz?verbose")).text
        assert (await get(waiting.http_address, "/metrics")).by_node("takeovers_total") == {waiting.id: 0}
