"""Generated stories in which jobs go through rollouts, rollbacks and kills at any request to the store, against a model.

    python job_stories.py OLD NEW [URL] [FIRST_SEED [COUNT]]     two checkouts. Without an address, each story has an SQLite file.

A story is a series of processes on one store: a node of either version, or `ringcast store downgrade`. Most are killed at a random write. A
node checks what it knows of all earlier jobs, and then adds, cancels and releases some. Sometimes the old version follows the new one
without the command. It may then lack jobs, but the next rollout must have those of both.

Everything is appended to a log, which is the model's only input. Each version is imported once, and forks for each process.
"""

from __future__ import annotations

import asyncio
import contextlib
import json
import os
import random
import sqlite3
import subprocess
import sys
import tempfile
import time
import traceback
import uuid
from collections import Counter, defaultdict
from collections.abc import Callable
from decimal import Decimal
from pathlib import Path
from typing import Any

from ringcast import Concurrency, DurableActor, Every, Node, NodeConfig, RunHandle, current_job, handler, job, start, using

HERE = Path(__file__).resolve().parent
PATIENCE, DAY, KILLED = 40, 86400, 9
LOG = Path("log")
KINDS = "plain", "keyed", "large", "holds", "retries", "backs off", "fails", "fans", "delayed", "step", "step holds", "forwarded", "paused", "addressed"
LASTING = {"delayed": "waiting", "backs off": "waiting", "fails": "failed"}
"""The statuses in which jobs of these kinds stay."""
node: Node


def same(found: object, expected: object, what: str) -> None:
    assert found == expected, f"{what}: expected {expected!r:.600}, found {found!r:.600}"


def note(*entry: object) -> None:
    with LOG.open("a") as log:
        log.write(json.dumps(entry) + "\n")


def entries(event: str | None = None) -> list[list[Any]]:
    return [one for one in map(json.loads, LOG.read_text().splitlines()) if event in (None, one[0])]


def kind_of(label: str) -> str:
    return label.partition("#")[0]


def result_of(label: str) -> list[Any]:
    return [label, Decimal("1.10"), "r" * 3000 * (kind_of(label) == "large")]


# ---- the application ----


@job(name="story.report", keep=DAY)
async def report(error: str, label: str, padding: str = "", urgency: int = 0) -> None:
    note("begin", f"report of {label}" if label in error else error, current_job().id, 1)


@job(name="story.follow", keep=DAY)
async def follow(label: str) -> None:
    note("begin", f"follow-up of {label}", current_job().id, 1)


@job(name="story.work", concurrency=Concurrency(50, priority="urgency"), tries=2, retry_if=lambda error: DAY if "backs off" in str(error) else 0.01, on_failure=report)
async def work(label: str, padding: str = "", urgency: int = 0) -> list[Any]:
    this, kind = current_job(), kind_of(label)
    note("begin", label, this.id, this.attempt)
    this.emit([label, this.attempt])
    if kind in ("fails", "backs off") or (kind == "retries" and this.attempt == 1):
        raise ConnectionError(label)
    while "holds" in kind and not Path(label).exists() and not Path("end").exists():
        await asyncio.sleep(0.05)
    if kind == "fans":
        this.enqueue(follow.using(delay=0.01, idempotency_key=label), label) if label[-1] in "13579" else this.enqueue(follow, label)
    return result_of(label)


@job(name="story.paused", concurrency=1, keep=DAY)
async def paused(label: str) -> list[Any]:
    note("begin", label, current_job().id, 1)
    return result_of(label)


@job(name="story.daily", schedule=Every(DAY))
async def daily() -> None:
    note("begin", "daily", current_job().id, 1)


class Desk(DurableActor[dict[str, RunHandle[Any]]], name="story.Desk"):
    async def keep(self, label: str, run: RunHandle[Any]) -> None:
        self.state[label] = run

    async def forward(self, label: str) -> None:
        await self.context.send(work, label)

    @handler(resumable=True)
    async def parent(self, label: str) -> list[Any]:
        return await self.context.step("job", work, label)


# ---- one node ----


async def command(line: str) -> Any:
    from commands import answer

    return await answer(node, line)


