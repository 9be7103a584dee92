"""A SQLite file that a hub of 8f2bf431 has lent to two workers, which have saved all its rows. All three have crashed.

    python lent_store.py write FOLDER    run once, with the release
    python lent_store.py read FOLDER     open copies: lent to a worker again, and by the hub alone

The files are as the crash has left them, with the last writes still in SQLite's log. Only a node on a network address borrows,
so these nodes are told that they have one.
"""

from __future__ import annotations

import asyncio
import contextlib
import os
import shutil
import socket
import sys
import tempfile
import time
import traceback
from collections import defaultdict
from collections.abc import Awaitable, Callable
from datetime import UTC, datetime
from pathlib import Path
from typing import Any

from ringcast import After, DurableActor, Labels, Node, NodeConfig, RunHandle, Seeds, current_job, handler, index, job, start, stored_list, using
from ringcast.runtime.node.options import Options

PAST, DAY, LONG, PATIENCE = datetime(2015, 1, 1, tzinfo=UTC).timestamp(), 86400, 90 * 365 * 86400, 60
STEP, FOLDER = sys.argv[1], Path(sys.argv[2], "lent")
READS, WORKER, KEYS = STEP == "read", Labels(works="yes"), range(6)
RAN: dict[str, list[tuple[str, int]]] = defaultdict(list)
"""The id and the number of each attempt that the current nodes have begun, by the job's label."""


class Sample(DurableActor[int], name="lent.Sample", placement=WORKER):
    notes = stored_list(str)
    by_count = index(lambda state: state)

    async def add(self) -> int:
        self.state += 1
        await self.notes.append(STEP)
        return self.state

    async def remind(self) -> None:
        await self.context.remind("add", After(DAY), self.add)

    async def get(self) -> list[str]:
        return [note async for note in self.notes.items()]

    @handler(resumable=True, keep=LONG)
    async def measure(self) -> list[str]:
        first = await self.context.step("first", str, STEP)
        await self.context.sleep(DAY, name="night")
        return [first, await self.context.step("last", str, STEP)]


class Desk(DurableActor[dict[str, str]], name="lent.Desk", placement=WORKER):
    async def add(self, ids: dict[str, str]) -> None:
        self.state.update(ids)


@job(name="lent.train", keep=LONG, concurrency=1, placement=WORKER, tries=2, retry_if=lambda error: "retries" in str(error) and DAY)
async def train(label: str) -> str:
    RAN[label].append((current_job().id, current_job().attempt))
    if label in ("fails", "retries") and not READS:
        raise ConnectionError(label)
    await asyncio.sleep(DAY if label == "holds" and not READS else 0)
    return STEP


STATUSES = {"done": "done", "fails": "failed", "retries": "waiting", "delayed": "waiting", "holds": "running", "queued": "queued"}


def same(found: object, expected: object, what: str) -> None:
    assert found == expected, f"{what}: expected {expected!r:.900}, found {found!r:.900}"


async def becomes(look: Callable[[], Any], expected: object, what: str) -> None:
    end, pause = time.monotonic() + PATIENCE, 0.02
    while (found := await value if isinstance(value := look(), Awaitable) else value) != expected and time.monotonic() < end:
        await asyncio.sleep(pause := min(2 * pause, 0.5))
    same(found, expected, what)


async def start_lab(stack: contextlib.AsyncExitStack, folder: Path, workers: int) -> Node:
    """Start the hub and its workers, and return the last node. A hub without workers does their work."""
    config = NodeConfig(ask_timeout=PATIENCE, store_timeout=30, profile="wan", handshake_timeout=15, task_slots=0)
    options: dict[str, Any] = {"cluster": "released", "listen": "127.0.0.1:0", "secret": os.urandom(32), "config": config}
    options |= {} if READS else {"tls": False, "hosts": ["__main__"]}  # certificates would be from the past
    labels = {"works": "yes"}
    node = hub = await stack.enter_async_context(Node(store=f"sqlite:///{folder}/lab.db", discovery=[], labels={} if workers else labels, **options))
    for _ in range(workers):
        node = await stack.enter_async_context(Node(discovery=[Seeds([hub.address])], bootstrap="join", labels=labels, **options))
    return node


async def write(folder: Path) -> None:
    node = await start_lab(contextlib.AsyncExitStack(), folder, 2)
    for key in KEYS:
        await node.ref(Sample, key).add()
    await node.ref(Sample, 0).remind()
    await becomes((await start(using(node.ref(Sample, 1), idempotency_key="k").measure)).status, "waiting", "the status of a run")
    await node.queue("lent.inbox", str).put("unread")
    ids = {}
    for label, status in STATUSES.items():
        run = await node.enqueue(train.using(idempotency_key=label, **{"delay": DAY} if label == "delayed" else {}), label)
        await becomes(lambda: label in ("delayed", "queued") or label in RAN, True, f"whether {label!r} has begun")
        await becomes(run.status, status, f"the status of {label!r}")
        ids[label] = run.id
    await node.ref(Desk, "jobs").add(ids)
    await asyncio.sleep(2)
    os._exit(0)


async def read(folder: Path, workers: int) -> None:
    RAN.clear()
    for file in FOLDER.iterdir():
        shutil.copyfile(file, folder / file.name)  # without its read-only mode
    async with contextlib.AsyncExitStack() as stack:
        node = await start_lab(stack, folder, workers)
        attempts = {"holds": [1], "queued": [1], "delayed": [1], "retries": [2]}
        await becomes(lambda: {label: [number for _, number in seen] for label, seen in RAN.items()}, attempts, "the attempts, without a call")
        for label, id in (await node.read(node.ref(Desk, "jobs"))).items():
            run = await node.enqueue(train.using(idempotency_key=label), label) if label != "fails" else node.job_handle(train, id)
            await becomes(run.status, "failed" if label == "fails" else "done", f"the status of {label!r}")
            outcome = {"done": "write", "fails": "fails"}.get(label, "read")
            same([run.id, str((await run.outcome())[1])], [id, outcome], f"the id and the outcome of {label!r}")
        same({label: [number for _, number in seen] for label, seen in RAN.items()}, attempts, "the attempts in the end")

        await becomes(lambda: node.read(node.ref(Sample, 0)), 2, "a state with a reminder")
        same(await RunHandle(node.ref(Sample, 1).measure, "k").result(PATIENCE), ["write", "read"], "the result of a run")
        same(sorted([one.key async for one in node.find(Sample.by_count, 1)]), [*KEYS][1:], "an index")
        for key in KEYS[1:]:
            same([await node.ref(Sample, key).add(), await node.ref(Sample, key).get()], [2, ["write", "read"]], f"the sample {key}")
        async with asyncio.timeout(PATIENCE), node.queue("lent.inbox", str).take() as item:
            same(item, "unread", "a queue's item")


if __name__ == "__main__":
    os.environ["RINGCAST_LOG"] = "critical"  # jobs fail on purpose
    Options.is_local = False
    if READS:
        for workers in (1, 0):
            with tempfile.TemporaryDirectory() as own:
                asyncio.run(read(Path(own), workers))
    else:
        shift = PAST - time.monotonic()
        time.time = lambda: time.monotonic() + shift
        socket.gethostname = lambda: "example"
        traceback.StackSummary.format_frame_summary = lambda _, frame, **options: f"  in {frame.name}\n"  # exceptions are stored
        FOLDER.mkdir()
        asyncio.run(write(FOLDER))
    print(f"{STEP} lent store of {FOLDER.parent.name}: well")
