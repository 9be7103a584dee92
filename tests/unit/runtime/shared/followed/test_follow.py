"""`follow` on simulated nodes: each committed item arrives once and in order, and no removed item does."""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import Sequence
from dataclasses import dataclass
from typing import Any

import pytest

from ringcast import (
    NOT_SENT,
    Actor,
    After,
    DurableActor,
    Inbox,
    Node,
    NodeConfig,
    NodeStopped,
    StoreError,
    handler,
    props,
    stored_dict,
    stored_list,
)
from ringcast.runtime.shared.followed import extents
from ringcast.runtime.shared.followed.announcements import ListAnnouncer
from ringcast.runtime.stores import Outcome, Row, Write, Written
from ringcast.testing import Cluster, ClusterNode, cluster, simulated
from tests.fake_tables import FakeTables

from ..one_node import on_one_node

HOSTS = [__name__]
tables = FakeTables[int]()
activations: list[str] = []


class Room(DurableActor[str], name="follow.Room", idle_after=5):
    history = stored_list(int, followed=True)
    files = stored_list(bytes, followed=True)
    private = stored_list(int)
    notes = stored_dict(str, int)

    async def on_start(self) -> None:
        activations.append(self.context.key)

    async def say(self, *numbers: int) -> None:
        await self.history.extend(numbers)

    async def upload(self, *files: bytes) -> None:
        await self.files.extend(files)

    async def describe(self, text: str) -> None:
        self.state = text

    async def say_and_fail(self, number: int) -> None:
        await self.history.append(number)
        await asyncio.sleep(1)
        raise KeyError(number)

    async def say_save_and_fail(self, number: int) -> None:
        await self.history.append(number)
        await self.context.save()
        await self.say_and_fail(-number)

    @handler(shares_commit=True)
    async def say_if_even(self, number: int) -> None:
        await self.history.append(number)
        if number % 10 == 0:
            await asyncio.sleep(0.05)  # The turns before it are written while it runs.
        if number % 2:
            raise KeyError(number)

    async def book(self, number: int) -> None:
        session: Any = await self.context.transaction(tables)
        session.add(number)
        await self.history.append(number)

    async def trim(self, keep: int) -> None:
        await self.history.trim(keep)

    async def restart(self, *numbers: int) -> None:
        await self.history.clear()
        await self.history.extend(numbers)

    async def close(self) -> None:
        await self.context.delete_state()

    async def remind(self) -> None:
        await self.context.remind("later", After(3000), self.close)


class BriefRoom(Room, name="follow.BriefRoom", expire_after=20):
    pass


@dataclass
class Line:
    text: str


class Notes(DurableActor[None], name="follow.Notes"):
    lines = stored_list(Line, followed=True)

    async def add(self, text: str) -> None:
        await self.lines.append(Line(text))


class Screen(Actor):
    async def first_two(self, room: Room) -> list[int]:
        async with self.context.follow(room, Room.history) as lines:
            return [await anext(lines), await anext(lines)]


class Reader:
    """Follows the lobby's history on a node, and reads only when it is told to."""

    def __init__(self, on: ClusterNode, inbox: Inbox[Any]) -> None:
        self.on = on
        self.inbox = inbox

    async def take(self, count: int, within: float = 0.3) -> list[Any]:
        async def take(node: Node) -> list[Any]:
            async with asyncio.timeout(within):
                return [await anext(self.inbox) for _ in range(count)]

        return await self.on.run(take)

    async def expect_nothing(self, seconds: float = 40) -> None:
        with pytest.raises(TimeoutError):
            assert await self.take(1, seconds) == []


async def follow(on: ClusterNode, cls: type[Room] = Room, items: Any = Room.history, **options: Any) -> Reader:
    inbox = await on.run(lambda node: node.follow(node.ref(cls, "lobby"), items, **options).__aenter__())
    return Reader(on, inbox)


async def lobby(c: Cluster, cls: type[Room] = Room) -> tuple[Room, ClusterNode, ClusterNode]:
    """Return the room, its node, and another node. The checks that follow a new view are over by then."""
    await asyncio.sleep(16)
    host = c.owner(c.ref(cls, "lobby"))
    other = next(node for node in c.nodes if node is not host)
    return other.ref(cls, "lobby"), host, other


def lose_announcements(monkeypatch: pytest.MonkeyPatch) -> None:
    def lose(*args: object) -> None:
        pass

    monkeypatch.setattr(ListAnnouncer, "_send", lose)


