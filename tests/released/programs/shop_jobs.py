"""The jobs of shop.py, in every state. Each unfinished one runs once, under its id and with the number of its attempt, and no other does."""

from __future__ import annotations

import asyncio
import json
import os
import time
from collections import defaultdict
from decimal import Decimal
from pathlib import Path
from typing import Any

from commands import answer
from shop_checks import DAY, HAS_SQL, LONG, PATIENCE, READS, STEP, becomes, same

from ringcast import Backoff, Concurrency, Cron, Device, DurableActor, Node, RunCancelled, RunHandle, current_job, handler, job, start, using

TOTAL, LARGE = Decimal("1.10"), "Zoë " * 5000
IDS: dict[str, str] = {}
"""The ids of jobs, by their label. The writer stores them for the reader."""


def folder() -> Path:
    """Jobs with a device have a process of their own, so attempts and the signal to go on are files."""
    return Path(os.environ["SHOP_FOLDER"])


def begin(label: str) -> None:
    with (folder() / "attempts").open("a") as file:
        file.write(json.dumps([label, current_job().id, current_job().attempt]) + "\n")
    if "emits" in label:
        current_job().emit([STEP, TOTAL])
    if "fails" in label or "retries" in label and not READS:
        raise ConnectionError(label)


def attempts() -> dict[str, list[tuple[str, int]]]:
    """Return the id and the number of each attempt of this step, by the job's label, in the order of the first attempts."""
    found = defaultdict(list)
    (file := folder() / "attempts").touch()
    for label, id, number in map(json.loads, file.read_text().split("\n")[:-1]):
        found[label].append((id, number))
    return dict(found)


def is_held(label: str) -> bool:
    return "holds" in label and not (folder() / "go").exists()


async def work(label: str) -> list[Any]:
    begin(label)
    while is_held(label):
        await asyncio.sleep(0.1)
    return [STEP, TOTAL]


def work_plainly(label: str) -> list[Any]:
    begin(label)
    end = time.monotonic() + 5 * PATIENCE  # so that the process of a crashed writer ends in any case
    while is_held(label) and time.monotonic() < end:
        time.sleep(0.1)
    return [STEP, TOTAL]


def pause(error: Exception) -> float | bool:
    return "retries" in str(error) and ("late" in str(error) or DAY)


@job(name="shop.report", keep=LONG)
async def report(error: str, label: str, text: str = "") -> list[Any]:
    return await work("report" if "ConnectionError" in error and label in error else f"wrong report: {error}")


@job(name="shop.mail", keep=LONG, tries=2, retry_if=pause, backoff=Backoff(first=LONG, limit=LONG), on_failure=report)
async def mail(label: str, text: str = "") -> list[Any]:
    return [*await work(label), *[text] * bool(text)]


@job(name="shop.ordered", keep=LONG, concurrency=Concurrency(1, group_by="tenant", priority="urgency"))
async def ordered(label: str, tenant: str = "a", urgency: int = 0) -> list[Any]:
    return await work(label)


@job(name="shop.plain", keep=LONG, concurrency=1)
def plain(label: str) -> list[Any]:
    return work_plainly(label)


@job(name="shop.paused", keep=LONG)
async def paused(label: str) -> list[Any]:
    return await work(label)


@job(name="shop.photograph", keep=LONG, placement=Device("camera"), concurrency=Concurrency(3, priority="urgency"), tries=2, retry_if=pause)
def photograph(label: str, urgency: int = 0) -> list[Any]:
    same(os.environ["RINGCAST_DEVICE"], "0", "the device")
    return work_plainly(label)


@job(name="shop.film", keep=LONG, placement=Device("camera"), concurrency=None)
def film(label: str) -> list[Any]:
    same(os.environ["RINGCAST_DEVICE"], "0", "the device")
    return work_plainly(label)


@job(keep=LONG)
async def unnamed(label: str) -> list[Any]:
    return await work(label)


@job(name="shop.yearly", schedule=Cron("0 3 1 6 *") if STEP in ("past", "read") else None)
async def yearly() -> None:
    await work("yearly")


async def with_more(label: str, more: int) -> list[Any]:
    return await work(label)


mended = job(name="shop.mended", keep=LONG)(work if STEP == "past" else with_more)
unfit = job(name="shop.unfit", keep=LONG)(with_more if STEP == "earlier" else work)


