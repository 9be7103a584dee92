"""One seed: a random tree meets failures, stops, leaves, kills and releases, and is compared with `model.Tree`.

The promise: after each healing the tree is what the code on its supervisors' nodes declares, plus what was added and
less what has ended. Each child runs once and in its place, none has lost its memory without a reason, children have
started in order, and each watch on an actor that has ended has had its notice. No keyed actor starts under a
child's name, and a named actor of the root has the arguments that some running node has asked for.

In a *rough* step, faults overlap. The model then does not know which nodes an actor has been on, so it lets any lose
its memory, and any temporary one end.
"""

from __future__ import annotations

import asyncio
import copy
from collections.abc import Callable
from dataclasses import replace
from random import Random
from typing import Any

import pytest

from ringcast import TEMPORARY, NodeConfig, OneForOne, WrongArguments, props, tell
from ringcast.discovery.profile import LAN
from ringcast.testing import Cluster, ClusterNode, cluster, run

from .actors import CLASSES, QUICK, STAGES, Edition, Life, Stage, Watcher, spec_of
from .model import LEAVES, ON_LOSS, SUPERVISORS, Kid, Line, Release, Tree
from .releases import Author

QUIET, QUIET_AFTER_MOVES = 0.15, 1.3
"""Seconds without a start or stop after which a tree counts as healed. A changed argument takes a second."""
WAIT_LIMIT = 15.0
CALM = replace(LAN, probe_interval=4.0, probe_timeout=1.0, gossip_interval=0.5, lease=16.0, renewal=4.0, settle=0.05)
"""Few probes and renewals, which would take most of a seed's time. A kill is still noticed at once."""
CONFIG = NodeConfig(root=OneForOne(1000, backoff=QUICK), task_slots=0)


