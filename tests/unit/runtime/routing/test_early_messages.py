"""Messages that arrive before their view, or before their spawned actor, wait and keep their order."""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import AsyncIterator
from dataclasses import dataclass
from typing import Any

import pytest

from ringcast import Actor, Node, Seeds, props, submit, tell
from ringcast.discovery.member import View
from ringcast.runtime.activation.messages.envelope import Envelope
from ringcast.runtime.activation.placement.hosted_classes import HostedClass
from ringcast.runtime.links.link import PeerLink
from ringcast.runtime.node.cluster_events import ClusterEvents
from ringcast.runtime.routing import early_messages
from ringcast.runtime.transport import frames as wire
from ringcast.runtime.transport import rpc
from tests.unit.runtime.places import Place, eventually, gates, new_cluster


class Notes(Actor):
    async def note(self, number: int) -> None:
        gates.seen.append(number)


@dataclass
class Lag:
    """`owner` owns `key` in the view of `sender`, but has not installed `views` yet."""

    sender: Node
    owner: Node
    key: int
    views: list[tuple[ClusterEvents, View]]

    @property
    def link(self) -> PeerLink:
        return self.owner._parts.peers.link(self.sender.id)

    @property
    def code(self) -> int:
        return next(code for code, (_, message) in self.link.messages.items() if message.name == "note")

    async def until_received(self) -> None:
        """Wait until the owner has read all that the sender has sent."""
        await self.sender._parts.node_calls.call(self.owner.id, rpc.LOAD())

    def catch_up(self) -> None:
        for events, view in self.views:
            INSTALL(events, view)
        self.views.clear()

    def arrives(self, number: int) -> None:
        """Let the owner read a tell in this very step of the loop."""
        self.link.receive([[wire.TELL, self.code, self.key, self.sender._host.view_number, number]])


INSTALL = ClusterEvents._install


@pytest.fixture
async def lag(monkeypatch: pytest.MonkeyPatch) -> AsyncIterator[Lag]:
    """Two nodes, of which one has missed that a third has left. Leaving takes two views."""
    monkeypatch.setattr(early_messages, "HOLD", 60.0)
    async with contextlib.AsyncExitStack() as stack:
        sender = await stack.enter_async_context(Node(cluster=new_cluster(), discovery=[], hosts=[]))
        owner, leaver = [
            await stack.enter_async_context(Node(cluster=sender.cluster, discovery=[Seeds([sender.address])]))
            for _ in range(2)
        ]
        for node in sender, owner, leaver:
            await node.wait_for_members(3, 20)
        key, *_ = [key for key in range(50) if (await owner.locate(owner.ref(Notes, key))).id == leaver.id]
        lag = Lag(sender, owner, key, [])

        def install(events: ClusterEvents, view: View) -> None:
            if events._parts is owner._parts:
                lag.views.append((events, view))
            else:
                INSTALL(events, view)

        with monkeypatch.context() as patch:
            patch.setattr(ClusterEvents, "_install", install)
            await leaver.leave()
            await eventually(lambda: leaver.id not in sender._host.classes.members, 20)
            await eventually(lambda: any(view.member(leaver.id) is None for _, view in lag.views), 20)
            yield lag
        lag.catch_up()


async def test_a_message_that_follows_the_view_does_not_overtake_those_that_waited_for_it(lag: Lag) -> None:
    for number in range(3):
        await tell(lag.sender.ref(Notes, lag.key).note, number)
    await lag.until_received()
    lag.arrives(3)
    lag.catch_up()
    lag.arrives(4)
    await eventually(lambda: len(gates.seen) == 5)
    assert gates.seen == [0, 1, 2, 3, 4]
    assert lag.owner.stats()["forwarded"] == 0


async def test_a_call_that_is_cancelled_while_it_waits_for_the_view_does_not_run(lag: Lag) -> None:
    ref = lag.sender.ref(Notes, lag.key)
    await lag.until_received()
    cancelled = submit(ref.note, 0)
    await asyncio.sleep(0)
    await lag.until_received()
    cancelled.cancel()
    await eventually(lambda: bool(lag.link.cancelled))
    lag.catch_up()
    await ref.note(1)
    assert gates.seen == [1]


async def test_a_cancel_spares_a_forwarded_call_of_the_same_number(lag: Lag) -> None:
    lag.catch_up()
    await lag.sender.ref(Notes, lag.key).note(0)
    forwarded: list[Any] = [[1], {}, [], None, lag.owner.id, 1, None]
    lag.link.receive([[wire.CANCEL, 10**9, lag.code, lag.key, False]])
    lag.link.receive([[wire.REQUEST_X, 10**9, lag.code, lag.key, None, 0, forwarded]])
    await eventually(lambda: gates.seen == [0, 1])


async def test_a_message_is_forwarded_if_its_view_does_not_come(lag: Lag, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(early_messages, "HOLD", 0.01)
    await tell(lag.sender.ref(Notes, lag.key).note, 0)
    await eventually(lambda: lag.owner.stats()["forwarded"] > 0)  # the node that has left may send it back


async def test_a_spawned_actor_first_gets_the_messages_that_waited_for_it(
    here: Place, monkeypatch: pytest.MonkeyPatch
) -> None:
    parts, start = here.node._parts, type(here.node._parts.supervision.hosting)._create_cell

    def start_between_messages(spawner: Any, actor_class: HostedClass, key: Any, spawn_state: Any) -> Any:
        def arrives(number: int) -> None:
            envelope = Envelope(actor_class.actor.messages["note"], [number])
            parts.incoming._place(None, actor_class, key, envelope, 0, 0, None)

        arrives(0)
        cell = start(spawner, actor_class, key, spawn_state)
        arrives(1)
        return cell

    monkeypatch.setattr(type(parts.supervision.hosting), "_create_cell", start_between_messages)
    await here.node.spawn(props(Notes))
    await eventually(lambda: len(gates.seen) == 2)
    assert gates.seen == [0, 1]