class Desk(DurableActor[dict[str, str]], name="shop.Desk"):
    async def add(self, ids: dict[str, str]) -> None:
        self.state.update(ids)

    @handler(resumable=True)
    async def parent(self) -> list[Any]:
        return await self.context.step("job", ordered, "a step", "a", -1)


PLAN = {  # the function, its options and further arguments, and the job's status when the writer crashes
    "done": (mail, {}, {}, "done"),
    "done, keyed": (mail, {"idempotency_key": "done"}, {}, "done"),
    "done, emits, large": (mail, {}, {"text": LARGE}, "done"),
    "fails": (mail, {}, {}, "failed"),
    "cancelled": (mail, {"delay": DAY}, {}, "cancelled"),
    "delayed, large": (mail, {"delay": DAY}, {"text": LARGE}, "waiting"),
    "delayed late, keyed": (mail, {"delay": LONG, "idempotency_key": "late"}, {}, "waiting"),
    "retries, emits": (mail, {}, {}, "waiting"),
    "retries late": (mail, {}, {}, "waiting"),
    "holds the slot": (ordered, {}, {}, "running"),
    "queued": (ordered, {}, {}, "queued"),
    "queued, keyed": (ordered, {"idempotency_key": "queued"}, {}, "queued"),
    "queued, urgent": (ordered, {}, {"urgency": 5}, "queued"),
    "queued, other tenant": (ordered, {}, {"tenant": "b"}, "queued"),
    "plain, done": (plain, {}, {}, "done"),
    "plain, holds": (plain, {}, {}, "running"),
    "plain, queued": (plain, {}, {}, "queued"),
    "paused": (paused, {}, {}, "queued"),
    "unnamed, done": (unnamed, {}, {}, "done"),
    "unnamed, delayed": (unnamed, {"delay": DAY}, {}, "waiting"),
    "device, done": (photograph, {}, {}, "done"),
    "device, fails": (photograph, {}, {}, "failed"),
    "device, retries": (photograph, {}, {}, "waiting"),
    "device, holds": (photograph, {}, {}, "running"),
    "device, cancelled": (photograph, {}, {}, "cancelled"),
    "device, waits": (photograph, {}, {}, "waiting"),
    "device, waits, keyed": (photograph, {"idempotency_key": "waits"}, {"urgency": 1}, "waiting"),
    "device, queued": (photograph, {}, {}, "queued"),
    "device, queued, urgent": (photograph, {}, {"urgency": 5}, "queued"),
    "device, another function waits": (film, {}, {}, "waiting"),
}
LAST = {"just done": mail, "just begun, holds": mail, "just queued": plain}
"""Jobs that are younger than a second at the crash."""
SENT = {"sent": mail, "sent, device": film} if HAS_SQL else {}
FUNCTIONS = {label: how[0] for label, how in PLAN.items()} | LAST | SENT | {"blocked": mended, "blocked for good": unfit}


async def enqueue(node: Node, label: str) -> RunHandle[Any]:
    function, options, arguments, _ = PLAN[label]
    return await node.enqueue(function.using(**options), label, **arguments)


async def earlier(node: Node) -> None:
    for label in ("blocked", "blocked for good"):
        IDS[label] = (await node.enqueue(FUNCTIONS[label].using(delay=3600), label, more=1)).id
    await node.ref(Desk, "jobs").add(IDS)


async def past(node: Node) -> None:
    for label, id in (await node.read(node.ref(Desk, "jobs"))).items():
        await becomes(node.job_handle(FUNCTIONS[label], id).status, "blocked", f"the status of {label!r}")
    await answer(node, "runs pause shop.paused.run")
    for label, (_, _, _, status) in PLAN.items():
        IDS[label] = (run := await enqueue(node, label)).id
        if status == "cancelled":
            await becomes(run.status, "waiting", f"the status of {label!r}")
            await run.cancel()
        if "retries" in label or "holds" in label:
            await becomes(lambda: label in attempts(), True, f"whether {label!r} has begun")
        await becomes(run.status, status, f"the status of {label!r}")
    await becomes((await start(using(node.ref(Desk, "parent"), idempotency_key="k").parent)).status, "waiting", "a workflow with a job")
    await node.ref(Desk, "jobs").add(IDS)


async def at_the_last_moment(node: Node) -> None:
    same({label: await node.job_handle(how[0], IDS[label]).status() for label, how in PLAN.items()}, {label: how[3] for label, how in PLAN.items()}, "the jobs")
    same(sorted(label for label in attempts() if "device" in label), ["device, done", "device, fails", "device, holds", "device, retries"], "those that had the device")
    runs = {label: await node.enqueue(function, label) for label, function in LAST.items()}
    await runs["just done"].result()
    await node.ref(Desk, "jobs").add({label: run.id for label, run in runs.items()})
    await asyncio.sleep(0.2)


