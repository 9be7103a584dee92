"""Lets a run leave memory while it waits for a *child*: a run of another actor that is one of its steps.

1. A child that takes a while answers the step's ask with `parking`. It has stored who asks, and so promises a wake-up.
2. The parent saves that, and counts as waiting. Its row gets the due time `PARKED`, which no poll finds.
3. Before the child ends, it wakes the parent, whose row is due again from then on. It parks nobody after that. If it
   crashes in between, its next activation ends it in the same way.
4. The parent asks again, and gets the outcome. It also does so in each new activation, so a wake-up carries nothing.

A node of release 0.3 wakes nobody. But its polls do find `PARKED`, and it keeps such a parent in memory. While one is a
member, no child parks its parent, and the other nodes activate the parked parents too.
"""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import Generator
from typing import TYPE_CHECKING

from ringcast.delays import delays
from ringcast.errors import RingcastError

from .....actors.ref import display
from .....discovery.member import PARENTS
from ....transport import verbs
from ...rows.row_items import decode, encode
from ...rows.row_names import actor_of_row
from ...turn.step_receipts import StepAsk
from ..history.receipts import waiting_steps
from ..history.records import INTERNAL, PARENT, StepRecord, StepStatus

if TYPE_CHECKING:
    from ....activation.host import Host
    from ...access.node_store import NodeStore
    from ...turn.cell import TransactionalCell

_RECORD = INTERNAL + PARENT


def parent_record(ask: StepAsk) -> StepRecord:
    """Return the record with which a child remembers the step that it belongs to."""
    return StepRecord(_RECORD, PARENT, StepStatus.DONE, outcome=encode(ask[:3]))


def parent_in(records: dict[str, StepRecord]) -> StepAsk | None:
    """Return the step that a run with these records belongs to, if any."""
    with contextlib.suppress(KeyError, TypeError, ValueError):
        row, item, may_park = decode(records[_RECORD].outcome)
        return StepAsk(str(row), str(item), bool(may_park))
    return None


class ParentWakeups:
    """One node's steps that wait for children, and its wake-ups of others."""

    def __init__(self, host: Host, store: NodeStore) -> None:
        """Start with no step."""
        self._host, self._store = host, store
        self._listening: dict[str, asyncio.Future[None]] = {}
        self._has_seen_older = False

    @property
    def is_agreed(self) -> bool:
        """Whether every member wakes parents."""
        return all(PARENTS in member.features for member in self._host.kinds.members.values())

    def view_changed(self) -> None:
        """Note a member that may end children without a wake-up, however soon it is gone again."""
        self._has_seen_older |= not self.is_agreed

    def must_poll(self) -> bool:
        """Return whether a poll must activate the parked parents. If so, have those in memory ask again."""
        must, self._has_seen_older = self._has_seen_older or not self.is_agreed, False
        for item in self._listening if must else ():
            self.ring(item)
        return must

    # ---- the parent's side -----------------------------------------------------------------------

    def can_wake(self, cell: TransactionalCell) -> bool:
        """Return whether any node could find an actor by the name of its row."""
        is_plain = cell.spawn_state is None and not cell.kind.actor.by_value
        return is_plain and cell.row.name == self._store.row_of(cell.kind.actor, cell.key)

    @contextlib.contextmanager
    def listening(self, item: str) -> Generator[asyncio.Future[None]]:
        """Give a future for the next wake-up of the step whose record is `item`."""
        woken = self._listening[item] = self._host.loop.create_future()
        try:
            yield woken
        finally:
            if self._listening.get(item) is woken:
                del self._listening[item]

    def ring(self, item: str) -> None:
        """Wake the step whose record is `item`, if it is listening in this process."""
        if (woken := self._listening.get(item)) is not None and not woken.done():
            woken.set_result(None)

    # ---- the child's side ------------------------------------------------------------------------

    def wake_soon(self, records: dict[str, StepRecord], child: str) -> None:
        """Wake the parent, if any, of a run with these records that an operator has removed."""

        async def wake(parent: StepAsk) -> None:
            await self.wake(parent, child)

        if (parent := parent_in(records)) is not None and parent.may_park:
            self._host.background(wake(parent))

    async def wake(self, parent: StepAsk, child: str) -> bool:
        """Wake a parent, however long that takes. Return False if its step no longer waits."""
        host, (name, key) = self._host, actor_of_row(parent.row) or ("", "")
        for tries, pause in enumerate(delays(0.05, 30.0, host.rng), 1):
            try:
                steps = await waiting_steps(self._store.item_store(), parent.row, [parent.item])
                if parent.item not in steps or ((record := steps[parent.item]) is not None and not record.is_open):
                    break
                node = host.kinds.owner(host.kinds.named(name), key, None)
                if verbs.WAKE_PARENT.is_offered_by(host.kinds.members.get(node)):  # any other polls for its parents
                    await self._store.call(node, verbs.WAKE_PARENT(parent.row, parent.item))
            except RingcastError as error:
                if tries % 8 == 0:
                    what = "a run cannot end, because the run that waits for it cannot be woken"
                    host.log.warning(what, actor=child, parent=display(name, key), error=str(error))
                await host.wait_for_view(pause)
            else:
                return True
        return False
