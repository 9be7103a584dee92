"""Looks at the cluster after the last fault has healed and the load has ended."""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import Iterator

from ringcast import Client, Node, tell
from ringcast.testing import Cluster, Quality

from ..record import Name, record
from . import accounts, beacons, chats, ends, enqueued, rooms, runs, shared, tables, tallies
from .calls import ref_of
from .operations import ERRORS
from .supervision import find_tree

GAUGES = (
    "calls_pending",
    "streams_open",
    "in_flight_bytes",
    "client_calls_pending",
    "partitions_draining",
    "partitions_opening",
    "actors_lingering",
    "messages_unsent",
)
"""Counters of `Node.stats` that return to 0 in a cluster at rest."""

FAR = Quality(0.02, 0)
"""Paths on which waiting for the other side shows."""


async def survey(c: Cluster) -> None:
    record.survey.at = c.now
    c.sim.network.quality = FAR
    for node in c.running:
        await node.run(_probe)
    for client in c.clients:
        await client.run(_probe)
    c.sim.network.quality = Quality()
    await c.running[0].run(_read)
    if "ends" in record.on:
        await ends.wait_until_gone(c)
    for node in c.running:
        for gauge in GAUGES:
            with contextlib.suppress(AssertionError):
                await c.until(lambda node=node, gauge=gauge: not node.stats()[gauge], 3, gauge)  # type: ignore[misc]
            record.survey.gauges[f"{gauge} of {node.name}"] = node.stats()[gauge]


@contextlib.contextmanager
def _asking(what: object) -> Iterator[None]:
    try:
        yield
    except (*ERRORS, LookupError, TimeoutError) as error:
        record.survey.unanswered.append(f"{what} from {record.here()} at {record.now:.3f}: {error!r}")


def _fills_a_local_mailbox(target: Name) -> bool:
    """Return whether an actor is on this node, isolated and has a small mailbox. Tells then rightly wait for room."""
    if target.kind != "ApartSleepy":
        return False
    return [life.process for life in record.lives if life.name == target][-1] == record.here()


async def _probe(origin: Node | Client) -> None:
    """See whether every actor answers, and takes half a window of tells without waiting for the network."""
    if isinstance(origin, Node) and "trees" in record.on:
        with _asking("the tree"):
            await find_tree(origin)
    for target in record.targets:
        if (ref := ref_of(origin, target)) is None:
            continue
        with _asking(target):
            await ref.ping()
            if "bursts" in record.on and not target.is_durable and not _fills_a_local_mailbox(target):
                await asyncio.sleep(0.1)
                began = record.now
                for count in range(256):
                    await tell(ref.ping)
                    if record.now - began > 1.75 * FAR.delay:
                        record.survey.slowed.append(f"{record.here()} waits for {target} after {count} tells")
                        break
                await ref.ping()


async def _read_copies(node: Node) -> None:
    copies, receipts = record.survey.copies, accounts.receipts(node)
    for _ in range(await receipts.waiting()):
        async with receipts.take() as id:
            copies["queue"].append(id)
    async with accounts.journal(node).subscribe(cursor="survey") as inbox:
        with contextlib.suppress(TimeoutError):
            while True:
                async with asyncio.timeout(1):
                    copies["topic"].append(await anext(inbox))


async def _read(node: Node) -> None:
    """Read what is stored, and enter every lock."""
    found = record.survey
    for target in record.targets:
        if target.is_durable:
            with _asking(target):
                found.books[target] = await ref_of(node, target).book()
    for key in chats.CHATS if "background" in record.on else ():
        with _asking("a chat"):
            found.marks[key] = await node.ref(chats.SavedChat, key).marks()
    if "kept" in record.on:
        with _asking("the lookouts"):
            await beacons.fire_flare(node)
    if "queues" in record.on:
        with _asking("the queue"):
            found.waiting = await shared.jobs(node).waiting()
            async for failed in shared.jobs(node).failed():
                record.puts[failed.item].is_put_aside = True
    if "dicts" in record.on:
        with _asking("the dict"):
            found.lists = {key: await shared.lists(node).get(key) or [] for key in shared.LISTS}
    if "transfers" in record.on:
        with _asking("the accounts"):
            await _read_copies(node)
            found.statements = {key: await accounts.read_statement(node, key) for key in accounts.ACCOUNTS}
    if "tables" in record.on:
        with _asking("the books"):
            await tables.read_books(node)
    if "enqueue" in record.on:
        with _asking("the registers"):
            await enqueued.read_registers(node)
    if "follow" in record.on:
        with _asking("the followed list"):
            found.lines = await node.ref(rooms.Lounge, 0).all_lines()
    if "runs" in record.on:
        with _asking("the runs"):
            await runs.read_marks(node)
            found.has_marks = True
    if "ends" in record.on:
        with _asking("the guestbook"):
            await ends.read_guestbook(node)
    if record.additions:
        with _asking("the tallies"):
            await tallies.read_tallies(node)
    for name, places in shared.LOCKS.items() if "locks" in record.on else ():
        with _asking(name):
            async with contextlib.AsyncExitStack() as stack:
                for _ in range(places):
                    lock = node.lock(name, timeout=5) if places == 1 else node.semaphore(name, places, timeout=5)
                    await stack.enter_async_context(lock)
