"""Checks a call of a workflow with ``concurrency=`` before it becomes a run, and delays the answer to ``start``."""

import asyncio
from typing import TYPE_CHECKING

from ringcast._timing.clock import monotonic
from ringcast.errors import CallCycle, NotAllowed, WrongArguments

from .....actors.concurrency import Concurrency, group_and_priority
from .....actors.ref import display
from ....activation.placement.class_names import stored_name
from ...rows.row_names import actor_of_row
from ...turn.step_receipts import StepAsk
from ...turn.stored_errors import mark_final
from ..history.format import EXTRAS_RECORD, PARENT_RECORD, decode_record, extras_in, header_key_of, lasting_record_key
from ..history.records import NO_EXTRAS
from ..lifecycle.parent_wakeups import parent_in

if TYPE_CHECKING:
    from ....activation.messages.envelope import Envelope
    from ..lifecycle.runner import WorkflowRunner

ARRIVAL_TIMEOUT = 1.0
"""The most seconds for which ``start`` waits for the queue. The run is saved by then, and gets there in any case."""


def reply_after_arrival(runner: WorkflowRunner, start: Envelope, ids: tuple[str, str | None]) -> None:
    """If a started run is on its way to its queue, answer with its `ids` when it is there, and not when the turn ends.

    A caller's next run could otherwise overtake this one, if its actor is nearer to the queue.
    """
    _, unique_id = ids
    run = None if unique_id is None else runner.table.get(unique_id)
    arrival = None if run is None else runner.slots.arrival(run)
    reply_to = start.reply_to
    if arrival is None or reply_to is None:
        return
    start.reply_to = None
    seconds = min(ARRIVAL_TIMEOUT, (start.deadline - monotonic()) / 2)

    async def reply() -> None:
        await asyncio.wait([arrival], timeout=seconds)
        reply_to.reply(start.number, ids)

    runner.actor.background(reply())


async def check_limited_call(runner: WorkflowRunner, call: Envelope, concurrency: Concurrency) -> None:
    """Refuse a call that could never get a slot.

    Raises:
        NotAllowed: If the queue could not reach the actor.
        WrongArguments: If the group or the priority has a wrong value.
        CallCycle: If the call is a step of a run that holds a slot of the same queue, or of a descendant of one.
    """
    cell = runner.cell
    handler = call.message
    name = f"{cell.name}.{handler.name}"
    if runner.node.relay.is_limited:
        raise NotAllowed(
            f"{name} cannot use concurrency=, because node {cell.host.node_id} has a limited credential: "
            f"host its class on a node that has the cluster's secret"
        )
    if cell.spawn_state is not None:
        raise NotAllowed(
            f"{name} cannot use concurrency=, because a spawned actor that is stopped would keep its slots for ever: "
            f"call the handler at a keyed actor, from ref(…)"
        )
    assert handler.function is not None
    try:
        group_and_priority(concurrency, handler.function, call.args, call.kwargs or {})
    except TypeError as error:
        raise cell.error(WrongArguments, handler, f"{name} was not begun: {error}") from None

    ancestor = await _ancestor_with_slot(runner, StepAsk.of(call), runner.slots.queue_of(handler.name))
    if ancestor is not None:
        what = (
            f"{name} was not begun: a run of {ancestor} waits for it while it holds a slot of the same concurrency= "
            f"limit, which deadlocks once all slots are held by such runs. Give the child a handler of its own, or "
            f"send it without waiting"
        )
        raise mark_final(cell.error(CallCycle, handler, what))


async def _ancestor_with_slot(runner: WorkflowRunner, step: StepAsk | None, queue: str) -> str | None:
    """Follow the waiting steps upwards through the store. Return the first actor whose run has a ticket for `queue`."""
    cell = runner.cell
    visited: set[str] = set()
    while step is not None and step.item not in visited:
        visited.add(step.item)
        header_key = header_key_of(step.item)
        note_keys = [lasting_record_key(header_key, name) for name in (EXTRAS_RECORD, PARENT_RECORD)]
        found = await cell.store.find_items(step.row, [header_key, step.item, *note_keys])
        try:
            # A step that has just begun has no record yet.
            is_waiting = header_key in found and (step.item not in found or decode_record(found[step.item]).is_open)
            notes = {note.name: note for note in (decode_record(found[key]) for key in note_keys if key in found)}
            extras = extras_in(notes[EXTRAS_RECORD]) if EXTRAS_RECORD in notes else NO_EXTRAS
        except ValueError:
            return None  # That run is damaged, which is no fault of this call.
        if not is_waiting:
            return None
        class_name, key = actor_of_row(step.row) or ("", "")
        if extras.ticket and (class_name, extras.queue) == (stored_name(cell.actor_class.actor), queue):
            return display(class_name, key)
        step = parent_in(notes)
    return None
