"""Count the bytecode instructions and calls per message: ``python -m benchmarks counts``.

Unlike times, these counts do not depend on the machine. They are stored for each Python version, so that a test can
detect a regression. Each operation is counted separately and the cheapest tenth decides, because timers and delays only
add instructions. Only ringcast's own code is counted, not the libraries'.

Both nodes run in this thread, so a remote operation counts both sides. Each operation starts in a new loop iteration,
because counting is slow and turns run inline for only a few milliseconds per iteration.
"""

import argparse
import asyncio
import json
import os
import sys
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager
from pathlib import Path
from types import FrameType
from typing import Any
from unittest.mock import patch

from ringcast import Node, Seeds, run, tell
from ringcast.runtime.activation.tasks import runner
from ringcast.runtime.links import receipts
from ringcast.runtime.routing import deadlines

from .actors import Till
from .with_ringcast import loads_of

__all__ = ["KEPT", "TOLERANCE", "compare", "main"]

KEPT = Path(__file__).with_name("counts.json")
TOLERANCE = 0.02
"""The fraction by which a count may exceed the stored count."""
TIMES = 101
WARM = 40
TOLD = 32
"""Tells are counted in groups of this size, because credit is returned once per group."""
ASKS = {
    "plain": "ask",
    "keyword": "ask with a keyword",
    "using": "ask using a timeout",
    "timeout": "ask of a handler with a timeout",
    "read_only": "ask of a read_only handler",
    "model": "ask with a pydantic model",
    "suspends": "ask that suspends",
    "second": "ask through another",
}
"""The loads of ``calls`` that are counted, with the names under which their counts are stored."""
ROOT = Path(__file__).resolve().parents[2]
OWN = tuple(f"{ROOT}{os.sep}{folder}{os.sep}" for folder in ("ringcast", "actors", "runtime", "discovery"))
"""The folders of ringcast's own code. The checkout itself may also be called ringcast."""

ADVICE = """\
`python -m benchmarks calls` shows what it costs in time. If what the message does now is worth it, say so in the
commit, and keep the new numbers with `python -m benchmarks counts --keep`, once for each version of Python in CI."""

type Counts = dict[str, dict[str, int]]
"""By operation: instructions and calls."""
type Operation = Callable[[int], Awaitable[object]]


class Counter:
    """Counts instructions and calls, and restores the previous trace and profile functions afterwards."""

    def __init__(self) -> None:
        self.seen = 0
        self._is_own: dict[str, bool] = {}

    def trace(self) -> None:
        """Count instructions from now on, in this thread."""
        sys._getframe().f_trace_opcodes = True  # opcode events are off until some frame requests them
        sys.settrace(self.instructions)

    def instructions(self, frame: FrameType, event: str, _: object) -> Any:
        """Count ringcast's instructions. This is the trace function."""
        if event == "opcode":
            self.seen += 1
        elif event == "call":
            path = frame.f_code.co_filename
            is_own = self._is_own.get(path)
            if is_own is None:
                is_own = self._is_own[path] = path.startswith(OWN)
            if not is_own:
                return None
            frame.f_trace = self.instructions  # set first, because the next line checks for a trace function
            frame.f_trace_opcodes = True
            frame.f_trace_lines = False
        return self.instructions

    def calls(self, frame: FrameType, event: str, _: object) -> None:
        """Count calls of ringcast's functions, and their calls into C. This is the profile function."""
        if event in ("c_call", "call") and frame.f_code.co_filename.startswith(OWN):
            self.seen += 1


