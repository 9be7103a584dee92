"""Time a state as applications have it, beside what a user would write instead: ``python -m benchmarks state``.

The state is a conversation of nested messages. A saved call changes one field of one of 500 conversations, with 64
callers. Its rival locks the row, validates its JSON, changes it and writes it back. A turn and a local reply have no
database, and are compared by processor time with pydantic's JSON of the same value. A remote call carries the value
each way; casty, which is installed first, is sent its JSON. Each ratio is the median of those of five rounds.
"""

from __future__ import annotations

import argparse
import asyncio
import os
import random
import sys
import time
from collections.abc import Awaitable, Callable
from functools import partial
from importlib.metadata import version
from pathlib import Path
from statistics import median
from tempfile import TemporaryDirectory
from typing import Any, TypeVar, cast

import asyncpg
from pydantic import TypeAdapter

from benchmarks.calls.conversation import KINDS, History, PlainHistory, conversation
from benchmarks.calls.peers import PEERS
from benchmarks.calls.rows import Row, Work, duration, markdown, rate
from benchmarks.calls.stage import Stage
from benchmarks.durable.loads import CALLERS, timed
from benchmarks.harness import page
from benchmarks.harness.machine import machine
from benchmarks.servers import postgresql_server
from ringcast import DurableActor, Node, __version__, handler, run

T = TypeVar("T")

HEADS = ["Work", "ringcast", "Beside", "Ratio"]
KEYS, LENGTHS, ROUNDS = 500, (5, 50), 5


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


ACTORS: dict[str, Any] = {"models": Chat, "dataclasses": PlainChat}


async def in_turns(measure: Callable[[T], Awaitable[float]], ours: T, theirs: T) -> tuple[float, float, float]:
    """Return the microseconds of a call on each side, and our time divided by theirs. A first round is not counted."""
    pairs = [(await measure(ours), await measure(theirs)) for _ in range(ROUNDS + 1)][1:]
    return median(a for a, _ in pairs), median(b for _, b in pairs), median(a / b for a, b in pairs)


async def processor_time(call: Callable[[], Awaitable[object]]) -> float:
    began = time.process_time()
    for _ in range(40):
        await call()
    return (time.process_time() - began) / 40 * 1e6


async def beside_json(node: Node, kind: str) -> list[list[str]]:
    ref, value = node.ref(ACTORS[kind], 0), conversation(kind, 50)
    adapter = TypeAdapter[Any](KINDS[kind][0])
    await ref.put(value)

    async def dump() -> None:
        adapter.dump_json(value)

    async def there_and_back() -> None:
        adapter.validate_json(adapter.dump_json(value))

    lines: list[list[str]] = []
    for what, call, name, rival in (
        ("A turn that changes one field of", ref.add, "`dump_json`", dump),
        ("A local reply with", ref.get, "`dump_json`, `validate_json`", there_and_back),
    ):
        ours, theirs, ratio = await in_turns(processor_time, call, rival)
        lines.append([f"{what} 50 {kind}", duration(ours), f"{name}: {duration(theirs)}", f"{ratio:.1f}× the time"])
    return lines


async def beside_sql(node: Node, pool: Any, kind: str, length: int, keys: int, seconds: float) -> list[str]:
    value, adapter = conversation(kind, length), TypeAdapter[Any](KINDS[kind][0])
    refs = [node.ref(ACTORS[kind], (length, key)) for key in range(keys)]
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
        count, took = await timed(call, CALLERS, seconds)
        return took / count * 1e6

    for _ in range(3):  # as the rival's rows are in the database's cache, the actors are in use
        await asyncio.gather(*(ref.add() for ref in refs))
    ours, theirs, ratio = await in_turns(time_of, by_actor, by_sql)
    beside = f"`SELECT … FOR UPDATE`: {rate(theirs)}"
    return [f"Saved calls, {length} {kind}", rate(ours), beside, f"{1 / ratio:.1f}× the rate"]


async def beside_casty(scale: float) -> list[list[str]]:
    rows = [Row(kind, Work("remote", kind), "casty", (Work("remote", kind, "casty"),)) for kind in KINDS]
    with TemporaryDirectory() as folder:
        async with Stage(Path(folder), scale) as stage:
            costs = await stage.measure([work for row in rows for work in row.works], ROUNDS, {})
    lines: list[list[str]] = []
    for kind, ours, theirs, ratio, *_ in (row.cells(costs) for row in rows):
        verdict = f"{float(ratio):.1f}× the rate" if ratio else "not measured"
        lines.append([f"Remote calls with 50 {kind} each way", ours, theirs, verdict])
    return lines


async def _keep_session(connection: object) -> None:
    """Spare the rival the reset of a connection after each use."""


async def measure(address: str, scale: float) -> list[list[str]]:
    lines: list[list[str]] = []
    async with Node(discovery=[], store="memory:") as node:
        for kind in KINDS:
            lines += await beside_json(node, kind)
    pool = cast("Any", asyncpg).create_pool(address, min_size=16, max_size=16, reset=_keep_session)
    async with Node(discovery=[], store=address) as node, pool:
        saved = partial(beside_sql, node, pool, keys=int(KEYS * scale), seconds=0.7 * scale)
        lines += [await saved(kind, length) for kind in KINDS for length in LENGTHS]
    return lines + await beside_casty(scale)


def main(arguments: list[str]) -> int:
    parser = argparse.ArgumentParser(prog="python -m benchmarks state", description=__doc__)
    parser.add_argument("--quick", action="store_true", help="short rounds, a tenth of the keys, and no installation")
    parser.add_argument("--page", type=Path, help="also write the manual's table into this Markdown file")
    options, casty = parser.parse_args(arguments), PEERS["casty"]
    if options.page and options.quick:
        parser.error("--page shows one whole run: leave out --quick")
    has_casty = casty.python.exists() or (not options.quick and casty.install())
    os.environ.setdefault("RINGCAST_LOG", "error")
    with postgresql_server() as server:
        lines = run(measure(server.address, 0.1 if options.quick else 1))
    software = [f"ringcast {__version__}", f"pydantic {version('pydantic')}", f"asyncpg {version('asyncpg')}"]
    measured = f"Measured: {'; '.join([*software, casty.describe()] if has_casty else software)}."
    text = f"{markdown(HEADS, lines)}\n\n{page.paragraph(measured)}"
    print(text, f"{machine()}.", sep="\n")
    if options.page:
        page.put(options.page, "state", text, ["state", *arguments])
    return 0


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
