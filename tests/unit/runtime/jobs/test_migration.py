"""Jobs move between ledgers and the rows of 0.12. Here the downgrade makes those rows.

`tests/released/` has the same with the code and the data of the releases themselves.
"""

import asyncio
import contextlib
import random
from collections import Counter
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest
from click.testing import CliRunner

from ringcast import Backoff, DurableActor, Every, Node, RunHandle, StoreError, handler, job, start, using
from ringcast._error_phrases import CANCELLED_BY_ACTOR
from ringcast.errors import NOT_SENT
from ringcast.runtime.cli.store import store as commands
from ringcast.runtime.durable.rows.row_names import row_id
from ringcast.runtime.durable.workflows.history.keys import OUTCOME, archive_item
from ringcast.runtime.jobs.ledger.keys import ledger_row
from ringcast.runtime.jobs.ledger.records import decode
from ringcast.runtime.jobs.migration.downgrade import downgrade
from ringcast.testing import Cluster, cluster, simulated
from tests.simulation.jobs.operating import set_paused

from .functions import attempts, begin
from .functions import forget_attempts as forget_attempts

DAY = 86_400


@job(name="moving.mourn")
async def mourn(error: str, label: str, seconds: float = 0) -> None:
    begin(f"mourn {label}")


@job(name="moving.work", concurrency=3, tries=2, backoff=Backoff(300, limit=300, jitter=0), on_failure=mourn)
async def work(label: str, seconds: float = 0) -> str:
    running = begin(label)
    running.emit(running.attempt)
    await asyncio.sleep(seconds)
    if label == "fails" or (label == "retries" and running.attempt == 1):
        raise ValueError(label)
    return label


@job(name="moving.daily", schedule=Every(DAY))
async def daily() -> None:
    begin("daily")


class Desk(DurableActor[None], name="moving.Desk"):
    @handler(resumable=True)
    async def parent(self) -> str:
        return await self.context.step("job", work, "step", 200)


async def roll_back(c: Cluster) -> None:
    for node in c.running:
        await c.leave(node)
    await downgrade(c.sim.store, lambda function, jobs: None)
    assert ledger_row(work.name) not in c.sim.store._rows


async def roll_out(c: Cluster) -> None:
    for node in c.nodes:
        await c.start(node)


def old_rows(c: Cluster) -> list[str]:
    store = c.sim.store
    names = [name for name, row in store._rows.items() if row.payload is not None or row.due is not None]
    names += [name for name, items in store._items.items() if items.page(None, 1)]
    return [name for name in names if name.startswith('["moving.') or "RunQueue" in name or 'Index","moving.w' in name]


async def enqueue(c: Cluster, function: Any, *args: Any) -> str:
    return (await c.running[0].run(lambda node: node.enqueue(function, *args))).id


async def outcome(c: Cluster, id: str) -> Any:
    return await c.running[0].run(lambda node: node.job_handle(work, id).outcome())


@contextlib.contextmanager
def failing_from(c: Cluster, writes: int) -> Iterator[None]:
    """Have the store refuse each write after so many, which is a kill for those who do not try again."""
    store = c.sim.store
    real = store.write

    async def write(one: Any) -> Any:
        nonlocal writes
        if (writes := writes - 1) < 0:
            raise StoreError("killed", certainty=NOT_SENT)
        return await real(one)

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(store, "write", write)
        patch.setattr(store, "begin", None, raising=False)
        yield


@pytest.mark.parametrize("seed", range(4))
@simulated
async def test_jobs_in_each_state_survive_kills_in_both_directions(seed: int) -> None:
    rng = random.Random(seed)
    async with cluster(2) as c:
        ids = {label: await enqueue(c, work, label) for label in ("done", "fails")}
        await c.skip(400)
        ids["retries"] = await enqueue(c, work, "retries")
        ids["keyed"] = await enqueue(c, work.using(idempotency_key="k"), "keyed")
        ids["delayed"] = await enqueue(c, work.using(delay=500), "delayed")
        await start(using(c.ref(Desk, 0), idempotency_key="k").parent)
        await asyncio.sleep(20)
        await set_paused(c, work, is_paused=True)
        ids |= {f"queued {number}": await enqueue(c, work, f"queued {number}") for number in range(5)}

        for _ in range(3):
            for node in c.running:
                await c.kill(node)
            with failing_from(c, rng.randrange(25)), contextlib.suppress(StoreError):
                await downgrade(c.sim.store, lambda function, jobs: None)
            with failing_from(c, rng.randrange(25)):
                await roll_out(c)
                await asyncio.sleep(3)
        for node in c.running:
            await c.kill(node)
        await roll_out(c)
        await c.settled()
        assert await enqueue(c, work.using(idempotency_key="k"), "keyed") == ids["keyed"]
        await asyncio.sleep(30)
        assert not [label for label, _ in attempts if label.startswith("queued")]

        await set_paused(c, work, is_paused=False)
        await c.skip(1000)
        assert await RunHandle(c.ref(Desk, 0).parent, "k").result() == "step"
        for label, id in ids.items():
            status, value = await outcome(c, id)
            assert (status, str(value)) == ("failed" if label == "fails" else "done", label)
        begun = Counter(label for label, _ in attempts if label != "step")
        assert begun == dict.fromkeys(ids, 1) | {"fails": 2, "retries": 2, "mourn fails": 1}
        assert [name for name in old_rows(c) if "Desk" not in name] == []