class Story:
    """The steps of one seed. `history` has a line for each."""

    def __init__(self, c: Cluster, rng: Random, history: list[str], *, replaces_supervisors: bool = False) -> None:
        self._cluster, self._rng, self._history = c, rng, history
        self._stage, self._author = Stage(c), Author(rng, replaces_supervisors=replaces_supervisors)
        self._cls = rng.choice(SUPERVISORS)
        self._release = self._author.first(self._cls)
        self._stage.releases = {node.name: self._release for node in c.nodes}
        stage = self._stage
        self._tree = Tree(
            self._cls,
            lambda at: stage.releases[stage.live[at].node],
            lambda at: stage.live[at].word,
            lambda at: stage.live[at] is not self._seen.get(at),
        )
        self._seen: dict[str, Life] = {}
        STAGES[:] = [self._stage]

    async def tell(self) -> None:
        rng = self._rng
        for node in self._cluster.running:
            await self._spawn_edition(node)
        await self._ref("top")
        await self._heal(Tree.begin)
        for _ in range(2):
            await self._use(rng.randint(1, 3))
            await rng.choice((self._roll, self._roll, self._roll_back, self._rush, self._replace, self._storm))()
            await self._check_edition()
        await self._use(1)

    async def _spawn_edition(self, node: ClusterNode) -> None:
        await node.spawn(props(Edition, repr(self._stage.releases[node.name])), "edition")

    async def _ref(self, path: str) -> Any:
        ref = await self._cluster.running[-1].supervise(CLASSES[self._cls], "top")
        for name in path.split("/")[1:]:
            ref = await ref.child(name)
        return ref

    # ---- what the application does ---------------------------------------------------------------

    async def _use(self, steps: int) -> None:
        for _ in range(steps):
            kid = self._rng.choice(list(self._tree.top.walk()))
            is_leaf = kid.cls in LEAVES
            choices = [self._fail, *([self._finish, self._finish] if is_leaf else [self._add, self._add])]
            choices += [self._stop] if is_leaf or (kid.path != "top" and self._rng.random() < 0.3) else []
            step = self._rng.choice(choices)
            self._history.append(f"{step.__name__} {kid.path}")
            await self._check_name(kid)
            await step(kid, await self._ref(kid.path))

    async def _fail(self, kid: Kid, ref: Any) -> None:
        await tell(ref.fail)
        await self._heal(lambda tree: tree.goes_down(kid.path, has_failed=True))

    async def _finish(self, kid: Kid, ref: Any) -> None:
        await ref.finish()
        await self._heal(lambda tree: tree.goes_down(kid.path, has_failed=False))

    async def _stop(self, kid: Kid, ref: Any) -> None:
        parent = self._tree.parent_of(kid)
        above = await self._ref(parent.path)
        await (above.remove_child(kid.name) if self._rng.random() < 0.5 else self._cluster.running[0].stop(ref))
        await self._heal(lambda tree: tree.stop(kid.path))
        if kid.name.startswith("k") and kid.restart is not TEMPORARY and self._rng.random() < 0.5:
            self._history.append("and it is added again, with another word")
            line = replace(self._author.leaf(parent.cls, kid.name), cls=kid.cls, restart=kid.restart)
            await above.add_child(spec_of(parent.path, line))
            await self._heal(lambda tree: tree.add(parent.path, line))

    async def _add(self, kid: Kid, ref: Any) -> None:
        for _ in range(self._rng.randint(1, 3)):
            line = self._author.leaf(kid.cls)
            if self._rng.random() < 0.2:
                with pytest.raises(ConnectionError):
                    await ref.add_child(spec_of(kid.path, replace(line, word="broken")), wait=True)
            await ref.add_child(spec_of(kid.path, line), wait=self._rng.random() < 0.5)
            await self._heal(lambda tree, line=line: tree.add(kid.path, line))  # type: ignore[misc]

    # ---- what happens to the nodes ---------------------------------------------------------------

    async def _start(self, release: Release) -> ClusterNode:
        self._stage.releases[f"node-{len(self._cluster)}"] = release
        node = await self._cluster.add()
        await self._cluster.settled()
        await self._spawn_edition(node)
        return node

    async def _end(self, node: ClusterNode, *, may_kill: bool = True) -> None:
        is_killed = may_kill and self._rng.random() < 0.4
        self._history.append(f"{'kill' if is_killed else 'leave'} {node.name}")
        await (self._kill(node) if is_killed else self._cluster.leave(node))

    async def _kill(self, node: ClusterNode) -> None:
        await self._cluster.kill(node)
        self._stage.live = {path: life for path, life in self._stage.live.items() if life.node != node.name}

    async def _lose(self, node: ClusterNode) -> None:
        lost = {path for path, life in self._stage.live.items() if life.node == node.name}
        await self._end(node)
        await self._cluster.settled()
        await self._heal(lambda tree: tree.lose(lost), QUIET_AFTER_MOVES)

    def _next_release(self, *, is_rough: bool = False) -> Release:
        release = self._author.next(self._release, self._cls, changes_supervisors=not is_rough)
        self._history.append(f"release {release}")
        return release

    def _shuffled(self) -> list[ClusterNode]:
        return self._rng.sample(self._cluster.running, len(self._cluster.running))

    async def _replace(self) -> None:
        node = self._shuffled()[0]
        await self._start(self._release)
        await self._lose(node)

    async def _roll(self) -> None:
        self._release = self._next_release()
        for node in self._shuffled():
            await self._start(self._release)
            await self._lose(node)
            await self._use(self._rng.randint(0, 1))

    async def _roll_back(self) -> None:
        node, canary = self._shuffled()[0], await self._start(self._next_release())
        await self._lose(node)
        await self._use(self._rng.randint(0, 1))
        await self._start(self._release)
        await self._lose(canary)

    async def _rush(self) -> None:
        """Roll a release out without waiting for the tree."""
        self._release, old = self._next_release(is_rough=True), self._shuffled()
        for _ in old:
            await self._start(self._release)
        for node in old:
            await self._end(node)
            await self._cluster.settled()
        await self._heal_roughly()

    async def _storm(self) -> None:
        """Kill one node while another leaves."""
        leaver, victim = self._shuffled()[:2]
        for _ in range(2):
            await self._start(self._release)
        leaving = asyncio.create_task(self._end(leaver, may_kill=False))
        await asyncio.sleep(self._rng.uniform(0.0, 0.5))
        self._history.append(f"and kill {victim.name}")
        await self._kill(victim)
        await leaving
        await self._cluster.settled()
        await self._heal_roughly()

    # ---- checks ----------------------------------------------------------------------------------

    async def _check_name(self, kid: Kid) -> None:
        name = kid.path.rpartition("/")[2]
        for node in self._cluster.running:
            with pytest.raises(WrongArguments, match="lookup"):
                await node.ref(CLASSES[kid.cls], name).finish()
        if kid.path != "top":
            parent = self._tree.parent_of(kid)
            other_class = next(cls for cls in LEAVES if cls != kid.cls)
            line = Line(name, other_class, "taken")
            with pytest.raises(ValueError, match="remove_child"):
                await (await self._ref(parent.path)).add_child(spec_of(parent.path, line))

    async def _check_edition(self) -> None:
        c = self._cluster
        wished = {repr(self._stage.releases[node.name]) for node in c.running}
        edition = await c.running[-1].lookup(Edition, "edition")
        assert edition is not None
        assert await edition.release() in wished, "a named actor has arguments that no running node asks for"

    async def _heal_roughly(self) -> None:
        def lose_all(tree: Tree) -> None:
            tree.lose({kid.path for kid in tree.top.walk() if kid.restart is not TEMPORARY})
            for kid in list(tree.top.walk()):
                if kid.restart is TEMPORARY and kid.path not in self._stage.live:
                    tree.end(kid)

        await self._heal(lose_all, QUIET_AFTER_MOVES, is_rough=True)

    async def _heal(self, event: Callable[[Tree], None], quiet: float = QUIET, *, is_rough: bool = False) -> None:
        """Wait until the tree is what the model makes of an event, and check the rest."""
        c, stage = self._cluster, self._stage
        began = stage.changed_at = c.now
        while True:
            await asyncio.sleep(max(stage.changed_at + quiet - c.now, 0.1))
            if c.now + 0.001 >= stage.changed_at + quiet:
                tree = copy.deepcopy(self._tree)
                if not (difference := self._difference(tree, event, is_rough=is_rough)):
                    break
                assert c.now < began + WAIT_LIMIT, difference
            assert c.now < began + 2 * WAIT_LIMIT, "the tree does not come to rest"
        assert not stage.twins, stage.twins
        new: list[Any] = []
        await self._check_below(tree.top, await self._ref("top"), new, is_rough=is_rough)
        if new:
            await (await c.running[-1].spawn(props(Watcher), "watcher")).watch(new)
        for kid in tree.top.walk():
            kid.has_memory, kid.has_moved, kid.is_watched = True, False, kid is not tree.top
        self._tree, self._seen = tree, dict(stage.live)
        for log in (tree.notices, stage.notices, stage.starts, stage.live_when_watcher_started):
            log.clear()

    def _difference(self, tree: Tree, event: Callable[[Tree], None], *, is_rough: bool) -> str:
        live, heard = self._stage.live, self._stage.notices
        try:
            event(tree)
        except KeyError as error:
            return f"{error} does not run"
        expected = {(kid.path, kid.cls, kid.word) for kid in tree.top.walk()}
        found = {(life.path, life.cls, life.word) for life in live.values()}
        if expected != found:
            return f"missing: {sorted(expected - found)}; not expected: {sorted(found - expected)}"
        for kid in () if is_rough else tree.top.walk():
            if kid.has_memory != (live[kid.path] is self._seen.get(kid.path)):
                return f"{kid.path} should {'not ' if kid.has_memory else ''}have restarted"
        due = [path for path in tree.notices if path in heard or not self._may_miss_end_of(path, is_rough=is_rough)]
        if sorted(due) != sorted(set(heard) if is_rough else heard):  # a watcher that is killed may hear twice
            return f"notices for {sorted(heard)} instead of {sorted(due)}"
        return ""

    def _may_miss_end_of(self, path: str, *, is_rough: bool) -> bool:
        """Return whether the watcher has just moved, and found another actor of the same class at this path.

        The watch can then attach to the successor; see docs/guides/supervision.md#rules.
        """
        live = self._stage.live_when_watcher_started
        watched = self._seen[path]
        if not live:
            return False
        # If no actor ran at this path when the watcher started, the successor may still have come before the watch.
        found = live.get(path) or self._stage.live.get(path, watched)
        if found is watched or found.cls != watched.cls:
            return False
        if not is_rough:
            return True
        # The actor that was found may be one that should have ended, and has only restarted. It is certainly a
        # successor only if a supervisor above it has been replaced by one of another class.
        above = [life for life in self._seen.values() if path.startswith(f"{life.path}/")]
        return any(live.get(life.path, life).cls != life.cls for life in above)

    async def _check_below(self, parent: Kid, ref: Any, new: list[Any], *, is_rough: bool) -> None:
        """Check the order of a supervisor's children, and of their starts. Collect the refs of unwatched ones."""
        starts, paths = self._stage.starts, [kid.path for kid in parent.kids]
        if parent.cls in ON_LOSS:
            started = [path for path in dict.fromkeys(reversed(starts)) if path in paths][::-1]
            started = started if parent.has_memory else []
        else:  # a child whose arguments have changed restarts later, by itself
            turn = [kid.path for kid in parent.kids if kid.has_moved or parent.has_memory or not parent.has_moved]
            started = [path for path in dict.fromkeys(starts) if path in turn and starts.count(parent.path) < 2]
            started = [path for path in started if parent.has_memory or starts.count(path) == 1]
        assert is_rough or started == [path for path in paths if path in started], (
            f"{started} have started in that order"
        )
        if not parent.has_memory or any(not kid.has_memory for kid in parent.kids):
            names = await ref.names()
            assert names == [kid.name for kid in parent.kids], f"the children are {names} instead of {paths}"
        for kid in parent.kids:
            if not all(one.is_watched and one.has_memory for one in kid.walk()):
                below = await ref.child(kid.name)
                new += [] if kid.is_watched else [below]
                if kid.cls not in LEAVES:
                    await self._check_below(kid, below, new, is_rough=is_rough)


def check(seed: int, *, replaces_supervisors: bool = False) -> None:
    """Run one seed. Raise `AssertionError`, with the steps as notes, if the tree and the model part."""
    rng, history = Random(seed), list[str]()

    async def main() -> None:
        async with cluster(rng.choice((2, 2, 3)), config=CONFIG, hosts=[Watcher.__module__]) as c:
            await Story(c, rng, history, replaces_supervisors=replaces_supervisors).tell()

    try:
        run(main, seed, profile=CALM)
    except Exception as error:
        error.add_note("\n".join([*history, f"python -m tests.simulation.trees --first {seed} --count 1"]))
        raise
    finally:
        STAGES.clear()
