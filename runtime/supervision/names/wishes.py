"""Decides when a named actor of the root gets other arguments, labels or another restart policy.

A process's first spawn of a name is its *wish*, which lasts until the process ends or the actor is stopped. The actor
changes once no member wishes for what it has, and one wishes for something else. So a rolling deployment applies its
arguments when the last old process has gone, a rollback does the same, and a script never restarts a service's actor.

If several wishes wait, that of a serving member comes first, and then that of the youngest. Otherwise a notebook could
take the actor when the last old process has gone, and keep the deployment's arguments from it for as long as it runs.

Wishes are not replicated. A process whose wish is not in force asks all members about theirs: at its spawn, and
whenever a member has gone. The actor's node takes the change only if nobody has made another one meanwhile.
"""

import asyncio
from dataclasses import dataclass
from typing import TYPE_CHECKING

from ringcast._timing.delays import delays
from ringcast.errors import CallError

from ....actors.ref import SPAWNED
from ....actors.supervision import TEMPORARY, Restart
from ...routing.node_calls import NodeCalls, TryAgain
from ...transport import rpc
from ..spawning.arguments import is_same_spec
from .exchange import is_full

if TYPE_CHECKING:
    from ....discovery.member import Identity, Member, View
    from ...activation.host import Host
    from ...registry.rows import RegistryRow
    from ...registry.taken_names import TakenName
    from ..actor_ids import ActorId
    from ..supervision import Supervision

SPAWN_WAIT = 2.0
"""Seconds for which a spawn waits for the decision, so that its next call already meets the new arguments."""

FIRST_RETRY = 0.1
LAST_RETRY = 5.0
"""The shortest and the longest pause, in seconds, while a member does not answer or the actor moves."""

DECISIONS_AT_ONCE = 50
"""The most wishes that one node asks the others about at the same time."""


@dataclass(slots=True, eq=False)
class _Wish:
    """What this process has asked of one actor.

    Attributes:
        spec: The encoded arguments and placement.
        restart: The restart policy.
        made_as: This node's incarnation at that time.
        after_stop_ms: The time of the name's last known stop. A later one ends the wish.
        is_in_force: Whether the actor is known to be as wished.
        has_default_name: Whether ``supervise`` has asked for it without a name.
        pursuit: The task that tries to bring it into force.
    """

    spec: bytes
    restart: Restart
    made_as: Identity | None
    after_stop_ms: int
    is_in_force: bool = False
    has_default_name: bool = False
    pursuit: asyncio.Task[None] | None = None