def spy_on_reads(c: Cluster, monkeypatch: pytest.MonkeyPatch, method: str) -> list[Any]:
    """Return a list that collects the results of one of the store's methods."""
    results: list[Any] = []
    read = getattr(c.sim.store, method)

    async def spy(*args: Any) -> Any:
        results.append(await read(*args))
        return results[-1]

    monkeypatch.setattr(c.sim.store, method, spy)
    return results


# ---- where a reader starts ----


@simulated
async def test_readers_on_every_node_get_old_and_new_items() -> None:
    async with cluster(3, hosts=HOSTS) as c:
        room, _, _ = await lobby(c)
        early = [await follow(node) for node in c.nodes]
        await room.say(1, 2)
        late = [await follow(node) for node in c.nodes]
        await room.say(3)
        for reader in early + late:
            assert await reader.take(3) == [1, 2, 3]
            assert reader.inbox.missed == 0
        assert len({reader.inbox.position for reader in early + late}) == 1
        await early[0].expect_nothing()


@simulated
async def test_last_and_after_choose_the_first_item() -> None:
    async with cluster(2, hosts=HOSTS) as c:
        room, host, other = await lobby(c)
        before_any = (await follow(host)).inbox.position
        await room.say(*range(10))
        reader = await follow(host, last=3)
        at_start = reader.inbox.position
        assert await reader.take(1) == [7]
        assert await (await follow(other, after=reader.inbox.position, last=9)).take(2) == [8, 9]
        assert await (await follow(other, after=at_start)).take(1) == [7]
        assert await (await follow(other, after=before_any, last=1)).take(1) == [0]
        assert await (await follow(other, after="", last=1)).take(1) == [9]
        assert await (await follow(other, last=10**30)).take(1) == [0]
        only_new = await follow(other, last=0)
        await room.say(10)
        assert await only_new.take(1) == [10]


@simulated
async def test_a_position_survives_a_trim_and_starts_over_after_a_clear() -> None:
    async with cluster(2, hosts=HOSTS) as c:
        room, host, other = await lobby(c)
        await room.say(*range(10))
        first = await follow(host)
        await first.take(4)
        position = first.inbox.position
        await room.trim(8)
        reader = await follow(other, after=position)
        assert (await reader.take(1), reader.inbox.missed) == ([4], 0)
        await room.trim(3)
        reader = await follow(other, after=position)
        assert (await reader.take(1), reader.inbox.missed) == ([7], 3)
        await room.restart(*range(20, 30))
        reader = await follow(other, after=position, last=1)
        assert (await reader.take(1), reader.inbox.missed) == ([20], 0)


@simulated
async def test_a_made_up_position_neither_blocks_a_reader_nor_opens_another_list() -> None:
    async with cluster(1, hosts=HOSTS) as c:
        room = c.ref(Room, "lobby")
        await room.say(1)
        await room.upload(b"secret")
        list_id = (await follow(c.node(0))).inbox.position.partition("-")[0]
        far_ahead = await follow(c.node(0), after=f"{list_id}-99999999999999")
        of_other_list = await follow(c.node(0), after=(await follow(c.node(0), items=Room.files)).inbox.position)
        await room.say(2)
        assert await far_ahead.take(1) == [2]
        assert await of_other_list.take(2) == [1, 2]


@on_one_node
async def test_wrong_arguments_raise_at_once(node: Node) -> None:
    room = node.ref(Room, "lobby")
    follow: Any = node.follow
    with pytest.raises(TypeError, match="followed=True"):
        follow(room, Room.private)
    for items in (Room.notes, Notes.lines, "history", None):
        with pytest.raises(TypeError, match="stored_list of the actor's class"):
            follow(room, items)
    for ref in (node.ref(Screen, 1), await node.spawn(props(Room)), "lobby"):
        with pytest.raises(TypeError):
            follow(ref, Room.history)
    for after in ("x", "5", "-", "--1", "-1\n", "-\N{ARABIC-INDIC DIGIT ONE}", "-" + "9" * 5000, 0, 7, b"-1", ["-1"]):
        with pytest.raises(ValueError, match="position"):
            follow(room, Room.history, after=after)
    for last in (-1, 1.0, True, "5"):
        with pytest.raises(ValueError, match="last="):
            follow(room, Room.history, last=last)
    with pytest.raises(TypeError, match="True or False"):
        stored_list(int, followed="yes")  # type: ignore[call-overload]

    inbox = node.follow(room, Room.history)
    with pytest.raises(RuntimeError, match="async with"):
        await anext(inbox)
    async with inbox:
        with pytest.raises(RuntimeError, match="only once"):
            await inbox.__aenter__()


