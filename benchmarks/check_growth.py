"""Measures how ``ringcast check`` grows with the store: ``python -m benchmarks.check_growth``.

A node stores one order that waits after five steps. Its row is then copied, and each check runs in a new process.
"""

import asyncio
import contextlib
import json
import os
import shutil
import sqlite3
import subprocess
import sys
import tempfile
import uuid
from dataclasses import dataclass
from pathlib import Path

from ringcast import DurableActor, Node, NodeConfig, handler, start

SIZES = (1, 2000, 20_000)
"""The numbers of runs. The first measures the start of the process, which is subtracted from the others."""

ROUNDS = 3

_TEMPLATE = '["growth.Order",0]'


@dataclass
class OrderState:
    steps: int = 0
    is_paid: bool = False


class WaitingOrder(DurableActor[OrderState], name="growth.Order"):
    @handler(resumable=True, strict=True)
    async def place(self) -> None:
        for number in range(5):
            await self.context.step(f"step {number}", self._advance)
        await self.context.until(lambda: self.state.is_paid, name="payment")

    def _advance(self) -> str:
        self.state.steps += 1
        return "x" * 200


def node(store: str | None = None) -> Node:
    return Node(cluster=uuid.uuid4().hex, discovery=[], store=store, config=NodeConfig(task_slots=0))


async def _store_template(path: Path) -> None:
    async with node(f"sqlite:///{path}") as running:
        run = await start(running.ref(WaitingOrder, 0).place)
        while await run.status() != "waiting":  # noqa: ASYNC110
            await asyncio.sleep(0.1)


def _grow(path: Path, count: int) -> None:
    tables = {"ringcast_state": "ver, lineage, view, owner, op_id, schema, payload, due", "ringcast_item": "key, value"}
    with contextlib.closing(sqlite3.connect(path)) as connection, connection:
        for table, columns in tables.items():
            statement = f"INSERT OR IGNORE INTO {table} (id, {columns}) SELECT ?, {columns} FROM {table} WHERE id = ?"
            connection.executemany(statement, ((f'["growth.Order",{key}]', _TEMPLATE) for key in range(count)))


def _check(path: Path, count: int) -> tuple[float, int]:
    """Return the CPU seconds of a check, and its peak memory in the unit of ``ru_maxrss``."""
    words = ["check", "--node=benchmarks.check_growth:node", f"--store=sqlite:///{path}", "--json"]
    with subprocess.Popen([sys.executable, "-m", "ringcast", *words], stdout=subprocess.PIPE) as process:
        assert process.stdout is not None
        result = json.load(process.stdout)
        _, _, usage = os.wait4(process.pid, 0)
    assert (result["checked"]["runs"], result["findings"], result["unchecked"]) == (count, [], []), result
    return usage.ru_utime + usage.ru_stime, usage.ru_maxrss


def main() -> None:
    with tempfile.TemporaryDirectory() as folder:
        template = Path(folder) / "template.db"
        asyncio.run(_store_template(template))
        paths = {count: Path(shutil.copy(template, f"{folder}/{count}.db")) for count in SIZES}
        for count, path in paths.items():
            _grow(path, count)
        # The sizes alternate, so that a change in the machine's load affects them alike.
        rounds = [{count: _check(path, count) for count, path in paths.items()} for _ in range(ROUNDS)]
    results = [sorted(one[count] for one in rounds)[ROUNDS // 2] for count in SIZES]
    for count, (seconds, memory) in zip(SIZES, results, strict=True):
        each = ", ".join(f"{one[count][0]:.2f}" for one in rounds)
        print(f"{count:>7,} runs: {seconds:.2f} CPU seconds (the median of {each}), peak memory {memory:,}")
    (startup, _), (small, small_memory), (large, large_memory) = results
    print(f"ten times the runs: {(large - startup) / (small - startup):.1f} x the time (at most 12)")
    print(f"and {large_memory / small_memory:.2f} x the memory")


if __name__ == "__main__":
    main()
