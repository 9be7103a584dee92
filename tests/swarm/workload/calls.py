"""Asks, tells, reads and streams, from nodes, clients and actors."""

from __future__ import annotations

import asyncio
import contextlib
import math
from collections.abc import Coroutine
from random import Random
from typing import Any

from ringcast import Client, Context, Node, handler, tell, using

from ..record import Call, How, Name, record
from . import actors, traces
from .actors import LEAVES, Plain, Planned, PlannedFatal, carry_id
from .chats import SavedChat
from .isolated_actors import Apart, ApartSleepy
from .operations import ERRORS, TIMEOUT, attempt

Origin = Node | Client | Context

CLASSES: dict[str, Any] = vars(actors) | {"SavedChat": SavedChat, "Apart": Apart, "ApartSleepy": ApartSleepy}


class Relay(Plain):
    async def relay(self, seed: float) -> None:
        """Send some messages to one actor, one after the other."""
        rng = Random(seed)
        target, sender = rng.choice(record.targets), f"{self._life.process}/relay-{self._life.born}"
        try:
            for _ in range(rng.choice([1, 3, 10])):
                await send(self.context, rng, target, sender=sender)
        finally:
            if self._life.process in record.leaving:
                record.relayed_until[self._life.process] = record.now

    @handler(expose=True)
    async def tree(self) -> dict[str, Any]:
        """Return the tree's refs that this node has found."""
        return {name: ref for (process, name), ref in record.tree.items() if process == record.here()}


def choose_targets() -> None:
    """Decide from the switches which actors get messages, and of which kinds."""
    on = record.on
    kinds = ["Plain", *["Tiny"] * ("tiny" in on), *["Sleepy"] * ("idle" in on)]
    kinds += [f"Saved{kind.removeprefix('Plain')}" for kind in kinds if "durable" in on]
    if "shares_commit" in on:
        kinds = [{"Saved": "SavedShared", "SavedSleepy": "SavedSharedSleepy"}.get(kind, kind) for kind in kinds]
    kinds += ["Needy"] * ("provided" in on) + ["SavedChat"] * ("background" in on)
    kinds += ["Apart", *["ApartSleepy"] * ("idle" in on)] * ("isolated_actors" in on)
    record.targets = [Name(kind, key) for kind in kinds for key in range(2)]
    record.targets += [Name("Child", name) for name in LEAVES if "trees" in on]
    hows: list[How] = ["ask", "ask", "tell", "tell", "read", "stream"]
    record.hows = [how for how in hows if f"{how}s" in on] or ["ask"]


def ref_of(origin: Origin, name: Name) -> Any:
    """Return a ref, or None for a child that this process has not found yet."""
    if name.kind == "Child":
        return record.tree.get((record.here(), str(name.key)))
    return origin.ref(CLASSES[name.kind], name.key)


async def few(origin: Node | Client, rng: Random) -> None:
    target = rng.choice(record.targets)
    await _all([send(origin, Random(rng.random()), target) for _ in range(rng.choice([1, 1, 4]))])


async def burst(origin: Node | Client, rng: Random) -> None:
    target = rng.choice(record.targets)
    hows: list[How] = [how for how in record.hows if how != "stream"] or ["ask"]
    how, count = rng.choice(hows), rng.choice([40, 150, 700])
    await _all([send(origin, Random(rng.random()), target, burst=how) for _ in range(count)])


async def relay(node: Node, rng: Random) -> None:
    await node.ref(Relay, rng.randrange(3)).relay(rng.random())


async def stop(node: Node, rng: Random) -> None:
    await node.stop(ref_of(node, rng.choice([name for name in record.targets if name.kind != "Child"])))


async def _all(sends: list[Coroutine[Any, Any, None]]) -> None:
    for result in await asyncio.gather(*sends, return_exceptions=True):
        if isinstance(result, Exception):
            raise result