async def idle(node: Node) -> None:
    import asyncpg

    for label, function in SENT.items():
        async with asyncpg.create_pool(os.environ["SHOP_STORE"], min_size=1) as pool, pool.acquire() as connection, connection.transaction():
            await node.send(connection, node.ref(Desk, "jobs").add, {label: await node.send(connection, function, label)})


async def read(node: Node) -> None:
    def handle(label: str) -> RunHandle[Any]:
        return node.job_handle(FUNCTIONS[label], then[label])

    def numbers(*without: str) -> dict[str, list[int]]:
        return {label: [number for _, number in seen] for label, seen in attempts().items() if not any(word in label for word in without)}

    async def have_run(*labels: str) -> None:
        expected.update({label: [1 + ("retries" in label)] for label in labels})
        await becomes(numbers, expected, "the attempts")

    # All this happens without a call, which would wake a job that the store has lost. Any job may be the first to get the device.
    due = ["delayed, large", "retries, emits", "holds the slot", "plain, holds", "unnamed, delayed", "just begun, holds", "blocked", "yearly"]
    expected = {label: [1 + ("retries" in label)] for label in (*due, *["sent"] * HAS_SQL)}
    await becomes(lambda: numbers("device"), expected, "the attempts of the jobs that are due")
    await becomes(lambda: "device, holds" in attempts(), True, "whether the job that had the device has it again")
    await becomes(lambda: ids_of(node), {*FUNCTIONS}, "the labels of the stored ids")
    then = await node.read(node.ref(Desk, "jobs"))

    statuses = {label: how[3] for label, how in PLAN.items() if how[3] != "waiting" and not label.startswith("device, queued") or "late" in label}
    statuses |= {"blocked for good": "blocked", "just queued": "queued", "just done": "done"}
    for label, status in statuses.items():
        await becomes(handle(label).status, status, f"the status of {label!r}")
        same(then[label] in [one.id async for one in node.runs(FUNCTIONS[label], status)], True, f"whether `runs` lists {label!r} as {status}")
    for label in [label for label in PLAN if "keyed" in label]:
        same((await enqueue(node, label)).id, then[label], f"the id for the key of {label!r}")

    (folder() / "go").touch()
    order = ["queued, urgent", "queued", "queued, keyed", "a step"]
    with_device = [label for label in FUNCTIONS if "device" in label and not any(word in label for word in ("done", "fails", "cancelled"))]
    await have_run(*order, "queued, other tenant", "plain, queued", "just queued", *with_device)
    same([label for label in attempts() if label in order], order, "the order of a tenant's jobs")
    same(await RunHandle(node.ref(Desk, "parent").parent, "k").result(PATIENCE), ["read", TOTAL], "the result of a workflow with a job")

    # An operator deals with the rest.
    for label in ("fails", "device, fails"):
        status, error = await handle(label).outcome()
        same([status, type(error), str(error)], ["failed", ConnectionError, label], f"the outcome of {label!r}")
        await answer(node, f"runs retry {then[label]}")
    await answer(node, "runs resume shop.paused.run")
    await answer(node, "runs retry --class shop.mail --status waiting --error late --yes")
    await have_run("fails", "report", "device, fails", "paused", "retries late")
    for label in ("blocked for good", "delayed late, keyed"):
        await handle(label).cancel()

    for label in [label for label in FUNCTIONS if "fails" not in label]:
        if "done" in label or label in expected:
            result = ["past" if "done" in label else "read", TOTAL, *[LARGE] * ("large" in label)]
            await becomes(handle(label).outcome, ("done", result), f"the outcome of {label!r}")
        else:
            await becomes(handle(label).status, "cancelled", f"the status of {label!r}")
            same(type((await handle(label).outcome())[1]), RunCancelled, f"the error of {label!r}")
    for label, items in {"done, emits, large": ["past"], "retries, emits": ["past", "restart", "read"]}.items():
        same(["restart" if one.is_restart else one.item[0] async for one in handle(label).follow()], items, f"what {label!r} has emitted")
    same({label for label, seen in attempts().items() if label in then and seen[0][0] != then[label]}, set(), "the jobs that see another id")
    await have_run()


async def ids_of(node: Node) -> set[str]:
    return {*await node.read(node.ref(Desk, "jobs"))}
