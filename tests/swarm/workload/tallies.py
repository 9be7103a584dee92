"""Durable actors that many callers add to at once, and that an index finds by their length."""

from __future__ import annotations

import asyncio
from random import Random

from ringcast import DurableActor, Node, index, using

from ..probes import json_of_states
from ..record import Addition, record
from .actors import TIRELESS, Planned
from .operations import attempt

HOT = ("hot 0", "hot 1")
Lines = list[tuple[str, int]]
"""The actor's key, and the id of an addition."""


def value_of(lines: Lines) -> tuple[str, int] | None:
    return (lines[0][0], len(lines)) if lines else None


class Tally(DurableActor[Lines], name="swarm.Tally", idle_after=0.5, supervision=TIRELESS):
    async def add(self, id: int, fails: bool) -> int:
        self.state.append((str(self.context.key), id))
        record.worked()
        if fails:
            raise Planned(id)
        return len(self.state)

    async def clear(self) -> None:
        await self.context.delete_state()


class SharedTally(Tally, name="swarm.SharedTally", shares_commit=True): ...


class IndexedTally(Tally, name="swarm.IndexedTally", sql_view="tallies"):
    by_length = index(value_of)
    by_digit = index(lambda lines: {id % 10 for _, id in lines}, many=True)


class SharedIndexedTally(
    IndexedTally, name="swarm.SharedIndexedTally", sql_view="shared_tallies", shares_commit=True
): ...


def _indexed() -> type[IndexedTally]:
    return SharedIndexedTally if "shares_commit" in record.on else IndexedTally


def _tally(node: Node, key: str) -> Tally:
    return node.ref(_indexed() if "indexes" in record.on else SharedTally, key)


async def _add(node: Node, key: str, rng: Random) -> Addition:
    record.additions.append(made := Addition(key=key, fails=rng.random() < 0.15))
    tally = _tally(node, key)
    with attempt(made, Planned):
        keyed = using(tally, idempotency_key=str(made.id)) if "keys" in record.on and made.id % 2 else tally
        made.position = await keyed.add(made.id, made.fails)
    return made


async def _crowd(node: Node, key: str, rng: Random) -> list[Addition]:
    return await asyncio.gather(*(_add(node, key, rng) for _ in range(rng.choice([1, 3, 8]))))


async def crowd(node: Node, rng: Random) -> None:
    """Add to a hot actor several times at once."""
    await _crowd(node, rng.choice(HOT), rng)


async def crowd_and_count(node: Node, rng: Random) -> None:
    """Do the same. The actor's one entry then has at least the answered length."""
    key = rng.choice(HOT)
    if length := max(one.position for one in await _crowd(node, key, rng)):
        count = await node.count(_indexed().by_length, start=(key, length), stop=(key, 10**9))
        record.findings.append((f"{key} with {length} or more at {record.now:.4f}", count, 1))


async def look_up(node: Node, rng: Random) -> None:
    """Change an actor that nobody else calls, and find it after each answer."""
    key, lines = f"own {next(record.ids)}", Lines()
    for _ in range(3):
        if lines and rng.random() < 0.3:
            for addition in record.additions:
                addition.is_cleared |= addition.key == key
            await _tally(node, key).clear()
            lines = []
        elif (made := await _add(node, key, rng)).is_ok:
            lines = [*lines, (key, made.id)]
        elif not isinstance(made.outcome, Planned):
            return
        found = [(one.key, one.value, one.state) async for one in node.find(_indexed().by_length, (key,))]
        expected = [(key, value_of(lines), lines)] if lines else []
        record.findings.append((f"{key} at {record.now:.4f}", found, expected))
        await asyncio.sleep(rng.choice([0, 0.1, 1.0]))


async def read_tallies(node: Node) -> None:
    keys = sorted({addition.key for addition in record.additions})
    states = {key: await node.read(_tally(node, key)) or [] for key in keys}
    record.survey.tallies = {key: [id for _, id in lines] for key, lines in states.items()}
    if "indexes" in record.on:
        expected = [(key, value_of(lines)) for key, lines in states.items() if lines]
        found = [(one.key, one.value) async for one in node.find(_indexed().by_length)]
        record.findings.append(("all at rest", found, expected))
        record.findings.append(("the count at rest", await node.count(_indexed().by_length), len(expected)))
        digits = sorted({(id % 10, key) for key, lines in states.items() for _, id in lines})
        by_digit = [(one.value, one.key) async for one in node.find(_indexed().by_digit)]
        record.findings.append(("many values at rest", by_digit, digits))
        viewed = await json_of_states(node, _indexed(), keys)
        as_json = [[key, [list(line) for line in lines]] for key, lines in states.items() if lines]
        record.findings.append(("the view at rest", viewed, as_json))
