"""The watches held by this node's actors and application code.

The watcher's node registers each watch with the node of the watched actor, the *target* (`WatchedSide`). If the target
moves, the watch follows. If its node is lost and it does not continue elsewhere, the watcher's node fires the watch.

A watch also follows its watcher. A spawned watcher restores its watches from its row; its leaving node passes on the
ends of keyed targets, which nobody else remembers. A keyed watcher's watches are handed to its new owner: by this node
after a move, or by a backup if this node is lost (`WatchBackups`).

Two nodes may hand over the same watch, and the actor may have started a new watch by then. There is only one watch per
watcher and target, and a notice ends all watches that began before it. To detect duplicates, a watch records the view
in which it began, and the owner records the view of the last notice. A watch ends when `on_terminated` starts; a notice
that is still in a mailbox moves with the watch. Until then, watching the next actor of that name renews the watch.

A watch that has followed a keyed target asks whether that was stopped before it arrived (`RecentStops`). A watch of
application code stays on its node. If the cluster removes that node, the watch asks all members once it has rejoined.

A limited node may not watch remote actors. If a watcher moves to one, the watch stays here and is handed over only
once it has fired. A target on a limited node is polled.
"""

from __future__ import annotations

import asyncio
import contextlib
import itertools
from collections import OrderedDict
from collections.abc import Callable, Coroutine
from dataclasses import dataclass, replace
from typing import TYPE_CHECKING, Any

from ringcast.clock import monotonic
from ringcast.delays import delays
from ringcast.errors import CallError

from ....actors.ref import ActorRef, is_spawned, require_ref
from ....discovery.member import Identity, View
from ...activation.lifecycle.life import FENCED
from ...activation.messages.envelope import Envelope
from ...flow.slices import CHECK, TASK, Job, consume, run_to_end
from ...registry.registry import HasEnded
from ...routing.node_calls import AT_ONCE, NodeCalls, TryAgain
from ...transport import rpc
from ..rejoining.stop_log import Target, origin_in
from ..spawn_state import require_spawn_state, spawn_state_of
from .always_on import KEPT

if TYPE_CHECKING:
    from ...activation.cell import Cell
    from ...activation.host import Host
    from ...activation.messages.mailbox import Mailbox
    from ..lifecycle import ActorLifecycle

RETRY_DELAY = 0.5
"""Seconds until an unanswered request is retried."""

STALE_DELAY, STALE_DELAY_MAX = 0.04, 5.0
"""The first and the longest pause, in seconds, after the leader has returned a stale location."""

STALE_MAX = 8
"""The number of stale locations after which the target counts as ended."""

FOLLOW_ATTEMPTS = 4
"""How often a leaving node asks for a spawned watcher's new node. A node of release 0.1 always refuses."""

NOTIFIED_MAX = 10_000
"""The number of delivered notices that are remembered, to ignore duplicate handovers of their watches."""


@dataclass(slots=True, eq=False)
class Watch:
    """One watch held on this node.

    Attributes:
        number: Identifies the watch to other nodes.
        ref: The watched actor.
        notice: The callback, called once with the reason; None if the watcher is an actor.
        watcher: The watching actor; None for application code.
        since: The number of the view in which the watch began.
        host: The node incarnation that runs the target; None during the lookup.
        former_hosts: The other nodes with which the watch was registered, while the target ran there.
        unasked: The nodes that have owned a keyed target while the watch was not registered there.
        seeking: The lookup task, while it runs.
        reason: The reason why the target ended, once known.
        claim: The id of the spawn that created the target, once it is known.
        owed: The reasons of earlier actors of the target's name, whose notices are still in the mailbox.
        is_handed: Whether a handover to the watcher's new owner is in progress.
        is_resumed: Whether the watch was restored from the row of a spawned watcher.
    """

    number: int
    ref: ActorRef
    notice: Callable[[str], None] | None = None
    watcher: Target | None = None
    since: int = 0
    host: Identity | None = None
    former_hosts: tuple[str, ...] = ()
    unasked: tuple[str, ...] = ()
    seeking: asyncio.Task[None] | None = None
    reason: str | None = None
    claim: str = ""
    owed: tuple[str, ...] = ()
    is_handed: bool = False
    is_resumed: bool = False

    @property
    def target(self) -> Target:
        """The class name and key of the watched actor."""
        return self.ref._type_name, self.ref._key

    @property
    def has_keyed_watcher(self) -> bool:
        """Whether the watcher is a keyed actor."""
        return self.watcher is not None and not is_spawned(self.watcher[1])


