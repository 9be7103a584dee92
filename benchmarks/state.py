"""Time a state as applications have it, beside what a user would write instead: ``python -m benchmarks state``.

The state is a conversation of nested messages. A saved call changes one field of one of 500 conversations, with 64
callers. Its rival locks the row, validates its JSON, changes it and writes it back, with the same
compression. A step's log bytes are those by which a run of 110 steps exceeds one of ten, divided by 100.

A turn and a local reply have no database, and are compared by processor time with pydantic's JSON of the same value. A
remote call carries the value each way; casty, which is installed first, is sent its JSON. Each time is the median of
five rounds.
"""

import argparse
import asyncio
import os
import random
import signal
import sys
import time
from collections.abc import Awaitable, Callable, Sequence
from importlib.metadata import version
from pathlib import Path
from statistics import median
from tempfile import TemporaryDirectory
from typing import Any, NamedTuple, cast

import asyncpg
from pydantic import TypeAdapter

from benchmarks.calls.conversation import KINDS, History, PlainHistory, conversation
from benchmarks.calls.peers import PEERS
from benchmarks.calls.rows import Work
from benchmarks.calls.stage import Stage
from benchmarks.durable.loads import CALLERS, STEPS, step, timed
from benchmarks.harness import page
from benchmarks.harness.comparison import Comparison, duration, markdown, rate
from benchmarks.harness.machine import machine, seconds_used_by
from benchmarks.servers import Server, postgresql_server
from ringcast import DurableActor, Node, __version__, handler, run
from ringcast.runtime.stores.postgresql.compression import should_use_lz4

type Clock = Callable[[], float]

HEADS = ["Work", "ringcast", "Beside", "Ratio"]
KEYS = 500
ROUNDS = 5
PARTS = "local", "saved", "view", "log", "remote"


class Saved(NamedTuple):
    """A row of saved calls."""

    kind: str
    length: int
    has_view: bool = False

    @property
    def title(self) -> str:
        return f"Saved calls, {self.length} {self.kind}{', with `sql_view=`' if self.has_view else ''}"


SAVED = [Saved(kind, length) for kind in KINDS for length in (5, 50)] + [Saved(kind, 50, True) for kind in KINDS]
REMOTE = {kind: f"Remote calls with 50 {kind} each way" for kind in KINDS}
LOGGED_STEP = "Log bytes of a step beside 50 models"
GOALS = {
    Saved("models", 5).title: 4,
    Saved("models", 50).title: 4,
    Saved("models", 50, has_view=True).title: 1.5,
    LOGGED_STEP: 1.5,
    REMOTE["models"]: 0.9,
}
"""By a row's title, the least ratio of rates, or the greatest ratio of bytes."""


class Chat(DurableActor[History], name="bench.Chat"):
    async def put(self, history: History) -> None:
        self.state = history

    async def add(self) -> int:
        self.state.reads += 1
        return self.state.reads

    @handler(read_only=True)
    async def get(self) -> History:
        return self.state


class PlainChat(DurableActor[PlainHistory], name="bench.PlainChat"):
    async def put(self, history: PlainHistory) -> None:
        self.state = history

    async def add(self) -> int:
        self.state.reads += 1
        return self.state.reads

    @handler(read_only=True)
    async def get(self) -> PlainHistory:
        return self.state


class ViewedChat(Chat, name="bench.ViewedChat", sql_view="chats"):
    pass


class ViewedPlainChat(PlainChat, name="bench.ViewedPlainChat", sql_view="plain_chats"):
    pass


class WorkingChat(Chat, name="bench.WorkingChat"):
    @handler(resumable=True)
    async def work(self, steps: int) -> None:
        for number in range(steps):
            await self.context.step(f"step {number}", step, number)


ACTORS: dict[str, Any] = {"models": Chat, "dataclasses": PlainChat}
VIEWED_ACTORS: dict[str, Any] = {"models": ViewedChat, "dataclasses": ViewedPlainChat}


async def in_turns[T](measure: Callable[[T], Awaitable[float]], ours: T, theirs: T) -> tuple[float, float]:
    """Return the microseconds of a call on each side. A first round is not counted."""
    pairs = [(await measure(ours), await measure(theirs)) for _ in range(ROUNDS + 1)][1:]
    return median(a for a, _ in pairs), median(b for _, b in pairs)


async def processor_time(call: Callable[[], Awaitable[object]]) -> float:
    began = time.process_time()
    for _ in range(40):
        await call()
    return (time.process_time() - began) / 40 * 1e6


