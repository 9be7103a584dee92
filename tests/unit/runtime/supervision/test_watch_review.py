"""The watches on a node's actors are checked against a view in slices, while new ones arrive."""

from __future__ import annotations

from unittest import mock

from ringcast import Node


async def test_a_review_spares_the_watch_of_a_node_that_has_joined_in_a_later_view() -> None:
    async with Node(discovery=[], hosts=[]) as node:
        host, watched = node._parts.host, node._parts.lifecycle.watched
        assert host.kinds.view is not None
        await watched._on_watch("Target", 0, "newcomer", 1, ["newcomer", 1])
        await watched._on_watch("Target", 0, "lost", 1, None)
        with mock.patch.object(host, "run_in_slices") as postponed:
            watched.view_changed(host.kinds.view)
        await watched._on_watch("Target", 0, "newcomer", 2, ["newcomer", 2])
        list(postponed.call_args.args[0])
        assert list(watched._watchers.get(("Target", 0), ())) == [("newcomer", 2)]
        watched.view_changed(host.kinds.view)
        assert not watched._watchers
