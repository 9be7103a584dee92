"""Remembers which keyed actors were stopped on this node, for watches that were not registered here then.

The registry tells whether a spawned actor has ended. A keyed actor has no row, and its next message starts it again,
so a watch that registers anew after the stop would notice nothing. Such a watch asks whether it has missed a stop. It
has if the stop came in a later view than the watch began in, or if a notice to its lost node was never acknowledged.
"""

from __future__ import annotations

import asyncio
import contextlib
from collections import Counter, OrderedDict
from typing import TYPE_CHECKING, Any

from ringcast.delays import delays
from ringcast.errors import CallError, CallTimeout, Unreachable

from ...routing.node_calls import AT_ONCE, FIRST_RETRY, LAST_RETRY, TryAgain
from ...transport import rpc
from ..rejoining.stop_log import STOPS_MAX, Target

if TYPE_CHECKING:
    from collections.abc import Iterable, Sequence

    from ....discovery.member import Identity
    from ...activation.host_services import HostServices
    from ...routing.node_calls import NodeCalls

BATCH = 200
"""The most actors in one question."""


class RecentStops:
    """The last stops of keyed actors on one node, and the way to ask other nodes for theirs."""

    def __init__(self, host: HostServices, system: NodeCalls) -> None:
        """Install the request handler."""
        self._host = host
        self._system = system
        self._stops: OrderedDict[Target, tuple[str, int]] = OrderedDict()
        """The reason of each actor's last stop, and the number of the view in which it happened."""
        self._last = "", 0
        """The latest of these pairs. Stops share it, to take little memory."""
        self._unheard: dict[Target, Counter[Identity]] = {}
        """For the few actors that have any: the notices that each node incarnation has not acknowledged."""
        system.serve(rpc.MISSED_STOPS, self._on_missed_stops)

    def add(self, target: Target, reason: str) -> None:
        """Remember that a keyed actor has ended on this node."""
        if (stop := (reason, self._host.view_number)) != self._last:
            self._last = stop
        self._stops[target] = self._last
        self._stops.move_to_end(target)
        if len(self._stops) > STOPS_MAX:
            self._unheard.pop(self._stops.popitem(last=False)[0], None)

    def follow_notice(self, target: Target, node: str, notice: asyncio.Task[None] | None) -> None:
        """Count the notice of a remembered stop as unheard, unless it ends while `node` is still the same member."""
        member = self._host.kinds.members.get(node)
        if target not in self._stops or member is None or notice is None:
            return
        run, unheard = member.identity, self._unheard.setdefault(target, Counter())
        unheard[run] += 1

        def ended(_: object) -> None:
            if (now := self._host.kinds.members.get(node)) is not None and now.identity == run:
                unheard[run] -= 1
                if not unheard.total() and self._unheard.get(target) is unheard:
                    del self._unheard[target]

        notice.add_done_callback(ended)

    async def _on_missed_stops(self, run: list[Any] | None, since: int, targets: list[Target]) -> list[str | None]:
        def missed(target: Target) -> str | None:
            reason, view = self._stops.get(target, (None, 0))
            is_unheard = run is not None and target in self._unheard and self._unheard[target][run[0], run[1]] > 0
            return reason if view > since or is_unheard else None

        return [missed((name, key)) for name, key in targets]

    async def missed(
        self, run: Identity | None, since: int, targets: Sequence[Target], nodes: Iterable[str]
    ) -> dict[Target, str]:
        """Ask `nodes` for the stops of `targets` that their watches have missed, and return the reasons.

        Args:
            run: The lost node incarnation that held the watches, if any.
            since: The number of a view in which the watches existed.
            targets: The watched keyed actors.
            nodes: The members on which those may have run since.
        """
        reasons: dict[Target, str] = {}

        async def ask(node: str) -> None:
            left = list(targets)

            async def ask_next() -> TryAgain:
                batch = left[-BATCH:]
                answers = await self._system.call(node, rpc.MISSED_STOPS(run and [*run], since, batch))
                reasons.update((target, why) for target, why in zip(batch, answers, strict=True) if why)
                del left[-BATCH:]
                return AT_ONCE

            with contextlib.suppress(CallError):  # a node of an earlier release remembers no stops, and refuses
                await self._system.repeat(
                    ask_next,
                    delays(FIRST_RETRY, LAST_RETRY),
                    while_=lambda: bool(left) and node in self._host.kinds.members,
                    despite=(Unreachable, CallTimeout),
                )

        await asyncio.gather(*map(ask, nodes))
        return reasons
