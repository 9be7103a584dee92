"""The actors of census.py, which count the identifiers in Python files and stay exact when a node is killed.

A `FileCounter` reads a batch of files, and merges its counts into the durable shards. If its call fails, the caller
repeats it. Each merge has an idempotency key, so a shard that has already saved a batch does not add it again.
"""

import asyncio
import os
import tokenize
import zlib
from collections import Counter
from dataclasses import dataclass, field
from keyword import iskeyword

from ringcast import Actor, DurableActor, handler, using

SHARDS = 32
SKIPPED = "."  # counts the files that are not valid Python; no identifier is a dot


class FileCounter(Actor, name="census.FileCounter", idle_after=10.0):  # one for each batch
    async def count(self, paths: list[str]) -> int:
        """Merge the files' counts into the shards, and return the process that did it."""
        counts: Counter[str] = Counter()
        for path in paths:
            counts.update(identifiers(path))
            await asyncio.sleep(0)  # a file takes some 10 ms, and other actors wait meanwhile
        parts: list[dict[str, int]] = [{} for _ in range(SHARDS)]
        for name, n in counts.items():
            parts[shard_of(name)][name] = n
        shards = [using(self.context.ref(Shard, i), idempotency_key=f"batch {self.context.key}") for i in range(SHARDS)]
        await asyncio.gather(*[shard.merge(part) for shard, part in zip(shards, parts, strict=True)])
        return os.getpid()

    @handler(read_only=True)
    async def ping(self) -> None: ...


@dataclass
class Tally:
    counts: dict[str, int] = field(default_factory=dict[str, int])
    merges: int = 0
    activations: int = 0


class Shard(DurableActor[Tally], name="census.Shard", idle_after=None):  # one for each value of `shard_of`
    async def on_start(self) -> None:
        self.state.activations += 1

    async def merge(self, counts: dict[str, int]) -> None:  # saved before it is answered
        for name, n in counts.items():
            self.state.counts[name] = self.state.counts.get(name, 0) + n
        self.state.merges += 1

    @handler(read_only=True)
    async def tally(self) -> Tally:
        return self.state

    @handler(read_only=True)
    async def ping(self) -> None: ...


def shard_of(name: str) -> int:
    return zlib.crc32(name.encode()) % SHARDS  # `hash` differs from process to process


def identifiers(path: str) -> list[str]:
    try:
        with tokenize.open(path) as file:
            tokens = list(tokenize.generate_tokens(file.readline))
    except SyntaxError, UnicodeDecodeError, tokenize.TokenError:
        return [SKIPPED]
    return [token.string for token in tokens if token.type == tokenize.NAME and not iskeyword(token.string)]
