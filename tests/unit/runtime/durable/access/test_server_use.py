"""Probing for the users of a server store, in virtual time: live nodes answer, and dead ones cause one wait only."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager
from dataclasses import replace
from functools import partial

import pytest

from ringcast import StoreError
from ringcast.runtime.durable.access.file_locks import InUseError
from ringcast.runtime.durable.access.server_use import ANSWER_TIMEOUT, ROW, ServerUse, answer_probes
from ringcast.runtime.durable.access.store_use import begin_use
from ringcast.runtime.durable.access.store_user import AROUND, BY_NAME, NOBODY, StoreUser
from ringcast.runtime.durable.rows.row_names import row_id
from ringcast.runtime.stores import MemoryStore
from ringcast.runtime.stores.versions import RowVersions
from ringcast.testing import simulated

SHOP = StoreUser("one", "shop", ("t1",), AROUND)
OTHER = StoreUser("two", "other", ("t2",), AROUND)


class Server(MemoryStore):
    """A store that has `RowVersions`, as those on servers do."""

    def __init__(self) -> None:
        super().__init__()
        self.versions = RowVersions(self._read_versions)

    async def _read_versions(self, ids: list[str]) -> dict[str, int]:
        return {id: self._rows[id].ver for id in ids}


def use_of(store: MemoryStore, user: StoreUser) -> ServerUse:
    return ServerUse(store, lambda: user, lambda: True)


@asynccontextmanager
async def using(store: MemoryStore, user: StoreUser) -> AsyncIterator[ServerUse]:
    """Use the store and never deregister, like a node that is killed."""
    made = use_of(store, user)
    await made.take()
    keeping = asyncio.create_task(answer_probes(store, [made]))
    yield made
    keeping.cancel()


async def seconds(made: ServerUse) -> float:
    loop = asyncio.get_running_loop()
    began = loop.time()
    await made.take()
    return loop.time() - began


@simulated
async def test_members_start_at_once_and_strangers_are_refused_while_a_member_lives() -> None:
    store = Server()
    async with using(store, SHOP):
        async with using(store, replace(SHOP, node="three")):
            assert await seconds(use_of(store, replace(SHOP, node="four"))) < 0.01
        for stranger in (OTHER, replace(SHOP, looks=NOBODY), replace(SHOP, tags=("t9",))):
            with pytest.raises(InUseError):
                await use_of(store, stranger).take()
    assert await seconds(use_of(store, OTHER)) == pytest.approx(ANSWER_TIMEOUT, abs=0.1)
    assert await seconds(use_of(store, replace(OTHER, node="five"))) < 0.01


@simulated
async def test_several_that_start_together_in_the_place_of_a_dead_cluster_all_start() -> None:
    store = Server()
    await use_of(store, SHOP).take()  # and never answers

    async def start(number: int) -> None:
        await asyncio.sleep(number * 0.7)
        made = use_of(store, replace(OTHER, node=f"new-{number}"))
        await made.take()
        await answer_probes(store, [made])

    async with asyncio.TaskGroup() as group:
        tasks = [group.create_task(start(number)) for number in range(4)]
        await asyncio.sleep(20)
        assert not any(task.done() for task in tasks)
        for task in tasks:
            task.cancel()


@simulated
async def test_a_liveness_query_is_deleted_when_resolved() -> None:
    """A server may write each remembered reply again that it finds, and nodes may look each second."""
    store, row = Server(), row_id(ROW, "")

    async def question() -> bytes | None:
        return await store.reply(row, "question", 0.0)

    async with using(store, SHOP):
        stranger = asyncio.create_task(use_of(store, OTHER).take())
        await asyncio.sleep(0.01)
        assert await question() is not None
        with pytest.raises(InUseError):
            await stranger
        assert await question() is None, "it was answered"
    await use_of(store, OTHER).take()
    assert await question() is None, "nobody has answered"


@simulated
async def test_an_entry_under_an_earlier_secret_blocks_no_member() -> None:
    store = Server()
    await use_of(store, SHOP).take()  # left the cluster since, as nodes come and go
    async with using(store, replace(SHOP, node="now", tags=("t1", "t9"))):
        await use_of(store, replace(SHOP, node="new", tags=("t9",))).take()


@simulated
async def test_a_lone_node_frees_the_store_unless_a_joined_member_remains() -> None:
    store = Server()
    alone = replace(SHOP, looks=NOBODY)
    async with using(store, alone) as first:
        await first.leave()
    assert await seconds(use_of(store, OTHER)) < 0.01

    store = Server()
    async with using(store, alone) as first, using(store, replace(SHOP, node="caller", looks=BY_NAME)):
        await first.leave()
        with pytest.raises(InUseError):
            await use_of(store, OTHER).take()


@simulated
async def test_a_killed_lone_node_restarts_at_once_on_its_machine() -> None:
    store = Server()
    killed: list[bool] = []
    alone = replace(SHOP, looks=NOBODY)
    first = ServerUse(store, lambda: alone, lambda: not killed)
    await first.take()
    keeping = asyncio.create_task(answer_probes(store, [first]))
    with pytest.raises(InUseError):  # the answer says as much as the user did
        await use_of(store, replace(alone, node="test")).take()
    keeping.cancel()
    killed.append(True)
    again = use_of(store, replace(alone, node="again"))
    assert await seconds(again) < 0.01
    await again.leave()


@simulated
async def test_one_task_answers_for_all_classes_and_a_refused_node_keeps_none() -> None:
    store = Server()
    store.name = "postgresql://simulated"

    def for_classes(user: StoreUser, numbers: range) -> list[Callable[[], StoreUser]]:
        return [partial(user.for_rows_of, f"Class{number}", is_store_named=False) for number in numbers]

    use = await begin_use(store, for_classes(SHOP, range(30)))
    assert use is not None
    keeping = asyncio.create_task(use.keep())
    with pytest.raises(StoreError, match="which has rows of Class29"):
        await begin_use(store, for_classes(replace(OTHER, looks=NOBODY), range(29, 31)))
    assert (await store.read_rows([row_id(ROW, "Class30")], ""))[0].payload is None
    keeping.cancel()
