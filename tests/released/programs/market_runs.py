"""The waiting workflows of market.py: those of shop_runs.py, and runs with records that a replay has skipped.

`past` is a deployment that has dropped steps under the runs of `Skipping`. It replays each, which saves that those records
were skipped. So the reader, whose code lacks them too, needs no line for them.
"""

from __future__ import annotations

import asyncio
from typing import Any

import shop_runs
from commands import answer
from shop_checks import LONG, READS, STEP, becomes, same
from shop_runs import ACTS, E, P, R, Edited, Waiting, run_of

from ringcast import DurableActor, Node, RunCancelled, RunHandle, handler, start, using

IS_FIRST = STEP == "earlier"


class Skipping(Waiting, DurableActor[list[str]], name="market.Skipping"):
    async def _each(self, *names: str) -> list[str]:
        return [await self._do(name) for name in names]

    async def _end(self, found: list[str]) -> list[str]:
        await self._wait()
        return [*found, await self._do("last")]

    async def _several(self, users: set[str]) -> Any:
        return await self._end(await self._each(*(("a", "first", "b", "c", "second") if IS_FIRST else ("first", "second"))))

    async def _monthly(self, users: set[str]) -> Any:
        found = []
        for month in range(4):
            found += await self._each(f"charge {month}", *[f"mail {month}"] * IS_FIRST)
            if month == 1:
                await self.context.sleep(3600, name="month")
            if month == 2:
                await self._wait()
        return found

    async def _paused(self, users: set[str]) -> Any:
        found = await self._each("first")
        if IS_FIRST:
            await self.context.sleep(0.01, name="pause")
        return await self._end(found + await self._each("second"))

    async def _branch(self, users: set[str]) -> Any:
        left, right = await asyncio.gather(self._each("a", *["dropped"] * IS_FIRST, "b"), self._each("c", "d"))
        return await self._end(left + right)

    async def _failed(self, users: set[str]) -> Any:
        """It fails in `past`, after the skip. The reader's operator retries it."""
        found = await self._each("first", *["dropped"] * IS_FIRST, "second")
        await self.context.sleep(3600, name="month")
        return await self._end(found + await self._each("retried"))

    async def _excused(self, users: set[str]) -> Any:
        """`past` has replaced a step, with the line that lets the new one run as well."""
        found = await self._each("first")
        if not IS_FIRST:
            self.context.is_recorded("old")
        return await self._end(found + await self._each("old" if IS_FIRST else "new", "second"))

    async def _returned(self, users: set[str]) -> Any:
        """`past` has renamed a step, which has blocked the run. The reader has the old name again."""
        return await self._end(await self._each("first", "new" if STEP == "past" else "old", "second"))


class Stricter(Waiting, DurableActor[list[str]], name="market.Stricter"):
    """The reader makes it strict, which accepts only a skip that was saved."""

    @handler(resumable=True, keep=LONG, strict=READS)
    async def place(self, users: set[str]) -> Any:
        found = [await self._do(name) for name in ("first", *["dropped"] * IS_FIRST, "second")]
        await self._wait()
        return [*found, await self._do("last")]


SKIPPING = {  # the status at the crash, the result, and what the reader's steps do
    "several": ("waiting", [E, E, R], ["last"]),
    "monthly": ("waiting", [E, E, P, R], ["charge 3"]),
    "paused": ("waiting", [E, E, R], ["last"]),
    "branch": ("waiting", [E, E, E, E, R], ["last"]),
    "failed": ("failed", [E, E, R, R], ["last", "retried"]),
    "excused": ("waiting", [E, P, E, R], ["last"]),
    "returned": ("blocked", [E, E, E, R], ["last"]),
    "strict": ("waiting", [E, E, R], ["last"]),
}
LASTING = {"compensates_later": (RunCancelled, []), "swallows": (["RunCancelled"] * 4, [])}
"""The runs of shop_runs.py whose cancellation now outlasts the `except` that has caught it."""
BLOCKED = *shop_runs.REPLACED, "renamed_earlier"
EDITED = {key: expected for key, expected in shop_runs.EDITED.items() if key not in BLOCKED}


def skipping(node: Node, key: str) -> Any:
    return node.ref(Stricter if key == "strict" else Skipping, key)


def skipping_run(node: Node, key: str) -> RunHandle[Any]:
    return RunHandle(skipping(node, key).place, "k")


async def earlier(node: Node) -> None:
    await shop_runs.earlier(node)
    for key in SKIPPING:
        run = await start(using(skipping(node, key), idempotency_key="k").place, set())
        await becomes(lambda: ACTS[key][-1:] in (["second"], ["mail 1"]) or len(ACTS[key]) == 5, True, f"whether {key!r} is at its wait")
        await becomes(run.status, "waiting", f"the status of {key!r}")
    await asyncio.sleep(1)  # for the records of the last waits


async def past(node: Node) -> None:
    await shop_runs.begin(node, *shop_runs.ORDERS, *shop_runs.MAILINGS)
    for key in (*EDITED, "renamed_earlier"):
        await node.ref(Edited, key).note("replayed")
        await becomes(run_of(node, key).status, "blocked" if key in ("blocked", *BLOCKED) else "waiting", f"the status of {key!r}")
    for key, (status, _, _) in SKIPPING.items():
        await skipping(node, key).note("replayed")
        await becomes(skipping_run(node, key).status, status, f"the status of {key!r}")
    for key in ("compensates", *LASTING, "blocked"):
        same(await run_of(node, key).cancel(), True, f"the cancellation of {key!r}")
    acts = {"added_earlier": ["added"], "patched_loop": ["charge 2", "mail 2"], "compensates": ["charge", "recall"], "monthly": ["charge 2"]}
    acts |= {"excused": ["new"], "renamed_earlier": [], "returned": []}
    await becomes(lambda: {key: ACTS[key] for key in acts}, acts, "the steps")
    await node.dict("shop").set("mailed", ACTS["set_half_way"])


async def ends(run: RunHandle[Any], key: str, result: Any, acts: list[str]) -> None:
    await becomes(run.status, "cancelled" if result is RunCancelled else "done", f"the status of {key!r}")
    _, found = await run.outcome()
    same(type(found) if isinstance(found, Exception) else found, result, f"the result of {key!r}")
    same(sorted(ACTS[key]), acts, f"the steps of {key!r}")


async def read(node: Node) -> None:
    for key in ("sleep", "retry", "crash"):  # nobody calls them
        await becomes(lambda: ACTS[key], shop_runs.ORDERS[key][1], f"the steps of {key!r}")
    unmailed = sorted(shop_runs.USERS - {*await node.dict("shop").get("mailed")})
    for key, (result, acts) in (shop_runs.ORDERS | LASTING | shop_runs.MAILINGS | EDITED).items():
        await shop_runs.ref_of(node, key).go()
        await ends(run_of(node, key), key, result, unmailed if acts is None else acts)
    for key in BLOCKED:
        await shop_runs.ref_of(node, key).go()
        await becomes(run_of(node, key).status, "blocked", f"the status of {key!r}")
        same(ACTS[key], [], f"the steps of {key!r}")

    await answer(node, "runs retry --class market.Skipping --status failed --yes")
    for key, (_, result, acts) in SKIPPING.items():
        await skipping(node, key).go()
        await ends(skipping_run(node, key), key, result, acts)