async def beside_json(node: Node, kind: str) -> list[Comparison]:
    ref, value = node.ref(ACTORS[kind], 0), conversation(kind, 50)
    adapter = TypeAdapter[Any](KINDS[kind][0])
    await ref.put(value)

    async def dump() -> None:
        adapter.dump_json(value)

    async def there_and_back() -> None:
        adapter.validate_json(adapter.dump_json(value))

    lines: list[Comparison] = []
    for what, call, name, rival in (
        ("A turn that changes one field of", ref.add, "`dump_json`", dump),
        ("A local reply with", ref.get, "`dump_json`, `validate_json`", there_and_back),
    ):
        ours, theirs = await in_turns(processor_time, call, rival)
        lines.append(Comparison(f"{what} 50 {kind}", ours, name, theirs, duration))
    return lines


async def beside_sql(node: Node, pool: Any, clock: Clock, scale: float, saved: Saved) -> Comparison:
    keys = int(KEYS * scale)
    value = conversation(saved.kind, saved.length)
    adapter = TypeAdapter[Any](KINDS[saved.kind][0])
    actor = (VIEWED_ACTORS if saved.has_view else ACTORS)[saved.kind]
    refs = [node.ref(actor, (saved.length, key)) for key in range(keys)]
    await pool.execute("DROP TABLE IF EXISTS chat; CREATE TABLE chat (id int PRIMARY KEY, state jsonb)")
    await pool.execute(
        "INSERT INTO chat SELECT generate_series(0, $1), $2", keys - 1, adapter.dump_json(value).decode()
    )
    await asyncio.gather(*(ref.put(value) for ref in refs))

    async def by_actor() -> None:
        await random.choice(refs).add()

    async def by_sql() -> None:
        async with pool.acquire() as connection, connection.transaction():
            key = random.randrange(keys)
            text = await connection.fetchval("SELECT state FROM chat WHERE id = $1 FOR UPDATE", key)
            state = adapter.validate_json(text)
            state.reads += 1
            await connection.execute("UPDATE chat SET state = $2 WHERE id = $1", key, adapter.dump_json(state).decode())

    async def time_of(call: Callable[[], Awaitable[None]]) -> float:
        began = clock()
        count, _ = await timed(call, CALLERS, 0.7 * scale)
        return (clock() - began) / count * 1e6

    for _ in range(3):  # as the rival's rows are in the database's cache, the actors are in use
        await asyncio.gather(*(ref.add() for ref in refs))
    ours, theirs = await in_turns(time_of, by_actor, by_sql)
    return Comparison(saved.title, ours, "`SELECT … FOR UPDATE`", theirs)


async def logged_bytes(node: Node, pool: Any) -> list[Comparison]:
    """Return the bytes of PostgreSQL's log for a step and for a whole run, beside a large and an empty state."""

    async def of_run(ref: WorkingChat, steps: int) -> float:
        sizes: list[int] = []
        for _ in range(ROUNDS):  # the median leaves out the pages that are logged whole after a checkpoint
            before = await pool.fetchval("SELECT pg_current_wal_insert_lsn()")
            await ref.work(steps)
            sizes.append(await pool.fetchval("SELECT pg_current_wal_insert_lsn()") - before)
        return median(sizes)

    of_step: list[float] = []
    of_whole_run: list[float] = []
    for length in (50, 0):
        ref = node.ref(WorkingChat, length)
        await ref.put(conversation("models", length))
        await ref.add()
        of_whole_run.append(await of_run(ref, STEPS))
        of_step.append((await of_run(ref, STEPS + 100) - of_whole_run[-1]) / 100)
    titles = LOGGED_STEP, "Log bytes of a run of ten steps, with its start and end"
    return [
        Comparison(title, large, "an empty state", empty, "{:,.0f}".format)
        for title, (large, empty) in zip(titles, (of_step, of_whole_run), strict=True)
    ]


async def beside_casty(scale: float, *, is_cpu: bool) -> list[Comparison]:
    works = [Work("remote", kind, system) for kind in KINDS for system in ("ringcast", "casty")]
    with TemporaryDirectory() as folder:
        async with Stage(Path(folder), scale) as stage:
            costs = await stage.measure(works, ROUNDS, {})

    def time_of(kind: str, system: str) -> float:
        return median(cost.cpu if is_cpu else cost.elapsed for cost in costs[Work("remote", kind, system)])

    return [Comparison(REMOTE[kind], time_of(kind, "ringcast"), "casty", time_of(kind, "casty")) for kind in KINDS]


