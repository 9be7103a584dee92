"""The jobs and messages of market.py that have carried variables and stamped arguments, or that wait for a host.

shop_jobs.py has the jobs in every other state. Each unfinished one runs once, under its id and for its tenant.
"""

from __future__ import annotations

import asyncio
import contextlib
from collections import defaultdict
from collections.abc import Iterator
from contextvars import ContextVar
from dataclasses import dataclass
from datetime import date
from decimal import Decimal
from typing import Any

from shop_checks import DAY, HAS_SQL, LONG, READS, STEP, STORE, becomes, same

from ringcast import Concurrency, DurableActor, Labels, Node, current_job, job

TENANT = ContextVar("market.tenant", default="nobody")
NIGHT = Labels(shift="night")
"""Only the reader's node has it."""
RAN: dict[str, list[tuple[str, str, Any]]] = defaultdict(list)
"""The id, the tenant and the parcel of each attempt that this process has begun, by the job's label."""
GO = asyncio.Event()


@dataclass
class Parcel:
    weight: Decimal
    step: str = "past"


PARCEL = Parcel(Decimal("1.10"))


@contextlib.contextmanager
def tenant_of(label: str) -> Iterator[None]:
    token = TENANT.set(f"tenant of {label}")
    yield
    TENANT.reset(token)


async def work(label: str, parcel: Any) -> Parcel:
    RAN[label].append((current_job().id, TENANT.get(), parcel))
    if "holds" in label or "times out" in label:
        await GO.wait()
    return Parcel(parcel.weight, STEP)


@job(name="market.ship", keep=LONG, concurrency=Concurrency(5, group_by="depot", per_group=1))
async def ship(label: str, parcel: Parcel, depot: str = "a") -> Parcel:
    return await work(label, parcel)


@job(name="market.hurry", keep=LONG, timeout=0.5)
async def hurry(label: str, parcel: Parcel) -> Parcel:
    return await work(label, parcel)


@job(name="market.at_night", keep=LONG, placement=NIGHT)
async def at_night(label: str, parcel: Parcel) -> Parcel:
    return await work(label, parcel)


@job(name="market.forward", keep=LONG)
async def forward() -> str:
    return current_job().enqueue(at_night, "from a job", PARCEL)


@job(name="market.retyped", keep=LONG)
async def retyped(label: str, parcel: date if READS else int) -> Parcel:
    return await work(label, parcel)


class Depot(DurableActor[list[Any]], name="market.Depot", placement=NIGHT):
    async def take(self, parcel: Parcel) -> None:
        self.state.append([TENANT.get(), parcel])


class Office(DurableActor[dict[str, str]], name="market.Office"):
    async def add(self, ids: dict[str, str]) -> None:
        self.state.update(ids)

    async def send_job(self) -> None:
        await self.context.send(at_night.using(idempotency_key="actor"), "from an actor", PARCEL)

    async def send_message(self) -> None:
        await self.context.send(self.context.ref(Depot, 1).take, PARCEL)


PLAN = {  # the function, its options and further arguments, and the job's status when the writer crashes
    "done": (ship, {}, {}, "done"),
    "delayed": (ship, {"delay": DAY}, {}, "waiting"),
    "delayed, with a keyword": (ship, {"delay": DAY}, {"depot": "b"}, "waiting"),
    "holds its group": (ship, {}, {"depot": "c"}, "running"),
    "waits for its group": (ship, {}, {"depot": "c"}, "queued"),
    "times out": (hurry, {}, {}, "failed"),
}
LAST = {"just done": "d", "just begun, holds": "e", "just queued": "e"}
"""The depots of the jobs that are younger than a second at the crash, and so have no actor."""
SENT = {"sent": ship, "sent, no host": at_night} if HAS_SQL else {}
FUNCTIONS = {label: how[0] for label, how in PLAN.items()} | dict.fromkeys(LAST, ship) | SENT | {"from a job": at_night}
DUE = "delayed", "delayed, with a keyword", "holds its group", "just begun, holds", "from a job", "from an actor", *SENT


async def past(node: Node) -> None:
    ids = {}
    for label, (function, options, arguments, status) in PLAN.items():
        with tenant_of(label):
            run = await node.enqueue(function.using(**options), label, PARCEL, **arguments)
        await becomes(run.status, status, f"the status of {label!r}")
        ids[label] = run.id
    ids["retyped"] = (await node.enqueue(retyped.using(delay=DAY), "retyped", 950)).id
    with tenant_of("from a job"):
        ids["from a job"] = await (await node.enqueue(forward)).result()
    with tenant_of("from an actor"):
        await node.ref(Office, "sender").send_job()
    with tenant_of("a message"):
        await node.ref(Office, "sender").send_message()
    await node.ref(Office, "jobs").add(ids)
    await asyncio.sleep(2)  # so that the job which holds has an actor


async def at_the_last_moment(node: Node) -> None:
    runs = {}
    for label, depot in LAST.items():
        with tenant_of(label):
            runs[label] = await node.enqueue(ship, label, PARCEL, depot)
    await runs["just done"].result()
    await node.ref(Office, "jobs").add({label: run.id for label, run in runs.items()})


async def idle(node: Node) -> None:
    import asyncpg

    for label, function in SENT.items():
        async with asyncpg.create_pool(STORE, min_size=1) as pool, pool.acquire() as connection, connection.transaction():
            with tenant_of(label):
                id = await node.send(connection, function, label, PARCEL)
            await node.send(connection, node.ref(Office, "jobs").add, {label: id})


async def have_run(*labels: str) -> None:
    expected = {label: [(f"tenant of {label}", PARCEL)] for label in labels}
    await becomes(lambda: {label: [one[1:] for one in seen] for label, seen in RAN.items()}, expected, "the attempts")


async def begin_by_themselves() -> None:
    """Wait without a call, which would wake a job that the store has lost."""
    await have_run(*DUE)


async def read(node: Node) -> None:
    async def labels() -> set[str]:
        return {*await node.read(node.ref(Office, "jobs"))}

    await becomes(labels, {*FUNCTIONS, "retyped"}, "the labels of the stored ids")
    then = await node.read(node.ref(Office, "jobs"))
    waiting = "waits for its group", "just queued"
    for label in waiting:
        same(await node.job_handle(ship, then[label]).status(), "queued", f"the status of {label!r}")
    GO.set()

    for label, function in FUNCTIONS.items():
        if label != "times out":
            result = Parcel(PARCEL.weight, "past" if "done" in label else "read")
            await becomes(node.job_handle(function, then[label]).outcome, ("done", result), f"the outcome of {label!r}")
    status, error = await node.job_handle(hurry, then["times out"]).outcome()
    same([status, isinstance(error, TimeoutError)], ["failed", True], f"the outcome of a job that has ended with {error!r}")
    await becomes(node.job_handle(retyped, then["retyped"]).status, "blocked", "the status of a job whose argument has another type")
    again = await node.enqueue(at_night.using(idempotency_key="actor"), "from an actor", PARCEL)
    same(again.id, RAN["from an actor"][0][0], "the id for the key of a job that an actor has sent")
    await becomes(lambda: node.read(node.ref(Depot, 1)), [["tenant of a message", PARCEL]], "a message that had no host")

    await have_run(*DUE, *waiting)
    same([label for label, seen in RAN.items() if label in then and seen[0][0] != then[label]], [], "the jobs that see another id")