async def _least(operation: Operation, turn_on: Callable[[Counter], None], turn_off: Callable[[], None]) -> int:
    counter = Counter()
    seen: list[int] = []
    for i in range(WARM):
        await operation(i)
    for i in range(TIMES):
        await asyncio.sleep(0)
        before = counter.seen
        turn_on(counter)
        await operation(i)
        turn_off()
        seen.append(counter.seen - before)
    return sorted(seen)[TIMES // 10]


async def _counted(operation: Operation) -> dict[str, int]:
    tracing, profiling = sys.gettrace(), sys.getprofile()
    # Counting is slow, so on a busy machine each operation would outlast a time slice, a sweep and a receipt.
    with (
        patch.object(runner, "SLICE", 60.0),
        patch.object(deadlines, "SWEEP", 1.0),
        patch.object(receipts, "DELAY", 1.0),
    ):
        return {
            "instructions": await _least(operation, Counter.trace, lambda: sys.settrace(tracing)),
            "calls": await _least(
                operation, lambda counter: sys.setprofile(counter.calls), lambda: sys.setprofile(profiling)
            ),
        }


@asynccontextmanager
async def _two(is_encrypted: bool) -> AsyncIterator[Node]:
    async with Node(cluster="counts", discovery=[], tls=is_encrypted) as server:
        seeds = Seeds([server.address])
        async with Node(cluster="counts", discovery=[seeds], bootstrap="join", hosts=[], tls=is_encrypted) as caller:
            yield caller


def _operations(node: Node) -> dict[str, Operation]:
    till, loads = node.ref(Till, "told"), loads_of(node, in_flight=1)

    async def told(_: int) -> None:
        for cents in range(TOLD):
            await tell(till.charge, cents)
        await till.charge(1)

    return {name: loads[load].callers[0] for load, name in ASKS.items()} | {f"{TOLD} tells and an ask": told}


async def counted() -> Counts:
    """Count each operation within a node, from another node, and from another node over TLS."""
    found: Counts = {}
    async with Node(cluster="counts", discovery=[], tls=False) as node:
        for name, operation in _operations(node).items():
            found[f"here: {name}"] = await _counted(operation)
    for where, is_encrypted in (("remote", False), ("remote, TLS", True)):
        async with _two(is_encrypted) as node:
            for name, operation in _operations(node).items():
                found[f"{where}: {name}"] = await _counted(operation)
    return found


def compare(found: Counts, kept: Counts) -> list[str]:
    """Describe each count that exceeds the stored count."""
    said: list[str] = []
    for name, counts in found.items():
        if name not in kept:
            said.append(f"{name}: no count is stored")
            continue
        for what, value in counts.items():
            least = kept[name][what]
            if value > least * (1 + TOLERANCE) + 2:
                said.append(
                    f"{name}: {value} {what}, {value - least:+} ({value / least - 1:+.1%}) over the stored count"
                )
    return said


def version() -> str:
    """Return the Python version under which counts are stored."""
    return f"{sys.version_info.major}.{sys.version_info.minor}"


def main(args: list[str]) -> int:
    """Count, then print, compare or store the counts."""
    parser = argparse.ArgumentParser(prog="python -m benchmarks counts", description=__doc__)
    shape = parser.add_mutually_exclusive_group()
    shape.add_argument("--check", action="store_true", help="fail if a count exceeds the stored one")
    shape.add_argument("--keep", action="store_true", help="store the counts for this Python version")
    shape.add_argument("--json", action="store_true", help="print the counts as JSON")
    options = parser.parse_args(args)
    kept: dict[str, Counts] = json.loads(KEPT.read_text()) if KEPT.exists() else {}
    found: Counts = run(counted())
    if options.keep:
        kept[version()] = found
        KEPT.write_text(json.dumps(dict(sorted(kept.items())), indent=1) + "\n")
    if options.json:
        print(json.dumps(found))
        return 0
    for name, counts in found.items():
        before = kept.get(version(), {}).get(name, {})
        texts = [f"{value} {what} ({before.get(what, '-')})" for what, value in counts.items()]
        print(f"{name}: {', '.join(texts)}")
    if not options.check:
        return 0
    if version() not in kept:
        print(f"no counts are stored for Python {version()}: run `python -m benchmarks counts --keep`", file=sys.stderr)
        return 1
    said = compare(found, kept[version()])
    if said:  # count again, to rule out an accident
        again: Counts = run(counted())
        for name, counts in found.items():
            counts.update({what: min(value, again[name][what]) for what, value in counts.items()})
        said = compare(found, kept[version()])
    if said:
        print("Messages cost more than the stored counts:", *said, ADVICE, sep="\n", file=sys.stderr)
    return 1 if said else 0


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