async def _keep_session(connection: object) -> None:
    """Spare the rival the reset of a connection after each use."""


async def _rival_pool(address: str) -> Any:
    """Return the rival's connections. They compress with the method that ringcast's writes get."""
    connection = await cast("Any", asyncpg).connect(address)
    settings = {"default_toast_compression": "lz4"} if await should_use_lz4(connection) else {}
    await connection.close()
    options = {"min_size": 16, "max_size": 16, "reset": _keep_session, "server_settings": settings}
    return await cast("Any", asyncpg).create_pool(address, **options)


async def measure(server: Server, parts: Sequence[str], scale: float, *, is_cpu: bool) -> list[Comparison]:
    def processor_clock() -> float:
        assert server.process is not None
        return time.process_time() + seconds_used_by(server.process.pid)

    lines: list[Comparison] = []
    if "local" in parts:
        async with Node(discovery=[], store="memory:") as node:
            for kind in KINDS:
                lines += await beside_json(node, kind)

    chosen = [one for one in SAVED if ("view" if one.has_view else "saved") in parts]
    clock = processor_clock if is_cpu else time.perf_counter
    async with Node(discovery=[], store=server.address) as node, await _rival_pool(server.address) as pool:
        # This comes first, while no vacuum of the other rows adds to the log.
        logged = await logged_bytes(node, pool) if "log" in parts else []
        lines += [await beside_sql(node, pool, clock, scale, saved) for saved in chosen]
    lines += logged

    if "remote" in parts:
        lines += await beside_casty(scale, is_cpu=is_cpu)
    return lines


def _ratio(result: Comparison) -> str:
    if result.show is rate:
        return f"{result.theirs / result.ours:.1f}× the rate"
    return f"{result.ours / result.theirs:.1f}× the {'time' if result.show is duration else 'bytes'}"


def _report_goals(lines: Sequence[Sequence[str]]) -> None:
    for title, *_, verdict in lines:
        if title in GOALS and verdict != "not measured":
            ratio = float(verdict.partition("×")[0])
            is_rate = verdict.endswith("rate")
            is_met = ratio >= GOALS[title] if is_rate else ratio <= GOALS[title]
            goal = f"goal {'≥' if is_rate else '≤'} {GOALS[title]:g}, met: {'yes' if is_met else 'NO'}"
            print(f"{title}:  {verdict}  {goal}", file=sys.stderr)


def main(arguments: list[str]) -> int:
    parser = argparse.ArgumentParser(prog="python -m benchmarks state", description=__doc__)
    parser.add_argument("parts", nargs="*", metavar="PART", help=f"some of {' '.join(PARTS)}; default all")
    parser.add_argument("--quick", action="store_true", help="short rounds, a tenth of the keys, and no installation")
    parser.add_argument("--cpu", action="store_true", help="compare the CPU time of all processes, with the database's")
    parser.add_argument("--page", type=Path, help="also write the table into this Markdown file")
    options, casty = parser.parse_args(arguments), PEERS["casty"]
    if unknown := set(options.parts).difference(PARTS):
        parser.error(f"no such part: {' '.join(sorted(unknown))}; there are {' '.join(PARTS)}")
    if options.page and (options.parts or options.quick or options.cpu):
        parser.error("--page shows one whole run: name no parts, and leave out --quick and --cpu")
    parts = options.parts or PARTS
    has_casty = "remote" in parts and (casty.python.exists() or (not options.quick and casty.install()))
    os.environ.setdefault("RINGCAST_LOG", "error")
    with postgresql_server() as server:
        server.stop_signal = signal.SIGQUIT  # its data is thrown away, so it needs no last checkpoint
        possible = [part for part in parts if part != "remote" or has_casty]
        results = run(measure(server, possible, 0.1 if options.quick else 1, is_cpu=options.cpu))
    lines = [[*result.cells(), _ratio(result)] for result in results]
    if "remote" in parts and not has_casty:
        lines += [[title, "", "casty", "not measured"] for title in REMOTE.values()]
    _report_goals(lines)
    software = [f"ringcast {__version__}", f"pydantic {version('pydantic')}", f"asyncpg {version('asyncpg')}"]
    measured = f"Measured: {'; '.join([*software, casty.describe()] if has_casty else software)}."
    text = f"{markdown(HEADS, lines)}\n\n{page.paragraph(measured)}"
    print(text, f"{machine()}.", sep="\n")
    if options.page:
        page.put(options.page, "state", text, ["state", *arguments])
    return 0


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