@simulated
async def test_a_backlog_keeps_its_order_and_a_schedule_its_time() -> None:
    async with cluster(1) as c:
        await set_paused(c, work, is_paused=True)
        ids = [await enqueue(c, work, str(number)) for number in range(150)]
        await c.skip(DAY - 600)
        await roll_back(c)
        assert {row_id(work.name, id) for id in ids} <= set(old_rows(c))

        await roll_out(c)
        await enqueue(c, work, "new")
        await asyncio.sleep(10)
        await set_paused(c, work, is_paused=False)
        await c.skip(700)
        assert [label for label, _ in attempts] == [*map(str, range(150)), "new", "daily"]
        assert old_rows(c) == []


@simulated
async def test_a_new_job_reads_no_old_row_once_all_have_moved(monkeypatch: pytest.MonkeyPatch) -> None:
    async with cluster(1) as c:
        id = await enqueue(c, work, "old")
        await asyncio.sleep(1)
        await roll_back(c)
        await roll_out(c)
        await asyncio.sleep(10)
        asked: list[str] = []
        real = c.sim.store.read_rows
        monkeypatch.setattr(c.sim.store, "read_rows", lambda rows, item: asked.extend(rows) or real(rows, item))
        await enqueue(c, work.using(idempotency_key="k"), "new")
        assert await outcome(c, id) == ("done", "old")
        assert not [row for row in asked if row.startswith('["moving.')]


@simulated
async def test_the_release_before_recognises_the_error_of_a_cancelled_job() -> None:
    async with cluster(1) as c:
        run = await c.enqueue(work.using(delay=500), "cancelled")
        await run.cancel()
        await roll_back(c)
        items = dict(await c.sim.store.items(row_id(work.name, run.id), "", 100))
        _, message, *_ = decode(items[archive_item(run.id, OUTCOME)])
        assert CANCELLED_BY_ACTOR in message  # Its gateway answers 409 for that, and otherwise 500.


@simulated
async def test_a_damaged_job_waits_for_an_operator_and_holds_up_no_other() -> None:
    async with cluster(1) as c:
        damaged, sound = [await enqueue(c, work.using(delay=60), label) for label in ("damaged", "sound")]
        await roll_back(c)
        items = c.sim.store._items[row_id(work.name, damaged)]
        header = next(key for key, _ in await c.sim.store.items(row_id(work.name, damaged), None, 9) if key[-1] != ":")
        items.change([(header, b"\xc1")])
        await roll_out(c)
        await c.skip(100)
        assert await outcome(c, sound) == ("done", "sound")
        status, error = await outcome(c, damaged)
        assert (status, "damaged" in str(error), attempts) == ("failed", True, [("sound", 1)])


async def test_the_command_refuses_beside_a_node_and_makes_no_store(tmp_path: Path) -> None:
    address = f"sqlite:///{tmp_path}/store.db"

    async def command() -> tuple[int, str]:
        result = await asyncio.to_thread(CliRunner().invoke, commands, ["downgrade", "--store", address])
        return result.exit_code, " ".join(result.output.split())

    code, said = await command()
    assert (code, "holds no ringcast store" in said, list(tmp_path.iterdir())) == (1, True, [])  # noqa: ASYNC240
    async with Node(store=address, discovery=[]) as node:
        await node.enqueue(work.using(delay=DAY), "waits")
        code, said = await command()
        assert (code, f"is used by node {node.id}" in said) == (1, True), said
    for jobs in (1, 0):
        code, said = await command()
        assert (code, said.endswith(f"jobs: {jobs})")) == (0, True), said
