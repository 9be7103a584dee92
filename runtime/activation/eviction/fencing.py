"""Ends all activations of a node that was declared lost, because other nodes may already have reactivated them.

Callers of running turns get MAYBE_EXECUTED, and further effects of those turns are suppressed. Queued messages stay on
this node until a view names their owner.

The work runs in slices, during which the lease gate stays shut. A keyed actor that is called meanwhile gets a cell that
cannot start, so it belongs to the node's next incarnation and needs no fencing.
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import TYPE_CHECKING

from ...flow.slices import SHORT, TASK, UPDATE, Job
from ..context.timers import CellTimer
from ..lifecycle.ending import finish
from ..lifecycle.life import FENCED

if TYPE_CHECKING:
    from ..cell import Cell
    from ..host import Host


def fence_activations(host: Host) -> Job:
    """End a host's activations, and release their partitions. The gate must stay shut until the job has finished."""
    late = host.spawned_while_fencing = list["Cell"]()
    cost = 0
    for found in host.walk():
        for cell in _parents_first(found):
            cost += _fence(cell)
        if cost >= SHORT:
            yield cost
            cost = 0
    host.spawned_while_fencing = None
    for cell in late:
        if cell.is_registered:
            _fence(cell)
    host.lingering.fenced()
    host.ownership.fenced()


def _parents_first(cell: Cell) -> Iterator[Cell]:
    """Yield a cell after its local supervisors, so that none of them reacts to its end. Skip removed cells."""
    parent = None if cell.spawn_state is None else cell.spawn_state.parent
    above = None if parent is None else cell.host.kinds.named(parent._type_name).cells.get(parent._key)
    if above is not None and above.children is not None:
        yield from _parents_first(above)
    if cell.is_registered:
        yield cell


def _fence(cell: Cell) -> int:
    """End one activation, and return the cost."""
    host, was_going = cell.host, cell.life.is_ending
    running = [envelope for envelope, *_ in cell.side_turns]
    if cell.current is not None:
        running.append(cell.current)
    cost = UPDATE * (1 + len(running) + cell.waiting)
    why = "was cut short: its node was declared lost, or has moved to another cluster of its name"
    for envelope in running:
        host.cut_short(cell, envelope, why)
    cell.life.cut(FENCED)
    host.lifecycle.abandon_children(cell)
    if cell.is_always_on:
        # An always-on actor comes back by itself, unless the other nodes have stopped it meanwhile. A periodic tick
        # that waits in its mailbox would be redelivered, and start it again even then.
        for timer in cell.timers or ():
            if isinstance(timer, CellTimer):
                timer.withdraw_tick()
    cell.cancel_timers()
    host.remove(cell, FENCED)
    if cell.spawn_state is not None:
        host.lifecycle.released(cell, FENCED)
        cost += 2 * UPDATE
    if cell.task is not None or cell.side:
        if not was_going:  # an ending cell is about to end anyway
            cell.cancel_turns()
    elif not cell.can_end_at_once:
        host.background(finish(cell))
    else:
        cell.actor = None
        return cost
    return cost + TASK