# ---- only what is committed ----


@simulated
async def test_items_of_a_failed_turn_are_not_delivered() -> None:
    async with cluster(2, hosts=HOSTS) as c:
        room, _, other = await lobby(c)
        reader = await follow(other)
        await room.say(1)
        with pytest.raises(KeyError):
            await room.say_and_fail(2)
        with pytest.raises(KeyError):
            await room.say_save_and_fail(3)
        await room.say(4)
        assert await reader.take(3) == [1, 3, 4]


@simulated
async def test_turns_that_share_a_commit(monkeypatch: pytest.MonkeyPatch) -> None:
    async with cluster(2, hosts=HOSTS) as c:
        room, _, other = await lobby(c)
        await room.say(-2)
        reader = await follow(other)
        await reader.take(1)
        await asyncio.sleep(0.5)
        pages = spy_on_reads(c, monkeypatch, "items")
        await c.degrade_store(delay=0.01)
        writes_before = c.sim.store.rows.writes
        await asyncio.gather(*map(room.say_if_even, range(100)), return_exceptions=True)
        assert c.sim.store.rows.writes - writes_before < 30
        assert await reader.take(50) == list(range(0, 100, 2))
        assert pages == []


@simulated
async def test_turns_in_a_transaction_of_the_application() -> None:
    def refuse_two(rows: list[int]) -> None:
        if 2 in rows:
            raise ValueError("a deferred constraint")

    tables.check = refuse_two
    async with cluster(2, hosts=HOSTS) as c:
        room, _, other = await lobby(c)
        reader = await follow(other)
        for number in (1, 2, 3):
            with contextlib.suppress(ValueError, StoreError):
                await room.book(number)
        assert await reader.take(2, within=2) == [1, 3]


@on_one_node
async def test_each_reader_gets_its_own_copy_and_can_pass_an_item_that_does_not_load(node: Node) -> None:
    notes = node.ref(Notes, 1)
    for text in "abc":
        await notes.add(text)
    store: Any = node._parts.store.unopened()
    row = '["follow.Notes",1]'
    [(second_key, _)] = (await store.items(row, "", 3))[1:2]
    claimed = (await store.read_rows([row], "-"))[0]
    damage = Write(
        row, claimed.ver, bytes(16), claimed.schema, claimed.payload, items=((second_key, b"\x93\x01\x05\xc0"),)
    )
    await store.write(damage)

    async with node.follow(notes, Notes.lines) as one, node.follow(notes, Notes.lines) as two:
        (await anext(one)).text = "changed"
        assert await anext(two) == Line("a")
        with pytest.raises(StoreError, match="does not load"):
            await anext(one)
        assert await anext(one) == Line("c")


# ---- what a reader costs ----


@simulated
async def test_reading_activates_nothing_and_passes_no_middleware() -> None:
    calls: list[object] = []

    async def note(call: Any, proceed: Any) -> Any:
        calls.append(call)
        return await proceed()

    async with cluster(2, hosts=HOSTS, middleware=[note]) as c:
        room, host, other = await lobby(c)
        await room.say(1)
        await asyncio.sleep(20)
        activations.clear()
        calls.clear()
        reader = await follow(other)
        on_host = await follow(host)
        assert await reader.take(1) == await on_host.take(1) == [1]
        await reader.expect_nothing()
        assert (activations, calls) == ([], [])

        waiting = asyncio.ensure_future(host.run(lambda node: anext(on_host.inbox, "ended")))
        began = c.now
        await c.leave(host)
        assert c.now - began < 3
        assert await waiting == "ended"
        await room.say(2)
        assert await reader.take(1, within=2) == [2]


@simulated
async def test_a_stalled_reader_loses_nothing_and_holds_one_page(monkeypatch: pytest.MonkeyPatch) -> None:
    async with cluster(2, hosts=HOSTS) as c:
        room, _, other = await lobby(c)
        stalled = await follow(other)
        live = await follow(other)
        for start in range(0, 2000, 100):
            await room.say(*range(start, start + 100))
            assert await live.take(100) == list(range(start, start + 100))
        await room.say(*range(2000, 3000))  # This is too much for one announcement.
        pages = spy_on_reads(c, monkeypatch, "items")
        assert await stalled.take(1) == [0]
        assert list(map(len, pages)) == [256]
        assert await stalled.take(2999) == list(range(1, 3000))
        assert await live.take(1000) == list(range(2000, 3000))
        assert stalled.inbox.missed == 0