async def send(origin: Origin, rng: Random, target: Name, *, sender: str = "", burst: How | None = None) -> None:
    """Send one message with random options, and record its fate."""

    def maybe(feature: str, chance: float) -> bool:
        return rng.random() < chance and feature in record.on

    if (ref := ref_of(origin, target)) is None:
        return
    how = burst or rng.choice(record.hows)
    size = rng.choice([5000, 40_000, 100_000, 600_000]) if maybe("large", 0.01 if burst else 0.15) else 0
    seconds = rng.choice([0.002] if burst else [0.01, 0.05, 0.05, 0.3, 0.3, 2.5]) if maybe("slow", 0.15) else 0.0
    cancel_after = rng.choice([0, 0.0003, 0.003, 0.05, 0.5]) if maybe("cancel", 0.25) else None
    call = Call(
        sender=sender or record.here(),
        target=target,
        how=how,
        timeout=rng.choice([0.02, 0.2, 1.0, 3.0]) if maybe("timeouts", 0.4) else TIMEOUT,
        size=0 if how == "stream" else size,
        has_key=how == "ask" and maybe("keys", 0.5),
        fails=how in ("ask", "tell") and maybe("crashes", 0.001 if burst else 0.04),
        passes_on=maybe("outbox", 0.5),
        reminds=maybe("reminders", 0.02 if burst else 0.3),
    )
    if "patience" in record.on and call.timeout == TIMEOUT and call.id % 3 == 0:
        call.timeout = math.inf
    record.calls[call.id] = call
    carry_id(call)
    if call.timeout != TIMEOUT:
        ref = using(ref, timeout=call.timeout)
    if call.has_key:
        ref = using(ref, idempotency_key=f"key-{call.id}")
    tracing = contextlib.nullcontext() if isinstance(origin, Client) else traces.traced(call, 25 if burst else 3)
    giving_up = asyncio.timeout(cancel_after)
    try:
        async with giving_up:
            with attempt(call, Planned, PlannedFatal), tracing:
                if how == "tell":
                    await tell(ref.work, call.id, seconds, call.payload)
                elif how == "stream":
                    call.is_beside = target.is_durable or rng.random() < 0.7
                    await read_stream(ref.feed if call.is_beside else ref.hold, call, rng, min(size, 100_000))
                elif how == "read":
                    await ask(ref.read, call, rng, seconds)
                else:
                    is_cancellable = maybe("cancel", 0.3) and not target.is_durable
                    await ask(ref.work_until_cancelled if is_cancellable else ref.work, call, rng, seconds)
    except TimeoutError:
        if not giving_up.expired():
            raise
    except asyncio.CancelledError:
        task = asyncio.current_task()
        call.is_cancelled_by_nobody = task is not None and not task.cancelling()
        raise


async def ask(method: Any, call: Call, rng: Random, seconds: float) -> None:
    if call.has_key and rng.random() < 0.3:
        call.tries = 2
        with contextlib.suppress(*ERRORS):
            await method(call.id, seconds, call.payload)
    id, payload = await method(call.id, seconds, call.payload)
    call.has_wrong_reply = id != call.id or payload != (call.payload if id % 2 or call.how == "read" else b"")


async def read_stream(method: Any, call: Call, rng: Random, size: int) -> None:
    count, gap, pause = rng.choice([3, 40, 80]), rng.choice([0, 0, 0.005]), rng.choice([0, 0, 0.005])
    enough, seen = rng.randrange(count) if rng.random() < 0.2 else None, 0
    async with contextlib.aclosing(method(call.id, count, float(gap), size)) as items:
        async for id, number, _ in items:
            if (id, number) != (call.id, seen):
                call.stream_fault = f"gap: item {number} of #{id} in place of item {seen}"
                return
            seen += 1
            if seen == enough:
                return
            if pause:
                await asyncio.sleep(pause)
    if seen != count:
        call.stream_fault = f"short: {seen} of {count} items, and no error"