class WatcherSide:
    """The watches of one node."""

    def __init__(self, host: Host, system: NodeCalls, lifecycle: ActorLifecycle) -> None:
        """Install the request handlers."""
        self._host = host
        self._lifecycle = lifecycle
        self._registry = lifecycle.registry
        self._system = system
        self._numbers = itertools.count(1)
        self._watches: dict[int, Watch] = {}
        self._by_watcher: dict[Target, dict[Target, Watch]] = {}
        self._notified: OrderedDict[tuple[Target, Target], int] = OrderedDict()
        """By keyed watcher and target: the last view whose watches have ended, by a notice or by `unwatch_for`."""
        self.unpinned: set[Target] = set()
        """The actors that have finished lingering since the last review. They are not lost with that node."""
        self._handing: set[asyncio.Task[Any]] = set()
        self._review: Job = self._review_watches([], set(), set())
        """Checks the watches against the current view."""
        system.serve(rpc.ENDED, self._on_ended)
        system.serve(rpc.REWATCH, self._on_rewatch)
        system.serve(rpc.RESUMED, self._on_resumed)

    async def watch(self, ref: ActorRef, notice: Callable[[str], None]) -> Callable[[], None]:
        """Call `notice` once with the reason when an actor ends. Return a function that cancels the watch."""
        watch = self._add(Watch(next(self._numbers), ref, notice))
        await self._begin(watch)
        return lambda: self._forget(watch)

    async def watch_for(self, cell: Cell, ref: Any) -> None:
        """Call the `on_terminated` of `cell`'s actor when `ref` ends, even if the watcher has moved by then."""
        target, watcher = require_ref(ref, "watch"), (cell.kind.name, cell.key)
        watched = target._type_name, target._key
        if (known := self._watch_of(watcher, watched)) is not None and await self._has_successor(known):
            await self._watch_again(known)
        if self._watch_of(watcher, watched) is None:
            await self._begin(self._add(Watch(next(self._numbers), target, watcher=watcher)))
        spawn_state = spawn_state_of(cell)
        if spawn_state is not None and self._watch_of(watcher, watched) is not None:
            spawn_state.watching = spawn_state.watching or {}
            spawn_state.watching[watched] = target._node
            await self._lifecycle.notes.write(spawn_state)

    async def _has_successor(self, watch: Watch) -> bool:
        """Return whether a watch has fired, and another actor has its target's name now."""
        with contextlib.suppress(CallError):
            if watch.reason is None and watch.host is not None:
                await self._system.call(watch.host[0], rpc.LOAD())  # any call would do: its reply follows the notice
                await asyncio.sleep(0)
            if watch.reason is not None:
                return watch.ref._node is None or (await self._registry.find(*watch.target))[0] is not None
        return False

    async def _watch_again(self, watch: Watch) -> None:
        """Turn a watch whose notice is still in the mailbox to the next actor of that name."""
        if self._is_current(watch) and watch.reason is not None and not watch.is_handed:
            self._end_fired(watch)
            watch.owed += (watch.reason,)
            watch.number, watch.since, watch.is_resumed, watch.claim = next(self._numbers), 0, False, ""
            watch.reason, watch.host, watch.former_hosts, watch.unasked = None, None, (), ()
            await self._begin(self._add(watch))

    async def unwatch_for(self, cell: Cell, ref: Any) -> None:
        """End the watch that `cell`'s actor has on `ref`, even one that is still on its way from a former node."""
        target, watcher = require_ref(ref, "unwatch"), (cell.kind.name, cell.key)
        watched = target._type_name, target._key
        if (watch := self._watch_of(watcher, watched)) is not None:
            self._forget(watch)
        if (spawn_state := spawn_state_of(cell)) is None:
            self._ignore_handovers(watcher, watched, self._view_number - 1)  # the actor may watch again in this view
        elif spawn_state.watching and watched in spawn_state.watching:
            del spawn_state.watching[watched]
            await self._lifecycle.notes.write(spawn_state)

    def resume(self, cell: Cell) -> None:
        """Restore the watches of a spawned actor that restarts on this node."""
        for (name, key), hint in (require_spawn_state(cell).watching or {}).items():
            ref = self._host.kinds.ref_by_name(name, key, hint)
            self._seek(self._add(Watch(next(self._numbers), ref, watcher=(cell.kind.name, cell.key), is_resumed=True)))

    def _add(self, watch: Watch) -> Watch:
        self._watches[watch.number] = watch
        watch.since = watch.since or self._view_number
        if watch.watcher is not None:
            self._by_watcher.setdefault(watch.watcher, {})[watch.target] = watch
        return watch

    def _watch_of(self, watcher: Target, target: Target) -> Watch | None:
        return self._by_watcher.get(watcher, {}).get(target)

    @property
    def _view_number(self) -> int:
        view = self._host.kinds.view
        return 0 if view is None else view.number

    async def _begin(self, watch: Watch) -> None:
        try:
            await self._register(watch)
        except BaseException:
            self._drop(watch)
            raise

    # ---- registering with the target's node ------------------------------------------------------

    async def _register(self, watch: Watch) -> None:
        """Register a watch with the target's node, or fire it if the target has ended.

        Raises:
            CallError: If no member hosts a keyed target, or its owner does not reply.
        """
        name, key, hint = *watch.target, watch.ref._node
        last, stale_pauses = "", itertools.islice(delays(STALE_DELAY, STALE_DELAY_MAX), STALE_MAX)

        async def attempt() -> TryAgain | None:
            nonlocal last
            if not self._registry.has_view:  # fenced: the target's node would drop the watch with this incarnation
                return TryAgain()
            try:
                where = await self._lifecycle.spawner.locate(watch.ref, afresh=bool(last))
            except HasEnded:
                self._fire(watch, "lost" if hint not in self._host.kinds.members else "ended")
                return None
            if where == last:
                if (pause := next(stale_pauses, None)) is None:
                    self._fire(watch, "ended")
                    return None
                await self._host.wait_for_view(pause)
            watch.host = host = self._registry.identity_of(where)
            me = self._registry.me
            run = None if watch.watcher is None or me is None else [*me]
            arguments, claim = (name, key, self._host.node_id, watch.number, run), ""
            if hint is not None and self._system.can_call(where, rpc.WATCH_SPAWNED):
                reason, claim = await self._system.call(where, rpc.WATCH_SPAWNED(*arguments))
            else:
                reason = await self._system.call(where, rpc.WATCH(*arguments))
            if claim and watch.claim not in ("", claim):  # it has ended after a move, and this is its namesake
                self._fire_from_afar(watch, "ended")
                return None
            watch.claim = watch.claim or claim
            await self._back_up(watch)
            if hint is None and self._owner(watch.target) not in (None, where):  # a review skips a watch in this state
                watch.former_hosts += (where,)
            elif reason is None and host is not None and self._registry.identity_of(where) == host:
                if where != self._host.node_id and self._system.peers.is_limited(where):
                    self._host.background(self._poll(watch, host))
                return None
            last = where
            return AT_ONCE

        await self._system.repeat(
            attempt,
            RETRY_DELAY,
            while_=lambda: watch.number in self._watches and watch.reason is None,
            despite=() if hint is None else CallError,  # a spawned target's node, or its row's leader, may be lost
        )

    async def _poll(self, watch: Watch, host: Identity) -> None:
        """Poll a limited node for the end of a target, as long as the target is on that node."""

        def is_due() -> bool:
            is_there = watch.host == host and host[0] in self._host.kinds.members
            return is_there and watch.number in self._watches and watch.reason is None

        while is_due():  # not `repeat`: each round is a new question, and `call_while` repeats an unanswered one
            reason = await self._system.call_while(is_due, host[0], rpc.END_OF(self._host.node_id, watch.number))
            if reason is not None and watch.host == host:
                self._fire(watch, reason)

    async def _back_up(self, watch: Watch) -> None:
        if watch.has_keyed_watcher and watch.watcher is not None and self._is_current(watch):
            # A backup asks for the stops after a view. A watch that has fired may have done so in its first one.
            since = watch.since if watch.reason is None else watch.since - 1
            await self._lifecycle.watch_backups.store(watch.watcher, watch.target, watch.ref._node, watch.host, since)

    def _seek(self, watch: Watch) -> asyncio.Task[None]:
        """Return the task that locates the target and registers the watch, starting it if necessary."""
        if watch.seeking is None:
            watch.seeking = self._host.background(self._find(watch))
        return watch.seeking

    async def _find(self, watch: Watch) -> None:
        async def attempt() -> None:
            watch.host = None
            await self._register(watch)
            if watch.ref._node is None and watch.host is not None and watch.since < self._view_number:
                self._host.background(self._ask_for_stop(watch, (watch.host[0], *watch.unasked)))
            watch.unasked = ()

        try:
            await self._system.repeat(attempt, RETRY_DELAY, while_=lambda: watch.number in self._watches)
        finally:
            watch.seeking = None

    async def _ask_for_stop(self, watch: Watch, nodes: tuple[str, ...]) -> None:
        """Fire a watch whose keyed target was stopped on one of `nodes` before the watch had followed it there."""
        stops = await self._lifecycle.stops.missed(None, watch.since, [watch.target], dict.fromkeys(nodes))
        if stops:
            self._fire_from_afar(watch, stops[watch.target])

    def _forget(self, watch: Watch) -> None:
        """End a watch, and withdraw it from the nodes with which it is registered."""
        if watch.number in self._watches:
            self._drop(watch)
            request = rpc.UNWATCH(*watch.target, self._host.node_id, watch.number)
            for node in dict.fromkeys(watch.former_hosts + (watch.host[:1] if watch.host else ())):
                self._system.post(node, request, repeat_while=lambda: True)

    def _end_fired(self, watch: Watch) -> None:
        """End a watch that has fired. The node that fired it has forgotten it already."""
        (self._forget if watch.former_hosts else self._drop)(watch)

    def _drop(self, watch: Watch) -> None:
        self._watches.pop(watch.number, None)
        if watch.watcher is not None and self._is_current(watch):
            del self._by_watcher[watch.watcher][watch.target]
            if not self._by_watcher[watch.watcher]:
                del self._by_watcher[watch.watcher]
            self._lifecycle.watch_backups.withdraw(watch.watcher, watch.target)

    # ---- the notice ------------------------------------------------------------------------------

    async def _on_ended(self, number: int, reason: str) -> None:
        if (watch := self._watches.get(number)) is not None:
            self._fire(watch, reason)

    def _fire(self, watch: Watch, reason: str) -> None:
        if not self._is_current(watch) or watch.reason is not None:
            return
        watch.reason = reason
        if watch.notice is not None:
            self._end_fired(watch)
            watch.notice(reason)
        elif not watch.is_handed:
            self._notify(watch, reason)

    def _fire_from_afar(self, watch: Watch, reason: str) -> None:
        """Fire a watch for an end that the node with which it is registered knows nothing of."""
        watch.former_hosts += watch.host[:1] if watch.host else ()
        self._fire(watch, reason)

    def _notify(self, watch: Watch, reason: str) -> None:
        """Put the notice into the watcher's mailbox, activating a keyed watcher if necessary."""
        assert watch.watcher is not None, "only actors get notices by mailbox"
        kinds = self._host.kinds
        kind, key = kinds.named(watch.watcher[0]), watch.watcher[1]
        cell = kind.cells.get(key)
        if cell is None:
            if is_spawned(key) or kinds.owner_or_none(kind, key) != self._host.node_id:
                return  # the watcher has ended, or the next view triggers a handover
            cell = self._host.activate(kind, key)
        hook = kind.hooks["on_terminated"]

        async def on_terminated(actor: Any, ref: Any, reason: str) -> None:
            if watch.is_handed or watch.number not in self._watches or not (watch.owed or watch.reason):
                return
            if watch.owed:
                reason, watch.owed = watch.owed[0], watch.owed[1:]
            else:
                reason = watch.reason or reason
                self._end_fired(watch)
                self._finish(cell, watch)
            await hook.function(actor, ref, reason)  # type: ignore[misc]

        cell.run_hook(replace(hook, function=on_terminated), watch.ref, reason)

    def repeat_notice(self, cell: Mailbox, envelope: Envelope) -> bool:
        """Deliver a notice again that has left the mailbox without a turn. Return False if its watch has ended."""
        ref = envelope.args[0]
        watch = self._watch_of((cell.kind.name, cell.key), (ref._type_name, ref._key))
        if watch is None or (reason := watch.owed[0] if watch.owed else watch.reason) is None:
            return False

        def notify() -> None:
            if self._host.ended is None and self._is_current(watch) and not watch.is_handed:
                self._notify(watch, reason)

        self._host.background(self._back_up(watch))  # the target's node takes the notice for heard
        # A cell that is still there has refused the notice, and would refuse it again now.
        self._host.loop.call_later(RETRY_DELAY if cell.key in cell.kind.cells else 0.0, notify)
        return True

    def _finish(self, cell: Cell, watch: Watch) -> None:
        """Record that a notice is being delivered, so it is not delivered again."""
        if (spawn_state := spawn_state_of(cell)) is not None:
            if spawn_state.watching is not None:
                spawn_state.watching.pop(watch.target, None)
                self._lifecycle.notes.note(spawn_state)
            return
        assert watch.watcher is not None, "only actors get notices by mailbox"
        self._ignore_handovers(watch.watcher, watch.target, self._view_number)

    def _ignore_handovers(self, watcher: Target, target: Target, view: int) -> None:
        """Record that a keyed actor's watches of a target have ended, if they began in this view or before."""
        told = watcher, target
        self._notified[told] = max(view, self._notified.pop(told, view))  # reinsert, so the oldest entry is first
        if len(self._notified) > NOTIFIED_MAX:
            del self._notified[next(iter(self._notified))]

    # ---- watchers that end or move ---------------------------------------------------------------

    def released(self, cell: Cell, reason: str) -> None:
        """Drop the watches of a removed activation. A keyed watcher that goes idle or moves keeps its watches."""
        if cell.spawn_state is None and reason not in ("stopped", "ended"):
            return
        watcher = cell.kind.name, cell.key
        if watcher not in self._by_watcher:
            return
        if reason == "leaving" and require_spawn_state(cell).outlives_its_node:
            self.start_handing(self._follow_watcher(cell.me, watcher))
        else:
            self._host.run_in_slices(self._release(watcher, self._by_watcher.pop(watcher), reason))

    async def _follow_watcher(self, ref: ActorRef, watcher: Target) -> None:
        """Keep a spawned watcher's watches on keyed actors until its new node has them, and pass on their ends."""
        spawner = self._lifecycle.spawner
        keyed = [watch for watch in self._by_watcher.get(watcher, {}).values() if watch.ref._node is None]
        passed_on: list[list[Any]] = []

        async def pass_on() -> TryAgain | None:
            nonlocal passed_on
            if (ends := [[watch.target, watch.reason] for watch in keyed]) == passed_on:
                return None
            if not await self._system.call(await spawner.locate(ref, afresh=True), rpc.RESUMED(watcher, ends)):
                return TryAgain()
            passed_on = ends
            return AT_ONCE

        await spawner.reported(*watcher)
        pauses = itertools.islice(delays(STALE_DELAY, RETRY_DELAY), FOLLOW_ATTEMPTS)
        await self._system.repeat(pass_on, pauses, while_=spawner.has_successors)
        await run_to_end(self._release(watcher, self._by_watcher.pop(watcher, {}), "leaving"))

    async def _on_resumed(self, watcher: Target, ends: list[list[Any]]) -> bool:
        """Fire the resumed watches whose targets have ended, and wait until the others are registered.

        Args:
            watcher: The class name and key of a spawned actor that has moved here. Return False if it has not.
            ends: Each keyed actor that it watches, with the reason why that has ended, or None.
        """
        if watcher[1] not in self._host.kinds.named(watcher[0]).cells:
            return False
        for (name, key), reason in ends:
            if (watch := self._watch_of((watcher[0], watcher[1]), (name, key))) is None or not watch.is_resumed:
                continue  # the watcher has had its notice here
            if reason is not None:
                self._fire(watch, reason)
            elif watch.seeking is not None:
                await asyncio.shield(watch.seeking)
        return True

    def _release(self, watcher: Target, watches: dict[Target, Watch], reason: str) -> Job:
        while watches:
            target, watch = watches.popitem()
            if self._watch_of(watcher, target) is None:  # a new activation may watch it again
                self._lifecycle.watch_backups.withdraw(watcher, target)
            if reason == FENCED:
                self._drop(watch)
            else:
                self._forget(watch)
            yield TASK

    def _is_current(self, watch: Watch) -> bool:
        """Return False if a watch has ended, or only waits for `_release`."""
        if watch.watcher is None:
            return watch.number in self._watches
        return self._watch_of(watch.watcher, watch.target) is watch

    def fenced(self) -> None:
        """Handle the end of this incarnation: drop actors' watches, and mark the others for registering again."""
        self._finish_review()
        hosts: dict[Watch, Identity | None] = {}
        for watch in list(self._watches.values()):
            if watch.watcher is not None:
                self._drop(watch)
            elif watch.ref._node is None:
                hosts[watch] = watch.host
            watch.host = None
        self._notified.clear()
        if hosts and (me := self._registry.me) is not None:
            self._host.background(self._catch_up(me, self._view_number, hosts))

    async def _catch_up(self, run: Identity, last_view: int, hosts: dict[Watch, Identity | None]) -> None:
        """After rejoining, fire the watches whose keyed targets were stopped or lost while this node was no member.

        Args:
            run: The incarnation of this node that has ended.
            last_view: The number of its last view.
            hosts: For each watch, the node on which its target ran then.
        """
        while not self._registry.has_view:
            await self._host.wait_for_view(STALE_DELAY_MAX)
        await run_to_end(self._review)
        for watch in hosts:  # registers them first, so that a later stop is reported
            if watch.seeking is not None:
                await asyncio.shield(watch.seeking)
        targets = [watch.target for watch in hosts]
        stops = await self._lifecycle.stops.missed(run, last_view, targets, list(self._host.kinds.members))
        for watch, host in hosts.items():
            if watch.target in stops or (host is not None and self._is_lost(watch.target, None, host)):
                self._fire_from_afar(watch, stops.get(watch.target, "lost"))

    def view_changed(self, view: View) -> None:
        """Fire the watches on lost targets, and follow the targets and watchers that have moved."""
        self._finish_review()
        runs, unpinned, self.unpinned = {member.identity for member in view.members}, self.unpinned, set()
        self._review = self._review_watches(list(self._watches.values()), runs, unpinned)
        self._host.run_in_slices(self._review)

    def _finish_review(self) -> None:
        """Finish with the previous view. A watch that missed its target's move would report the target as lost."""
        for _ in self._review:
            pass

    def _review_watches(self, watches: list[Watch], runs: set[Identity], unpinned: set[Target]) -> Job:
        for watch in consume(watches):
            if (
                self._is_current(watch)
                and watch.has_keyed_watcher
                and not watch.is_handed
                and not self._is_owned(watch)
            ):
                self._hand_over(watch)
                yield TASK
            yield TASK if self._follow_target(watch, runs, unpinned) else 2 * CHECK

    def _follow_target(self, watch: Watch, runs: set[Identity], unpinned: set[Target]) -> bool:
        """Fire a watch or register it again if its target is lost or has moved; return whether it has."""
        if not self._is_current(watch) or watch.reason is not None:
            return False  # it has ended, or its notice is on the way
        name, is_keyed = watch.target[0], watch.ref._node is None
        owner = self._owner(watch.target) if is_keyed else None
        if owner is not None and owner not in (watch.host and watch.host[0], *watch.unasked):
            watch.unasked += (owner,)
        if watch.seeking is not None:
            return False
        if watch.host is None or watch.host not in runs:
            if is_keyed and watch.host and not (self._host.kinds.named(name).is_durable or watch.target in unpinned):
                self._fire(watch, "lost")
                return True
        elif owner in (None, watch.host[0]):
            return False
        elif watch.host[0] not in watch.former_hosts:
            watch.former_hosts += (watch.host[0],)  # it still reports an end during the target's last turn there
        self._seek(watch)
        return True

    def _is_owned(self, watch: Watch) -> bool:
        assert watch.watcher is not None, "only the watches of actors move"
        return self._owner(watch.watcher) == self._host.node_id

    def _owner(self, actor: Target) -> str | None:
        return self._host.kinds.owner_or_none(self._host.kinds.named(actor[0]), actor[1])

    def _hand_over(self, watch: Watch) -> None:
        watch.is_handed = True
        self.start_handing(self._hand(watch))

    def start_handing(self, handover: Coroutine[Any, Any, None]) -> None:
        """Run a handover in the background. This node waits for it before it leaves."""
        task = self._host.background(handover)
        self._handing.add(task)
        task.add_done_callback(self._handing.discard)

    async def _hand(self, watch: Watch) -> None:
        """Hand a watch to the watcher's owner, and retry until it is accepted or the watcher is local again."""
        watcher = watch.watcher
        assert watcher is not None, "only the watches of actors move"

        async def attempt() -> TryAgain:
            host = None if watch.host is None else [*watch.host]  # the target may move while this is repeated
            owner, reason = self._owner(watcher), watch.reason
            request = rpc.REWATCH(watcher, watch.target, watch.ref._node, host, watch.since, reason)
            if owner is None:
                return TryAgain()
            may_take_it = reason is not None or await self._registry.hosts.is_unrestricted(owner)
            if may_take_it and await self._system.call(owner, request):
                if watch.reason == reason and not self._is_owned(watch):  # it may have been handed back
                    self._forget(watch)
                return AT_ONCE
            if reason is None and (me := asyncio.current_task()) is not None:
                self._handing.discard(me)  # do not delay leaving: the backups have the watch
            return TryAgain()

        await self._system.repeat(
            attempt, RETRY_DELAY, while_=lambda: self._is_current(watch) and not self._is_owned(watch)
        )
        watch.is_handed = False
        if self._is_current(watch) and watch.reason is not None:
            self._notify(watch, watch.reason)

    async def _on_rewatch(
        self,
        watcher: Target,
        target: Target,
        hint: str | None,
        host: list[Any] | None,
        since: int,
        reason: str | None,
    ) -> bool:
        """Take over a watch whose watcher has moved here. Return True once it is registered and backed up.

        Args:
            watcher: The class name and key of the watching actor.
            target: The class name and key of the watched actor.
            hint: The node in the target's ref, if the target is spawned.
            host: The node incarnation that last ran the target.
            since: The number of the view in which the watch began.
            reason: The reason why the target ended, if it has.
        """
        if not self._registry.has_view:
            return False  # this node has been fenced, and its view is that of its former incarnation
        watcher_id, target_id = (watcher[0], watcher[1]), (target[0], target[1])
        if target_id == KEPT:
            await self._lifecycle.always_on.take_over(watcher_id, since, origin_in(hint))
            return True
        if since <= self._notified.get((watcher_id, target_id), -1):
            return True
        if reason is None and host is not None and self._is_lost(target_id, hint, (host[0], host[1])):
            owner = self._owner(watcher_id)
            if owner != self._host.node_id and (owner is None or await self._registry.hosts.is_unrestricted(owner)):
                return False  # this node's view is behind, and may lack the target's node because that has just joined
            reason = "lost"
        if (watch := self._watch_of(watcher_id, target_id)) is None:
            ref = self._host.kinds.ref_by_name(*target_id, hint)
            watch = self._add(Watch(next(self._numbers), ref, watcher=watcher_id, since=since))
        if reason is not None:
            await self._back_up(watch)
            self._fire_from_afar(watch, reason)
        elif watch.host is None and watch.reason is None:
            seeking = self._seek(watch)
            if hint is None and host is not None and host[0] != self._owner(target_id):
                await self._register_with_former_host(watch, host[0])
            await asyncio.shield(seeking)
        if not watch.is_handed and watch.number in self._watches and not self._is_owned(watch):
            self._hand_over(watch)
        return True

    async def _register_with_former_host(self, watch: Watch, node: str) -> None:
        """Register a watch with the node that its keyed target is leaving, where it may end during its last turn."""
        if node in self._host.kinds.members and (me := self._registry.me) is not None:
            watch.former_hosts += (node,)
            with contextlib.suppress(CallError):
                await self._system.call(node, rpc.WATCH(*watch.target, self._host.node_id, watch.number, [*me]))

    def _is_lost(self, target: Target, hint: str | None, host: Identity) -> bool:
        """Return whether the target is a non-durable keyed actor whose `host` has left the view."""
        is_over = self._registry.identity_of(host[0]) != host
        return is_over and hint is None and not self._host.kinds.named(target[0]).is_durable

    async def handed_over(self, seconds: float) -> None:
        """Wait up to `seconds` until other members have taken over the watches of this leaving node's keyed actors."""
        end = monotonic() + seconds
        if (view := self._host.kinds.view) is not None:
            self.view_changed(view)  # for the watchers that have lingered until now
        await run_to_end(self._review)
        while not self._lifecycle.watched.is_clear and monotonic() < end:
            await self._host.wait_for_view(STALE_DELAY)
        while self._handing and self._lifecycle.spawner.can_hand_over() and (left := end - monotonic()) > 0:
            await asyncio.wait(list(self._handing), timeout=min(left, RETRY_DELAY))