class SpawnWishes:
    """The wishes of one process."""

    def __init__(self, host: Host, node_calls: NodeCalls, supervision: Supervision) -> None:
        self._host = host
        self._node_calls = node_calls
        self._supervision = supervision
        self._registry = supervision.registry
        self._wishes: dict[ActorId, _Wish] = {}
        self._members: set[Identity] = set()
        self._decisions = asyncio.Semaphore(DECISIONS_AT_ONCE)
        node_calls.serve(rpc.WISHES_FOR, self._on_wishes_for)

    # ---- the spawns of this process --------------------------------------------------------------

    def begin_spawn(self, row: RegistryRow) -> bool:
        """Record the wish of a spawn that is about to claim `row`. Return False if this process has one already."""
        if row.actor in self._wishes:
            return False
        self._wishes[row.actor] = self._wish_for(row)
        return True

    async def end_spawn(self, row: RegistryRow, *, is_first: bool, is_new: bool) -> None:
        """Record that a spawn has created its actor, or else try to bring the wish of a first spawn into force."""
        if is_new:
            if not self._supervision.stop_exchange.is_row_stopped(row):
                wish = self._wishes[row.actor] = self._wish_for(row)
                wish.is_in_force = True
        elif is_first or row.actor not in self._wishes:  # the news of a predecessor's stop may have come meanwhile
            wish = self._wishes.setdefault(row.actor, self._wish_for(row))
            await asyncio.wait([self._pursue(row.actor, wish)], timeout=SPAWN_WAIT)

    def spec_of(self, actor: ActorId) -> bytes | None:
        """Return the encoded arguments and placement that this process wishes for, if any."""
        wish = self._wishes.get(actor)
        return None if wish is None else wish.spec

    def withdraw(self, actor: ActorId) -> None:
        """Drop the wish of a spawn that has failed."""
        self._wishes.pop(actor, None)

    def forget_if_stopped(self, actor: ActorId) -> None:
        """Drop the wish for an actor that has been stopped since."""
        wish = self._wishes.get(actor)
        if wish is not None and self._last_stop_ms(actor) > wish.after_stop_ms:
            del self._wishes[actor]

    def mark_default_name(self, actor: ActorId) -> None:
        """Record that this process has asked for a tree without giving its name."""
        if actor in self._wishes:
            self._wishes[actor].has_default_name = True

    def is_asked_by_name(self, entry: TakenName) -> bool:
        """Return whether this process has spawned an actor, and always given its name."""
        wish = self._wishes.get((entry.class_name, (SPAWNED, entry.path)))
        return wish is not None and not wish.has_default_name

    def may_replace_revived(self, actor: ActorId) -> bool:
        """Return whether an actor that a rejoin has brought back is this process's own, and not only found by it."""
        wish = self._wishes.get(actor)
        return wish is not None and (wish.is_in_force or wish.made_as != self._registry.me)

    def _wish_for(self, row: RegistryRow) -> _Wish:
        return _Wish(row.spec, row.restart, self._registry.me, self._last_stop_ms(row.actor))

    def _last_stop_ms(self, actor: ActorId) -> int:
        return self._supervision.stop_exchange.log.time_for(actor, 0)

    # ---- bringing wishes into force --------------------------------------------------------------

    def view_changed(self, view: View) -> None:
        """Try the open wishes again if a member has gone."""
        former_members = self._members
        self._members = {member.identity for member in view.members}
        if former_members <= self._members:
            return
        for actor, wish in self._wishes.items():
            if not wish.is_in_force:
                self._pursue(actor, wish)

    def rejoined(self) -> None:
        """Try all wishes again, because the actors may have changed while this node was away."""
        for actor, wish in self._wishes.items():
            wish.is_in_force = False
            self._pursue(actor, wish)

    def _pursue(self, actor: ActorId, wish: _Wish) -> asyncio.Task[None]:
        def is_wanted() -> bool:
            return self._wishes.get(actor) is wish and self._registry.has_view and not self._host.is_leaving

        async def attempt() -> TryAgain | None:
            view = self._host.view
            async with self._decisions:
                must_repeat = await self._decide(actor, wish)
            return TryAgain() if must_repeat or (view is not self._host.view and not wish.is_in_force) else None

        async def pursue() -> None:
            await self._node_calls.repeat(attempt, delays(FIRST_RETRY, LAST_RETRY), while_=is_wanted)

        if wish.pursuit is None or wish.pursuit.done():
            wish.pursuit = self._host.background(pursue())
        return wish.pursuit

    async def _decide(self, actor: ActorId, wish: _Wish) -> bool:
        """Change an actor unless it is as some member wishes. Return whether it has to be looked at again.

        Raises:
            CallError: If a member does not answer.
        """
        row = await self._registry.row_of_named(*actor)
        if row is None or row.is_local or row.restart is TEMPORARY:
            return False  # such an actor ends with its node
        wish.is_in_force = self._is_fulfilled(wish, row.type_name, row.spec, row.restart)
        if wish.is_in_force or await self.is_wished_elsewhere(actor, row.spec, row.restart):
            return False
        if await self._is_wished_by(self._members_with_priority(), actor, None, None):
            return True  # until that wish is in force, or has ended
        if self._wishes.get(actor) is not wish or self._host.is_leaving:
            return False
        if await self._supervision.replacer.replace_in_row(row, wish.spec, wish.restart):
            # A process that has made its first spawn during the question learns from this one that it is overruled.
            await self.is_wished_elsewhere(actor, wish.spec, wish.restart)
        return True

    async def is_wished_elsewhere(self, actor: ActorId, spec: bytes | None, restart: Restart | None) -> bool:
        """Return whether another member wishes for an actor with this spec and policy, or with any if they are None.

        Raises:
            CallError: If none says so, and one does not answer.
        """
        return await self._is_wished_by(self._other_spawners(), actor, spec, restart)

    async def _is_wished_by(
        self, members: list[Member], actor: ActorId, spec: bytes | None, restart: Restart | None
    ) -> bool:
        nodes = [member.id for member in members]
        request = rpc.WISHES_FOR(*actor, spec, None if restart is None else restart.value)
        answers = (await self._node_calls.call_each(nodes, request)).values()
        if any(answer is True for answer in answers):
            return True
        for answer in answers:
            if isinstance(answer, CallError):
                raise answer
        return False

    async def _on_wishes_for(self, type_name: str, key: rpc.Key, spec: bytes | None, restart: str | None) -> bool:
        wish = self._wishes.get((type_name, key))
        if wish is None or spec is None:
            return wish is not None
        is_fulfilled = self._is_fulfilled(wish, type_name, spec, Restart(restart))
        if wish.is_in_force and not is_fulfilled:
            wish.is_in_force = False
            self._pursue((type_name, key), wish)  # the asker may give way to it
        return is_fulfilled

    def _is_fulfilled(self, wish: _Wish, type_name: str, spec: bytes, restart: Restart) -> bool:
        return wish.restart is restart and is_same_spec(self._host.codec, type_name, spec, wish.spec)

    def _members_with_priority(self) -> list[Member]:
        """Return the members whose waiting wishes come before those of this process."""
        members = self._host.members
        serving = self._host.classes.prefer_serving(members)

        def priority(member: Member) -> tuple[bool, tuple[int, str]]:
            return member.id in serving, member.seniority

        me = members.get(self._host.node_id)
        staying = (member for member in self._other_spawners() if not member.leaving)
        return [member for member in staying if me is None or priority(member) > priority(me)]

    def _other_spawners(self) -> list[Member]:
        """Return the other members that can spawn. A limited one cannot."""
        return [member for member in self._host.other_members() if is_full(member)]
