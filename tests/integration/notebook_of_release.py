"""A notebook with every kind of declaration. An earlier release runs it, and sends its classes and jobs by value.

Its arguments are the cluster's name, the address of a worker with the label ``role=worker``, and that of PostgreSQL.
"""

import asyncio
import inspect
import os
import sys
from collections.abc import AsyncIterator
from dataclasses import dataclass
from decimal import Context as Arithmetic

import asyncpg

from ringcast import (
    TRANSIENT,
    Actor,
    After,
    Backoff,
    ChildSpec,
    Concurrency,
    DurableActor,
    Every,
    Labels,
    LeastLoaded,
    Local,
    Near,
    Node,
    NodeConfig,
    OneForAll,
    Ring,
    Seeds,
    Supervisor,
    current_job,
    current_run,
    handler,
    index,
    job,
    named,
    props,
    provided,
    start,
    stored_dict,
    stored_list,
    task,
)

ON_WORKER = Labels(role="worker")
CONFIG = NodeConfig(profile="wan", task_slots=0, ask_timeout=120)
FOLLOWED = {"followed": True} if "followed" in inspect.signature(stored_list).parameters else {}


@named("notebook.Settings", aliases=["notebook.Options"])
@dataclass
class Settings:
    room: str = "cellar"
    notes: tuple[str, ...] = ()


class Sensor(
    DurableActor[Settings],
    name="notebook.Sensor",
    placement=ON_WORKER,
    mailbox=100,
    idle_after=60,
    restart_on=(OSError,),
    expose=True,
    max_active=10,
    shares_commit=True,
    expire_after=3600,
    sql_view="sensors",
):
    schema = 2
    readings = stored_list(float, name="values", schema=2, migrate=lambda old, schema: old)
    events = stored_list(str, **FOLLOWED)
    limits = stored_dict(str, float)
    by_room = index(lambda state: state.room, version=2)
    by_letter = index(lambda state: set(state.room), many=True)
    arithmetic = provided(Arithmetic)

    async def record(self, value: float) -> str:
        self.state.room = "attic"
        await self.readings.append(value)
        await self.events.append("recorded")
        await self.limits.set("high", value)
        await self.context.remind("soon", After(0), self.note, "reminded")
        return self.context.node_id

    @handler(from_sql=True)
    async def note(self, text: str) -> None:
        self.state.notes += (text,)

    @handler(read_only=True, timeout=60)
    async def summary(self) -> tuple[int, int, float | None, int]:
        return (
            await self.readings.count(),
            await self.events.count(),
            await self.limits.get("high"),
            self.arithmetic.prec,
        )

    @handler(read_only=True, expose=False)
    async def notes(self) -> tuple[str, ...]:
        return self.state.notes

    @handler(background=True)
    async def numbers(self) -> AsyncIterator[int]:
        for number in range(3):
            yield number

    @handler(resumable=True, keep=60, strict=True, concurrency=Concurrency(2, group_by="room", per_group=1))
    async def calibrate(self, room: str) -> str:
        return await self.context.step("measure", self._measure, room)

    async def _measure(self, room: str) -> str:
        return room.upper()


class Probe(Actor, name="notebook.Probe", rebalance=True):
    @handler(reentrant=True, cancellable=True)
    async def where(self) -> str:
        return self.context.node_id


class Station(Supervisor, name="notebook.Station", supervision=OneForAll(backoff=Backoff(first=0.2))):
    def children(self) -> list[ChildSpec]:
        placements = {"local": Local(), "labels": ON_WORKER, "ring": Ring(), "least": LeastLoaded()}
        return [ChildSpec(props(Probe), name=name, restart=TRANSIENT, on=on) for name, on in placements.items()]

    async def hosts(self) -> list[str]:
        return [await self.context.child(name).where() for name in ("local", "labels", "ring", "least")]


@job(name="notebook.report", placement=ON_WORKER)
async def report(error: str, room: str) -> None:
    await current_run().context.ref(Sensor, "one").note(f"failed in {room}")


@job(
    name="notebook.air",
    placement=ON_WORKER,
    expose=True,
    keep=60,
    concurrency=Concurrency(2, group_by="room", per_group=1),
    tries=2,
    backoff=Backoff(first=0.01),
    retry_if=lambda error: isinstance(error, OSError),
    timeout=120,
    on_failure=report,
)
def air(room: str) -> str:
    """Succeed at the second attempt, unless the room has no window."""
    if room == "cellar":
        raise LookupError("no window")
    this = current_job()
    assert this is not None
    assert CONFIG.task_slots == 0  # The worker pickles this global again, for the job's process.
    if this.attempt == 1:
        raise OSError("the window sticks")
    return room.upper()


@job(name="notebook.tick", placement=ON_WORKER, schedule=Every(3600))
async def tick() -> str:
    return current_run().context.node_id


@task(on=ON_WORKER, retries=1, timeout=120)
def process_id() -> int:
    return os.getpid()


async def wait_for_note(sensor: Sensor, text: str) -> None:
    while text not in await sensor.notes():  # noqa: ASYNC110
        await asyncio.sleep(0.05)


async def use_sql(store: str, sensor: Sensor) -> None:
    connection = await asyncpg.connect(store)
    try:
        await connection.execute("""SELECT ringcast_send('notebook.Sensor', 'one', 'note', '{"text": "from SQL"}')""")
        await wait_for_note(sensor, "from SQL")
        assert await connection.fetchval("SELECT state->'notes'->>-1 FROM sensors") == "from SQL"
    finally:
        await connection.close()


async def use_jobs(node: Node, sensor: Sensor, worker: str) -> None:
    assert await (await node.enqueue(tick)).result() == worker
    assert await (await node.enqueue(air, "attic")).result() == "ATTIC"
    await node.enqueue(air, "cellar")
    await wait_for_note(sensor, "failed in cellar")


async def main(cluster: str, seed: str, store: str) -> None:
    options = {"cluster": cluster, "listen": "127.0.0.1:0", "store": store, "config": CONFIG}
    async with Node(discovery=[Seeds([seed])], bootstrap="join", **options) as node:
        sensor = node.ref(Sensor, "one")
        worker = await sensor.record(21.5)
        assert worker != node.id
        assert await sensor.summary() == (1, 1, 21.5, 7)
        assert [number async for number in sensor.numbers()] == [0, 1, 2]
        run = await start(sensor.calibrate, "attic")
        assert await run.result() == "ATTIC"
        await wait_for_note(sensor, "reminded")
        assert [found.key async for found in node.find(Sensor.by_room, "attic", stale_ok=True)] == ["one"]
        assert [found.key async for found in node.find(Sensor.by_letter, "t", stale_ok=True)] == ["one"]
        await use_sql(store, sensor)
        await use_jobs(node, sensor, worker)
        assert await node.submit(process_id) != os.getpid()

        station = await node.spawn(props(Station), name="station", on=ON_WORKER)
        assert (await station.hosts())[:2] == [worker, worker]
        probe = await node.spawn(props(Probe), on=Near(station))
        assert await probe.where() == worker
        print(worker)


if __name__ == "__main__":
    asyncio.run(main(*sys.argv[1:]))