async def add(label: str, rng: random.Random) -> None:
    kind, run = kind_of(label), None
    if kind.startswith("step"):
        await start(using(node.ref(Desk, label), idempotency_key="k").parent, label)
    elif kind == "forwarded":
        await node.ref(Desk, "sender").forward(label)
    elif kind == "addressed":  # as the user of a gateway does
        run = await start(using(node.ref(work.actor_class, ("user", label)), idempotency_key="k").run, label)
    else:
        function = {"keyed": work.using(idempotency_key=label), "delayed": work.using(delay=DAY), "paused": paused}.get(kind, work)
        run = await node.enqueue(function, label, *["p" * 3000] * (kind == "large"), **{"urgency": 1} if kind == "plain" else {})
    if run is not None:
        await node.ref(Desk, "handles").keep(label, run)
    note("added", label, run and run.id)


async def inspect(label: str, id: str | None, run: RunHandle[Any] | None, is_last: bool) -> None:
    """Compare one job with the log, and note whether it has ended."""
    kind, seen = kind_of(label), {one[1]: one[2] for one in entries("seen")}.get(label)
    if kind == "forwarded":
        return
    if kind.startswith("step"):
        run = RunHandle(node.ref(Desk, label).parent, "k")
    is_cancelled = ["cancelling", label] in entries("cancelling")
    final = seen or ("cancelled" if ["cancelled", label] in entries("cancelled") else LASTING.get(kind, "done"))
    end = time.monotonic() + PATIENCE * is_last
    while (status := await run.status()) != final and not (is_cancelled and status in ("cancelled", "done")) and time.monotonic() < end:
        await asyncio.sleep(0.05)
    assert status is not None, f"{label} is unknown"
    if seen or is_last and not is_cancelled or is_last and kind in LASTING:
        assert status == final or (is_cancelled and not seen and status == "cancelled"), f"{label} is {status}, and not {final}"
    if status == "done":
        same(await run.result(PATIENCE), result_of(label), "a result")
    if status in ("done", "failed") and not kind.startswith(("step", "paused")):
        items = [one.item async for one in run.follow()] if status == "done" else [[label, 2]]
        same(items[-1], [label, 1 + (kind in ("retries", "fails"))], f"the last of the items {items}")
        [step] = await run.steps()
        same([step.tries, label in (step.error or label)], [1 + (kind in ("retries", "fails")), True], f"the attempts of {label}")
    if kind == "keyed":
        same((await node.enqueue(work.using(idempotency_key=label), label)).id, id, "the id of a key")
    if kind == "addressed":
        await start(using(node.ref(work.actor_class, ("user", label)), idempotency_key="k").run, label)
    if status in ("done", "failed", "cancelled") and not seen:
        note("seen", label, status)


async def be_node(url: str, seed: int, number: int, role: str, has_ledgers: bool) -> None:
    """`role` is "first", "middle", "last", or "blind" for the old version after a rollback without the command."""
    global node
    rng = random.Random(seed * 100 + number)
    config = NodeConfig(profile="wan", store_timeout=30, ask_timeout=PATIENCE, drain_timeout=0.1, task_slots=0, job_workers=1)
    async with Node(store=url, cluster="stories", discovery=[], config=config) as node:
        if role == "first":
            await command("runs pause story.paused.run")
            await asyncio.sleep(0.2)
        if role == "last":
            Path("end").touch()
            same([one for one in entries("begin") if kind_of(one[1]) == "paused" and ["blind"] not in entries()], [], "jobs of a paused queue")
            await command("runs resume story.paused.run")
        await asyncio.sleep(rng.choice([0, 0, 0.05, 0.3]))  # Requests may meet the migration, or come after it.
        handles = await node.read(node.ref(Desk, "handles")) or {}
        known = [] if role == "blind" else entries("added")
        if ["blind"] in entries():  # The old version has told their parents that those jobs are gone, or has repeated them.
            known = [one for one in known if not one[1].startswith("step")]
        sample = known if role == "last" else rng.sample(known, min(len(known), 6))
        await asyncio.gather(*(inspect(label, id, handles.get(label), role == "last") for _, label, id in sample))
        if role == "last":
            await finish(has_ledgers)
            return
        for _, label, _ in rng.sample(known, min(len(known), 2)):
            if "holds" in label and rng.random() < 0.5:
                Path(label).touch()
            elif kind_of(label) in ("holds", "delayed", "backs off"):
                note("cancelling", label)
                if await handles[label].cancel():
                    note("cancelled", label)
        kinds = rng.sample(KINDS, len(KINDS) if role == "first" else 6)
        await asyncio.gather(*(add(f"{kind}#{number}", rng) for kind in kinds))
        await asyncio.sleep(rng.choice([0, 0.1, 0.3]))


