"""The user's data folder, as two projects of 8f2bf431 have left it that name no cluster, store or secret.

    python projects.py write FOLDER    run once, with the release
    python projects.py read FOLDER     let the projects use a copy, one after the other, and the first once more

Both have used the one default store. Each has its own classes and jobs there, and both have used `Settings`. Each has its own
secret, and its own folder of checkpoints. A secret's file is named after its project's path, so the reader renames it.
"""

from __future__ import annotations

import asyncio
import hashlib
import os
import shutil
import socket
import subprocess
import sys
import tempfile
import time
from collections.abc import Awaitable, Callable
from dataclasses import dataclass
from datetime import UTC, date, datetime
from pathlib import Path
from typing import Any

from ringcast import Actor, DurableActor, Node, NodeConfig, RingcastError, current_job, job, stored_list

PAST, DAY, LONG, PATIENCE = datetime(2015, 1, 1, tzinfo=UTC).timestamp(), 86400, 90 * 365 * 86400, 60
PROJECTS = "shop", "blog"
STEP, PROJECT = sys.argv[1], os.environ.get("PROJECT", "")
"""Inside a project, the steps are "earlier" and "past", and then "first" and "again" for the reader."""
READS = STEP in ("first", "again")
RAN: list[tuple[str, str]] = []
"""The label and the id of each attempt that this process has begun."""


class Account(DurableActor[int], name=f"{PROJECT}.Account"):
    lines = stored_list(str)

    async def add(self) -> list[Any]:
        self.state += 1
        await self.lines.append(STEP)
        return [self.state, *[line async for line in self.lines.items()]]


if PROJECT == "shop" or not READS:  # so that the reader also runs where a class belongs to one project

    class Settings(DurableActor[list[str]], name="Settings"):
        async def add(self) -> list[str]:
            self.state.append(PROJECT)
            return self.state


@dataclass
class Volume:
    level: int = 0
    if STEP in ("earlier", "again"):
        bass: int = 0


@dataclass
class Price:
    cents: date if READS else int


class Dial(Actor, name="Dial"):
    async def save(self, value: Any) -> None:
        await self.context.checkpoint(value)

    async def load(self) -> Any:
        return await self.context.last_checkpoint({"volume": Volume(), "price": Price(0)}.get(self.context.key, ""))


@job(name=f"{PROJECT}.mail", keep=LONG, concurrency=1)
async def mail(label: str) -> str:
    RAN.append((label, current_job().id))
    await asyncio.sleep(DAY if label == "holds" and not READS else 0)
    return f"{PROJECT} {STEP}"


STATUSES = {"done": "done", "delayed": "waiting", "holds": "running", "queued": "queued"}


def same(found: object, expected: object, what: str) -> None:
    assert found == expected, f"{what} of {PROJECT}: expected {expected!r:.900}, found {found!r:.900}"


async def becomes(look: Callable[[], Any], expected: object, what: str) -> None:
    end, pause = time.monotonic() + PATIENCE, 0.02
    while (found := await value if isinstance(value := look(), Awaitable) else value) != expected and time.monotonic() < end:
        await asyncio.sleep(pause := min(2 * pause, 0.5))
    same(found, expected, what)


async def earlier(node: Node) -> None:
    await node.ref(Settings, 1).add()
    await node.ref(Dial, "volume").save(Volume(1, 7))


async def past(node: Node) -> None:
    await node.ref(Account, 1).add()
    volume = await node.ref(Dial, "volume").load()
    volume.level += 1
    for key, value in {"volume": volume, "price": Price(950), "owner": PROJECT}.items():
        await node.ref(Dial, key).save(value)
    await node.queue(f"{PROJECT}.inbox", str).put(PROJECT)
    ids = {}
    for label, status in STATUSES.items():
        run = await node.enqueue(mail.using(idempotency_key=label, **{"delay": DAY} if label == "delayed" else {}), label)
        await becomes(run.status, status, f"the status of {label!r}")
        ids[label] = run.id
    await node.dict(f"{PROJECT}.ids").set("jobs", ids)
    if PROJECT == "blog":  # The shop's node leaves in good order.
        await asyncio.sleep(2)
        os._exit(0)


