"""The watches on a node's actors are checked against each view, while new ones arrive."""

from __future__ import annotations

import asyncio
from dataclasses import replace

import pytest

from ringcast import Member, Node, NodeConfig, Unreachable


async def test_a_review_spares_the_watch_of_a_node_that_has_joined_in_a_later_view() -> None:
    async with Node(discovery=[], hosts=[]) as node:
        host, watched, first = node._parts.host, node._parts.supervision.watched, node.view

        async def install(*others: Member) -> None:
            host.classes.install(view := replace(first, members=(*first.members, *others)))
            host.view_installed()
            watched.view_changed(view)
            for _ in range(5):
                await asyncio.sleep(0)

        watching = asyncio.create_task(watched._on_watch("Target", 0, "newcomer", 1, ["newcomer", 2]))
        for earlier in ([], [Member("newcomer", "newcomer:1", incarnation=1)], []):
            await install(*earlier)
        await install(Member("newcomer", "newcomer:1", incarnation=2))
        assert await watching is None
        assert list(watched._watchers["Target", 0]) == [("newcomer", 1)]
        await install()
        assert not watched._watchers


async def test_a_watch_from_a_node_that_never_joins_is_refused() -> None:
    async with Node(discovery=[], hosts=[], config=NodeConfig(ask_timeout=0.05)) as node:
        with pytest.raises(Unreachable, match="does not know node stranger"):
            await node._parts.supervision.watched._on_watch("Target", 0, "stranger", 1, None)