@simulated
async def test_large_items_are_read_a_few_at_a_time(monkeypatch: pytest.MonkeyPatch) -> None:
    async with cluster(1, hosts=HOSTS) as c:
        files = [bytes([number]) * 300_000 for number in range(3)]
        reader = await follow(c.node(0), items=Room.files)
        for data in files:
            await c.ref(Room, "lobby").upload(data)
        pages = spy_on_reads(c, monkeypatch, "items")
        assert await reader.take(3) == files
        assert list(map(len, pages)) == [1, 1, 1]


@simulated
async def test_one_large_item_does_not_make_all_later_pages_short(monkeypatch: pytest.MonkeyPatch) -> None:
    async with cluster(1, hosts=HOSTS) as c:
        files = [bytes(200_000), *(b"%d" % number for number in range(400))]
        await c.ref(Room, "lobby").upload(*files)
        pages = spy_on_reads(c, monkeypatch, "items")
        reader = await follow(c.node(0), items=Room.files)
        assert await reader.take(len(files)) == files
        assert list(map(len, pages)) == [1, 1, 83, 83, 83, 83, 67]


@simulated
async def test_large_items_behind_small_ones_make_no_page_exceed_16_mib(monkeypatch: pytest.MonkeyPatch) -> None:
    async with cluster(1, hosts=HOSTS) as c:
        files = [b"small", *(bytes([number]) * 3_000_000 for number in range(7))]
        for data in files:
            await c.ref(Room, "lobby").upload(data)
        pages = spy_on_reads(c, monkeypatch, "items")
        reader = await follow(c.node(0), items=Room.files)
        assert await reader.take(len(files)) == files
        assert list(map(len, pages)) == [1, 5, 1, 1]


@simulated
async def test_many_readers_share_their_reads_and_leave_nothing(monkeypatch: pytest.MonkeyPatch) -> None:
    async def read_last_50(node: Node) -> list[int]:
        async with node.follow(node.ref(Room, "lobby"), Room.history, last=50) as lines:
            return [await anext(lines) for _ in range(50)]

    async def crowd(node: Node) -> list[list[int]]:
        return await asyncio.gather(*(read_last_50(node) for _ in range(200)))

    async with cluster(2, hosts=HOSTS) as c:
        room, _, other = await lobby(c)
        await room.say(*range(100))
        checks = spy_on_reads(c, monkeypatch, "read_row_starts")
        pages = spy_on_reads(c, monkeypatch, "items")
        assert await other.run(crowd) == [list(range(50, 100))] * 200
        await asyncio.sleep(60)
        assert len(checks) <= 3
        assert len(pages) == 1
        assert other.node._shared.snapshot()["followed_lists"] == []


@simulated
async def test_quiet_lists_are_checked_in_batches_without_their_states(monkeypatch: pytest.MonkeyPatch) -> None:
    async def follow_all(node: Node) -> None:
        for key in range(150):
            await node.follow(node.ref(Room, key), Room.history).__aenter__()

    async with cluster(1, hosts=HOSTS) as c:
        await c.ref(Room, 0).say(1)
        await c.ref(Room, 0).describe("x" * 100_000)
        await c.node(0).run(follow_all)
        await asyncio.sleep(1)
        checks: list[Sequence[Row]] = spy_on_reads(c, monkeypatch, "read_row_starts")
        await asyncio.sleep(30)
        assert len(checks) == 2
        assert [len(row.payload or b"") for rows in checks for row in rows] == [2048]
        usage = c.node(0).node._shared.snapshot()
        assert usage["followed_lists"] == [{"name": "follow.Room.history", "readers": 150}]
        assert usage["topics"] == []


@simulated
async def test_a_store_that_reads_only_whole_rows_is_followed_too(monkeypatch: pytest.MonkeyPatch) -> None:
    async with cluster(1, hosts=HOSTS) as c:
        monkeypatch.delattr(type(c.sim.store), "read_row_starts")
        reads = spy_on_reads(c, monkeypatch, "read_rows")
        await c.ref(Room, "lobby").say(1)
        await c.ref(Room, "lobby").describe("x" * 10_000)
        assert await (await follow(c.node(0))).take(1) == [1]
        assert len(reads[-1][0].payload) > 10_000


