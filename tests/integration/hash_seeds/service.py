"""One life of a service with generated workflows: ``service.py SEED begin|finish``. It prints what it has seen.

It uses only the public API, so that an earlier release can run it too.
"""

from __future__ import annotations

import asyncio
import json
import os
import sys
from collections import defaultdict
from dataclasses import dataclass
from random import Random
from typing import Any

from pydantic import BaseModel

from ringcast import DurableActor, Node, RunHandle, WrongArguments, handler, start, using

WORKFLOWS = 24
effects: defaultdict[str, list[str]] = defaultdict(list)


class Order(BaseModel):
    item: str
    user: str
    tags: set[str]
    extra: Any = None


@dataclass
class Parcel:
    content: Any


def draw(rng: Random, depth: int = 2) -> Any:
    """Return a value that is equal in each process, although its sets and dicts have another order."""
    words = {f"w{rng.randrange(1000)}" for _ in range(4)}
    match rng.choice(["set", "frozenset", "dict", "model", "dataclass", "list"][: 6 if depth else 3]):
        case "set":
            return words
        case "frozenset":
            return frozenset(words)
        case "dict":
            return {word: len(word) for word in words}
        case "model":
            return Order(item=min(words), user=max(words), tags=words, extra=draw(rng, depth - 1))
        case "dataclass":
            return Parcel(draw(rng, depth - 1))
        case _:
            return [draw(rng, depth - 1), draw(rng, depth - 1)]


def words_in(value: Any) -> list[str]:
    """Walk a value in its recorded order. Sets are sorted only if another release takes part, which may not keep it."""
    kind = value.__class__
    if kind is str:
        return [value]
    if issubclass(kind, set | frozenset):
        return list(value) if os.environ.get("SETS") == "unsorted" else sorted(value)
    parts = value.__dict__.values() if kind in (Order, Parcel) else value
    return [word for part in parts for word in words_in(part)]


def drawn(name: str) -> Any:
    return draw(Random(name))


class Campaign(DurableActor[bool], name="hash seeds.Campaign"):
    @handler(resumable=True, keep=3600)
    async def lenient(self, argument: Any) -> list[Any]:
        key = self.context.key
        result = await self.context.step("read", drawn, f"{key} result")
        words = words_in([argument, result])
        rng = Random(key)
        pause = rng.randrange(1, len(words))
        context = self.context

        async def mail(numbers: range) -> None:
            steps = (context.step(f"mail {number}", effects[key].append, words[number]) for number in numbers)
            if rng.random() < 0.5:
                await asyncio.gather(*steps)
            else:
                for step in steps:
                    await step

        await mail(range(pause))
        await self.context.until(lambda: self.state, name="second wave")
        await mail(range(pause, len(words)))
        return [argument, result]

    @handler(resumable=True, keep=3600, strict=True, overlap="skip")
    async def strict(self, argument: Any) -> list[Any]:
        return await self.lenient(argument)

    async def release(self) -> None:
        self.state = True


async def serve(node: Node, seed: str, number: int, *, finishes: bool) -> dict[str, Any]:
    key = f"{seed} {number}"
    campaign = node.ref(Campaign, key)
    method = "strict" if number % 2 else "lenient"
    expected = [drawn(f"{key} argument"), drawn(f"{key} result")]

    async def is_accepted(request: str, argument: object) -> bool:
        try:
            await start(getattr(using(campaign, idempotency_key=request), method), argument)
        except WrongArguments:
            return False
        return True

    ends_early = number % 3 == 0
    seen: dict[str, Any] = {"ends early": ends_early, "expected": words_in(expected)}
    seen["accepted"] = await is_accepted("first", expected[0])
    seen["joined"] = method == "lenient" or await is_accepted("joining", expected[0])
    assert not await is_accepted("first", drawn(f"{key} other"))
    run = RunHandle[list[Any]](getattr(campaign, method), "first")
    if finishes or ends_early:
        await campaign.release()
        assert await run.result(60) == expected
    while "second wave" not in [step.name for step in await run.steps()]:  # noqa: ASYNC110
        await asyncio.sleep(0.1)
    return seen | {"effects": effects[key]}


async def main(seed: str, phase: str) -> None:
    async with Node(cluster=f"hash-seeds-{os.getppid()}", discovery=[], store="sqlite:///state.db") as node:
        served = (serve(node, seed, number, finishes=phase == "finish") for number in range(WORKFLOWS))
        print(json.dumps(await asyncio.gather(*served)))


if __name__ == "__main__":
    asyncio.run(main(*sys.argv[1:]))
