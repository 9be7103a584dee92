"""A node with an expired certificate does not block the cluster, and rejoins after renewal."""

from __future__ import annotations

import asyncio
import contextlib
from pathlib import Path

import pytest

from ringcast import Node, NodeConfig, Seeds, Unreachable, props
from ringcast.runtime.node import instance
from ringcast.security.trust import LEEWAY
from tests.unit.runtime.links.test_certificate_renewal import SECRET, TTL, Issue, Report, limited, pass_time, unlimited
from tests.unit.runtime.places import eventually, new_cluster


@pytest.mark.parametrize("issued", [limited, unlimited])
async def test_a_node_whose_certificate_has_ended_stands_back_until_it_is_renewed(
    tmp_path: Path, issued: Issue, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(instance, "REFRESH", 0.02)
    cluster, config = new_cluster(), NodeConfig(drain_timeout=0.5)
    issued(tmp_path, cluster, TTL)
    async with Node(cluster=cluster, discovery=[], secret=SECRET.render().encode(), config=config) as member:
        seeds = [Seeds([member.address])]
        async with Node(cluster=cluster, discovery=seeds, secret=tmp_path / "secret", config=config) as guest:
            await member.wait_for_members(2, 10)
            incarnation = guest._membership.me.incarnation
            for node in (member, guest):
                pass_time(node, TTL + LEEWAY + 1)
            await eventually(lambda: [one.leaving for one in member.members] == [False, True])
            assert {await member.ref(Report, key).say() for key in range(20)} == {"said"}
            assert member.ready, "it needs no vote of a node that others do not believe"

            issued(tmp_path, cluster, 10 * TTL)
            await eventually(lambda: [one.leaving for one in member.members] == [False, False], 10)
            assert guest._membership.me.incarnation > incarnation
            async with asyncio.timeout(5):
                while True:  # others end the connections of its earlier incarnation, and what is asked on them
                    with contextlib.suppress(Unreachable):
                        assert {await guest.ref(Report, key).say() for key in range(20)} == {"said"}
                        break


@pytest.mark.slow
@pytest.mark.thorough
async def test_members_spawn_without_a_node_whose_certificate_has_ended(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(instance, "REFRESH", 0.02)
    cluster, secret = new_cluster(), SECRET.render().encode()
    unlimited(tmp_path, cluster, TTL)
    async with Node(cluster=cluster, discovery=[], secret=secret) as first:
        seeds = [Seeds([first.address])]
        async with (
            Node(cluster=cluster, discovery=seeds, secret=secret) as second,
            Node(
                cluster=cluster, discovery=seeds, secret=tmp_path / "secret", config=NodeConfig(drain_timeout=0.5)
            ) as guest,
        ):
            members = first, second
            for node in members:
                await node.wait_for_members(3, 10)
            for node in (*members, guest):
                pass_time(node, TTL + LEEWAY + 1)
            for node in members:
                await eventually(lambda node=node: sum(one.leaving for one in node.members) == 1)  # type: ignore[misc]
            async with asyncio.timeout(5):
                spawned = [await node.spawn(props(Report)) for node in members for _ in range(20)]
                assert {await actor.say() for actor in spawned} == {"said"}


async def test_spawned_actors_continue_elsewhere_before_others_close_their_connections(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(instance, "REFRESH", 0.02)
    cluster, secret = new_cluster(), SECRET.render().encode()
    unlimited(tmp_path, cluster, TTL)
    async with Node(cluster=cluster, discovery=[], secret=secret) as member:
        seeds, config = [Seeds([member.address])], NodeConfig(drain_timeout=0.5)
        async with Node(cluster=cluster, discovery=seeds, secret=tmp_path / "secret", config=config) as guest:
            await member.wait_for_members(2, 10)
            spawned = [await member.spawn(props(Report)) for _ in range(20)]
            assert guest.id in [(await member.locate(actor)).id for actor in spawned]
            pass_time(guest, TTL + LEEWAY - 1)
            await eventually(lambda: [one.leaving for one in member.members] == [False, True])
            async with asyncio.timeout(5):
                where = {guest.id}
                while where != {member.id}:  # those that the guest has not handed over yet
                    await asyncio.sleep(0)
                    where = {(await member.locate(actor)).id for actor in spawned}
                assert {await actor.say() for actor in spawned} == {"said"}
