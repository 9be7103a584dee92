"""A supervision tree that changes, and actors that are watched and stopped."""

from __future__ import annotations

import asyncio
import contextlib
from random import Random
from typing import Any

from ringcast import ChildSpec, Client, Node, WrongArguments, props, watching

from ..record import Name, Victim, record
from .actors import Child, Sign, Top, Watched
from .calls import Relay, ref_of

NOTICE_WAIT = 30.0
SHUTDOWN = 3.0


async def find_tree(node: Node) -> None:
    """Start the tree unless it runs, and keep its refs for this process."""
    top = await node.supervise(Top)
    found: dict[str, Any] = {"Top": top, "top0": await top.child("top0")}
    for branch in ("All", "Rest"):
        found[branch] = await top.child(branch)
        for name in (f"{branch.lower()}0", f"{branch.lower()}1"):
            found[name] = await found[branch].child(name)
    for name, ref in found.items():
        record.tree.setdefault((record.here(), name), ref)


async def ask_for_tree(client: Client) -> None:
    """Keep the tree's refs for a client, which cannot look for them itself."""
    for name, ref in (await client.ref(Relay, 0).tree()).items():
        record.tree[record.here(), name] = ref


async def change_tree(node: Node, rng: Random) -> None:
    """Add a child, and perhaps remove it again. A node that has joined looks for the tree first."""
    parent: Any = record.tree.get((record.here(), rng.choice(["Top", "All", "Rest"])))
    if parent is None:
        with contextlib.suppress(LookupError):  # a supervisor that is restarting has no children yet
            await find_tree(node)
        return
    name = f"extra{len(record.children)}"
    record.children[name] = None
    await parent.add_child(ChildSpec(props(Child), name=name, shutdown=SHUTDOWN), wait=len(record.children) % 2 == 0)
    record.children[name] = True
    if rng.random() < 0.5:
        await asyncio.sleep(rng.uniform(0, 3))
        record.children[name] = None
        await parent.remove_child(name)
        record.children[name] = False


async def look_up_leaf(node: Node, rng: Random) -> None:
    """Look a declared child up by its parent's path."""
    if "trees" not in record.on:
        return
    parent, name = rng.choice([("/Top", "top0"), ("/Top/All", "all1"), ("/Top/Rest", "rest0")])
    await node.supervise(Top)
    if await node.lookup(Child, name, parent=parent) is None:
        record.missed_children.append(f"{parent}/{name} on {record.here()} at {record.now:.4f}")
    await _call_by_name(node, name)


async def _call_by_name(node: Node, name: str) -> None:
    """Spawn an actor, and call the key that equals its name."""
    await node.spawn(props(Sign, record.here()), name)
    with contextlib.suppress(WrongArguments):
        await node.ref(Sign, name).process()
        record.second_copies.append(f"{name} from {record.here()} at {record.now:.4f}")


async def watch_and_stop(node: Node, rng: Random) -> None:
    """Have a new actor watched by three actors and by this task, and stop it."""
    name = f"victim-{len(record.victims)}"
    victim = record.victims[name] = Victim(rng.choice(["spawned", "spawned", "Watched", "SavedWatched"]))
    is_spawned = victim.kind == "spawned"
    ref = await node.spawn(props(Watched), name=name) if is_spawned else ref_of(node, Name(victim.kind, name))
    await ref.ping()
    for watcher in (Name("Watcher", rng.randrange(4)), Name("SavedWatcher", rng.randrange(4)), Name("Child", "top0")):
        if (watcher_ref := ref_of(node, watcher)) is not None:
            await watcher_ref.follow(ref)
            victim.watchers[watcher] = record.now
    async with watching(ref) as ended:
        me = Name("task", record.here())
        victim.watchers[me] = record.now

        def note(_: object) -> None:
            if not ended.cancelled() and ended.exception() is None:
                victim.notices[me].append((record.now, ended.result()))

        ended.add_done_callback(note)
        await asyncio.sleep(rng.choice([0, 0.5, 3, 10]))
        await ref.ping()
        victim.stopping = record.now
        await node.stop(ref)
        victim.stopped = record.now
        record.worked()
        await asyncio.wait([ended], timeout=NOTICE_WAIT)