async def finish(has_ledgers: bool) -> None:
    """Wait for the jobs that have no handle, and for the listings."""
    added = [label for _, label, _ in entries("added")]
    expected = {f"report of {one}" for one in added if kind_of(one) == "fails"} | {f"follow-up of {one}" for one in added if kind_of(one) == "fans"}
    expected |= {one for one in added if kind_of(one) == "forwarded"}
    ended = {label for _, label, status in entries("seen") if status == "done" and kind_of(label) in ("plain", "keyed", "large", "fans")}
    ids = {id for _, label, id in entries("added") if label in ended}

    async def missing() -> set[str]:
        return (expected - {one[1] for one in entries("begin")}) | (ids - {one.id async for one in node.runs(work, "done")})

    end = time.monotonic() + PATIENCE
    while await missing() and time.monotonic() < end:
        await asyncio.sleep(0.1)
    same(await missing(), set(), "the jobs that have not run, or are not listed")
    while (schedules := (await command("status"))["schedules"]) == [] and time.monotonic() < end:
        await asyncio.sleep(0.1)
    note("schedule", [one["next_at"] for one in schedules])
    while has_ledgers and old_rows() and time.monotonic() < end:
        await asyncio.sleep(0.1)
    same(has_ledgers and old_rows(), has_ledgers and [], "what is left of the old rows")


def stored(*patterns: str) -> list[Any]:
    """Return the items, and the rows with a payload or a due time, whose ids are like some patterns. Only SQLite is searched."""
    if not Path("store.db").exists():
        return []
    with contextlib.closing(sqlite3.connect("store.db")) as connection:
        queries = "SELECT id, key FROM ringcast_item WHERE id LIKE ?", "SELECT id FROM ringcast_state WHERE id LIKE ? AND coalesce(payload, due) IS NOT NULL"
        return [row for query in queries for pattern in patterns for row in connection.execute(query, [pattern])]


def old_rows() -> list[Any]:
    return stored('["story.work"%', '["story.report"%', '["story.follow"%', '["story.paused"%', '["story.daily"%', '["ringcast:Index","story.work"]', '%RunQueue%')


# ---- the processes ----


def kill_at(url: str, requests: int) -> None:
    """End the process when it is about to make one more change of the store."""
    from ringcast.runtime.node.store_init import unopened_store

    def counted(method: Callable[..., Any]) -> Callable[..., Any]:
        def count(*args: Any, **options: Any) -> Any:
            nonlocal requests
            if (requests := requests - 1) < 0:
                os._exit(KILLED)
            return method(*args, **options)

        return count

    cls = type(unopened_store(url))
    for name in ("write", "begin", "remove_items", "remove_rows"):
        if hasattr(cls, name):
            setattr(cls, name, counted(getattr(cls, name)))


def act(folder: str, url: str, kill: int | None, what: str, *args: Any) -> None:
    os.chdir(folder)
    if kill is not None:
        kill_at(url, kill)
    if what == "node":
        asyncio.run(be_node(url, *args))
    else:
        from commands import command as run

        same(*(code := run(f"store downgrade --store {url}"))[:1], 0, f"the exit code after {code}")
        same(stored('["ringcast:Jobs"%', '["ringcast:Index","ringcast:Jobs"]'), [], "what is left of the ledgers")


def serve() -> None:
    """Fork a process for each order, and answer with its exit code."""
    import ringcast.runtime.cli.commands  # noqa: F401
    import ringcast.runtime.durable.layer  # noqa: F401
    import ringcast.runtime.stores.sqlite.store  # noqa: F401

    for line in sys.stdin:
        if not (child := os.fork()):
            try:
                os.dup2(2, 1)
                act(*json.loads(line))
            except BaseException:
                traceback.print_exc()
                os._exit(1)
            os._exit(0)
        print(os.waitstatus_to_exitcode(os.waitpid(child, 0)[1]), flush=True)