@simulated
async def test_a_head_that_is_longer_than_the_start_of_its_row(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(extents, "START_BYTES", 100)
    async with cluster(1, hosts=HOSTS) as c:
        await c.ref(Room, "lobby").say(1)
        assert await (await follow(c.node(0))).take(1) == [1]


@simulated
async def test_an_actor_follows_another() -> None:
    async with cluster(2, hosts=HOSTS) as c:
        room = c.ref(Room, "lobby")
        await room.say(1)
        reading = asyncio.ensure_future(c.ref(Screen, 1).first_two(room))
        await room.say(2)
        assert await reading == [1, 2]


# ---- lost announcements ----


@simulated
async def test_a_gap_is_filled_at_once_and_a_lost_last_item_within_30_seconds(monkeypatch: pytest.MonkeyPatch) -> None:
    async with cluster(2, hosts=HOSTS) as c:
        room, _, other = await lobby(c)
        await room.say(1)
        reader = await follow(other)
        await asyncio.sleep(1)
        with monkeypatch.context() as patch:
            lose_announcements(patch)
            await room.say(2)
        await room.say(3)
        assert await reader.take(3) == [1, 2, 3]
        lose_announcements(monkeypatch)
        await room.say(4)
        assert await reader.take(1, within=30) == [4]


@simulated
async def test_the_last_commit_of_a_killed_node_arrives_with_the_next_view(monkeypatch: pytest.MonkeyPatch) -> None:
    async with cluster(3, hosts=HOSTS) as c:
        room, host, other = await lobby(c)
        await room.say(1)
        reader = await follow(other)
        await asyncio.sleep(1)
        lose_announcements(monkeypatch)
        await room.say(2)
        await c.kill(host)
        assert await c.settled() < 20
        assert await reader.take(2) == [1, 2]


@pytest.mark.parametrize("delay", [0, 4])
@simulated
async def test_a_save_without_an_answer_arrives(monkeypatch: pytest.MonkeyPatch, delay: float) -> None:
    async with cluster(2, hosts=HOSTS, config=NodeConfig(store_timeout=1)) as c:
        room, _, other = await lobby(c)
        await room.say(1)
        reader = await follow(other)
        assert await reader.take(1) == [1]
        lost: list[Write] = []

        async def lose(write: Write) -> Written:
            lost.append(write)
            if not delay:
                await c.sim.store._write(write)
            return Written(Outcome.UNKNOWN, "no answer")

        async def refuse(claim: object) -> None:  # A new claim would fence the late write.
            raise StoreError("no claims", certainty=NOT_SENT)

        with monkeypatch.context() as patch:
            monkeypatch.setattr(c.sim.store, "claim", refuse)
            patch.setattr(c.sim.store, "write", lose)
            with pytest.raises(StoreError):
                await room.say(2)
        await asyncio.sleep(delay)
        await c.sim.store._write(lost[0])
        assert await reader.take(1, within=delay + 0.3) == [2]


@simulated
async def test_a_reader_outlasts_an_outage_of_the_store_but_cannot_start_in_it() -> None:
    async with cluster(2, hosts=HOSTS) as c:
        room, _, other = await lobby(c)
        await room.say(1, 2)
        reader = await follow(other)
        await c.cut_store(other)
        await reader.expect_nothing(5)
        with pytest.raises(StoreError, match="unreachable") as raised:
            await follow(other)
        assert raised.value.is_transient
        await c.heal_store()
        assert await reader.take(2, within=2) == [1, 2]


@simulated
async def test_a_stopped_node_refuses_new_readers() -> None:
    async def leave_and_follow(node: Node) -> None:
        room = node.ref(Room, "lobby")
        await node.__aexit__(None, None, None)
        with pytest.raises(NodeStopped):
            await node.follow(room, Room.history).__aenter__()

    async with cluster(1, hosts=HOSTS) as c:
        await c.node(0).run(leave_and_follow)
        await c.kill(0)


# ---- removed items ----


async def reader_with_cached_items(room: Room, on: ClusterNode, cls: type[Room] = Room) -> Reader:
    """Return a reader that has taken item 0, and whose node has 1 to 4 in memory."""
    await room.say(*range(5))
    reader = await follow(on, cls)
    assert await reader.take(1) == [0]
    await asyncio.sleep(0.2)
    return reader


@simulated
async def test_trimmed_items_count_as_missed_even_if_they_are_cached() -> None:
    async with cluster(2, hosts=HOSTS) as c:
        room, _, other = await lobby(c)
        reader = await reader_with_cached_items(room, other)
        counts: list[int] = []
        reader.inbox.on_missed = counts.append
        await room.trim(2)
        await asyncio.sleep(0.05)
        assert await reader.take(1) == [3]
        await room.restart(10)
        await asyncio.sleep(0.05)
        assert await reader.take(1) == [10]
        assert (counts, reader.inbox.missed) == ([2, 1], 3)


@simulated
async def test_an_error_of_on_missed_reaches_the_reader_and_skips_nothing() -> None:
    async with cluster(2, hosts=HOSTS) as c:
        room, _, other = await lobby(c)
        reader = await reader_with_cached_items(room, other)
        reader.inbox.on_missed = lambda count: count / 0
        await room.trim(2)
        await asyncio.sleep(0.05)
        with pytest.raises(ZeroDivisionError):
            await reader.take(1)
        assert await reader.take(1) == [3]


@pytest.mark.parametrize("is_announced", [True, False])
@pytest.mark.parametrize("way", ["erase", "delete_state", "clear"])
@simulated
async def test_deleted_items_are_not_delivered(monkeypatch: pytest.MonkeyPatch, way: str, is_announced: bool) -> None:
    async with cluster(2, hosts=HOSTS) as c:
        room, _, other = await lobby(c)
        reader = await reader_with_cached_items(room, other)
        with monkeypatch.context() as patch:
            if not is_announced:
                lose_announcements(patch)
            await {"erase": lambda: other.erase(room), "delete_state": room.close, "clear": room.restart}[way]()
        newcomer = await follow(other) if is_announced else reader
        await asyncio.sleep(0.05 if is_announced else 1)
        await reader.expect_nothing()
        assert reader.inbox.missed == 4
        await room.say(7)
        assert await newcomer.take(1) == [7]


@simulated
async def test_an_erasure_is_announced() -> None:
    async with cluster(2, hosts=HOSTS) as c:
        room, _, other = await lobby(c)
        reader = await reader_with_cached_items(room, other)
        await other.erase(room)
        await reader.expect_nothing()


@simulated
async def test_a_node_that_is_cut_off_stops_delivering_from_its_cache() -> None:
    async with cluster(3, hosts=HOSTS) as c:
        room, host, other = await lobby(c)
        reader = await reader_with_cached_items(room, other)
        await c.partition([other], [node for node in c.nodes if node is not other])
        await c.cut_store(other)
        await asyncio.sleep(1)
        await reader.expect_nothing()
        await host.erase(host.ref(Room, "lobby"))
        await c.heal()
        await c.heal_store()
        await reader.expect_nothing()


@pytest.mark.parametrize("has_reminder", [False, True])
@simulated
async def test_expired_items_are_not_delivered_even_before_they_are_deleted(has_reminder: bool) -> None:
    async with cluster(1, hosts=HOSTS) as c:
        web = await c.add(hosts=[])
        await c.settled()
        room = web.ref(BriefRoom, "lobby")
        await room.describe("x" * 10_000)
        if has_reminder:  # It keeps the state from expiring.
            await room.remind()
        reader = await reader_with_cached_items(room, web, BriefRoom)
        await c.leave(0)  # Now no node can delete the state.
        assert await reader.take(1, within=2) == [1]
        await asyncio.sleep(25)
        newcomer = await follow(web, BriefRoom)
        if has_reminder:
            assert (await reader.take(1), await newcomer.take(1)) == ([2], [0])
        else:
            await reader.expect_nothing()
            await newcomer.expect_nothing()


@simulated
async def test_a_reader_passes_items_that_were_deleted_behind_the_actors_back() -> None:
    async with cluster(1, hosts=HOSTS) as c:
        await c.ref(Room, "lobby").say(1, 2, 3)
        row = '["follow.Room","lobby"]'
        key, value = (await c.sim.store.items(row, "", 3))[1]
        await c.sim.store.remove_items([(row, key, value)])
        reader = await follow(c.node(0))
        assert (await reader.take(2), reader.inbox.missed) == ([1, 3], 1)