async def first(node: Node) -> None:
    await becomes(lambda: sorted(label for label, _ in RAN), ["delayed", "holds", "queued"], "the attempts, without a call,")
    ids = await node.dict(f"{PROJECT}.ids").get("jobs")
    await check_jobs(node, ids)
    same(sorted(RAN), sorted((label, id) for label, id in ids.items() if label != "done"), "the attempts")
    same(await node.ref(Account, 1).add(), [2, "past", "first"], "the account")
    if PROJECT == "shop":
        same(await node.ref(Settings, 1).add(), ["shop", "blog", "shop"], "the common class")
    async with asyncio.timeout(PATIENCE), node.queue(f"{PROJECT}.inbox", str).take() as item:
        same(item, PROJECT, "the queue's item")

    same([await node.ref(Dial, key).load() for key in ("owner", "volume")], [PROJECT, Volume(2)], "the checkpoints")
    [price] = await asyncio.gather(node.ref(Dial, "price").load(), return_exceptions=True)
    same(isinstance(price, RingcastError), True, f"whether {price!r} is the refusal of a changed type")


async def again(node: Node) -> None:
    await check_jobs(node, await node.dict(f"{PROJECT}.ids").get("jobs"))
    same([RAN, await node.ref(Account, 1).add()], [[], [3, "past", "first", "again"]], "the attempts and the account")
    same(await node.ref(Dial, "volume").load(), Volume(2, 7), "a checkpoint whose removed field has returned")


async def check_jobs(node: Node, ids: dict[str, str]) -> None:
    for label, id in ids.items():
        run = await node.enqueue(mail.using(idempotency_key=label), label)
        same([run.id, await run.result(PATIENCE)], [id, f"{PROJECT} {'past' if label == 'done' else 'first'}"], f"the job {label!r}")


async def in_project() -> None:
    config = NodeConfig(ask_timeout=PATIENCE, store_timeout=30, profile="wan", task_slots=0, drain_timeout=2)
    async with Node(discovery=[], config=config) as node:
        await globals()[STEP](node)


def run(step: str, project: str, own: Path) -> None:
    (own / project).mkdir(exist_ok=True)
    (own / project / "pyproject.toml").touch()
    environment = os.environ | {"PROJECT": project, "XDG_DATA_HOME": str(own / "data"), "RINGCAST_LOG": "critical"}
    subprocess.run([sys.executable, os.path.abspath(__file__), step], cwd=own / project, env=environment, check=True, timeout=5 * PATIENCE)


def secret_of(project: Path) -> str:
    return f"secret-{hashlib.sha256(os.fsencode(project)).hexdigest()[:16]}"


def write(folder: Path, own: Path) -> None:
    for step in ("earlier", "past"):
        for project in PROJECTS:
            run(step, project, own)
    for project in PROJECTS:
        (own / "data/ringcast" / secret_of(own / project)).rename(own / "data/ringcast" / f"secret-of-{project}")
    shutil.copytree(own / "data/ringcast", folder, ignore=shutil.ignore_patterns("nodes", "secret-*-use", "*-shm"))


def read(folder: Path, own: Path) -> None:
    names = {f"secret-of-{project}": secret_of(own / project) for project in PROJECTS}
    os.umask(0o077)
    for file in filter(Path.is_file, folder.rglob("*")):
        copy = own / "data/ringcast" / names.get(file.name, file.relative_to(folder))
        copy.parent.mkdir(parents=True, exist_ok=True)
        shutil.copyfile(file, copy)
    for step, project in (("first", "shop"), ("first", "blog"), ("again", "shop")):
        run(step, project, own)


if __name__ == "__main__":
    if PROJECT:
        if not READS:
            shift = PAST + 600 * (2 * (STEP == "past") + PROJECTS.index(PROJECT)) - time.monotonic()
            time.time = lambda: time.monotonic() + shift
            socket.gethostname = lambda: "example"
        asyncio.run(in_project())
    else:
        with tempfile.TemporaryDirectory() as temporary:
            globals()[STEP](Path(sys.argv[2], "projects"), Path(temporary).resolve())
        print(f"{STEP} projects of {Path(sys.argv[2]).name}: well")