def check_log() -> None:
    """No job begins after its end was seen, or under two ids, or again with a try that it has used."""
    ids: defaultdict[str, set[str]] = defaultdict(set)
    begun, ended, is_blind = Counter[tuple[str, int]](), set[str](), ["blind"] in entries()
    latest: dict[str, int] = {}
    for event, *rest in entries():
        if event == "process":
            begun.clear()
        elif event == "seen":
            ended.add(rest[0])
        elif event == "added" and rest[1] and kind_of(rest[0]) != "addressed":
            ids[rest[0]].add(rest[1])
        elif event == "begin" and not (is_blind and rest[0].startswith(("step", "forwarded"))):
            label, id, attempt = rest
            assert label not in ended, f"{label} has begun after its end"
            assert kind_of(label) not in ("delayed", "daily"), f"{label} has begun before its time"
            assert attempt >= latest.get(label, 1) and (attempt == 1 or kind_of(label) in ("retries", "fails")), f"{label} makes attempt {attempt}"
            latest[label] = attempt
            ids[label].update([id] * (kind_of(label) != "addressed"))
            begun[label, attempt] += 1
            same(begun[label, attempt], 1, f"how often {label} has made attempt {attempt} in one process")
    same({label: found for label, found in ids.items() if len(found) > 1}, {}, "the jobs with several ids")


def tell(versions: dict[str, Any], url: str | None, seed: int, folder: str, steps: list[str]) -> None:
    rng = random.Random(seed)
    os.chdir(folder)
    LOG.touch()
    if url is None:
        url = f"sqlite:///{folder}/store.db"
    elif url.startswith("postgresql"):
        __import__("ringcast").init_store(url := f"{url}?schema=story_{uuid.uuid4().hex[:8]}")
    else:
        __import__("redis").Redis.from_url(url).flushall()

    def run(version: str, kill: int | None, what: str, *args: Any) -> bool:
        steps.append(f"{version} {what} {args[2] if args else ''} (killed at {kill})")
        note("process", steps[-1])
        print(json.dumps([folder, url, kill, what, *args]), file=versions[version].stdin, flush=True)
        code = int(versions[version].stdout.readline())
        assert code in (0, KILLED), f"exit code {code}"
        return code == 0

    def kill(most: int) -> int | None:
        return None if rng.random() < 0.25 else rng.randrange(most)

    def downgrade() -> None:
        while not run("new", kill(100), "downgrade"):
            pass

    began = time.time()
    run("old", None, "node", seed, 0, "first", False)
    first_end, has_ledgers = time.time(), False
    for number in range(1, 6):
        choice = rng.choice(["new", "new", "new", "old", "old", "half a downgrade", "blind"] if has_ledgers else ["new", "new", "old"])
        if choice == "half a downgrade":
            run("new", rng.randrange(60), "downgrade")
        elif choice == "blind":
            note("blind")
            run("old", kill(120), "node", seed, number, "blind", False)
        elif choice == "old":
            downgrade()
            run("old", kill(120), "node", seed, number, "middle", has_ledgers := False)
        else:
            run("new", kill(120), "node", seed, number, "middle", has_ledgers := True)
    if (last := rng.choice(["old", "new"])) == "old":
        downgrade()
    run(last, None, "node", seed, 9, "last", last == "new")
    check_log()
    [[_, [next_at]]] = entries("schedule")
    assert began + DAY - 1 <= next_at and (next_at <= first_end + DAY + 1 or ["blind"] in entries()), "the schedule has lost its next time"


def main(old: str, new: str, *words: str) -> None:
    url = next((word for word in words if ":" in word), None)
    first, count = [*(int(word) for word in words if word.isdecimal()), None, None][:2]
    versions = {}
    with contextlib.ExitStack() as stack:
        for version, checkout in {"old": old, "new": new}.items():
            env = {"PYTHONPATH": f"{os.path.abspath(checkout)}:{HERE}", "PYTHONSAFEPATH": "1", "RINGCAST_LOG": os.environ.get("STORY_LOG", "critical"), "RINGCAST_STORE_SHARED": "yes"}
            words = sys.executable, "-c", "import job_stories; job_stories.serve()"
            versions[version] = stack.enter_context(subprocess.Popen(words, env=os.environ | env, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True))
        for seed in range(first or 0, (first or 0) + (count := count or (1 if url else 4))):
            steps: list[str] = []
            with tempfile.TemporaryDirectory(delete="STORY_LOG" not in os.environ) as folder:
                try:
                    tell(versions, url, seed, folder, steps)
                except AssertionError as error:
                    error.add_note(f"in the story {seed}, in {folder}: " + "; ".join(steps))
                    raise
    print(f"{count} stories of jobs with kills, rollouts and rollbacks on {(url or 'sqlite').partition(':')[0]}: well")


if __name__ == "__main__":
    main(*sys.argv[1:])
