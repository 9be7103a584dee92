"""Runs a cell's side turns: the calls of `read_only`, `background` and reentrant handlers, each in a runner of its own.

`SideTurns` records them. An exclusive turn waits for the readers, and a background call for room among its kind.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable
from typing import TYPE_CHECKING, Any

from ringcast.clock import monotonic

from ....actors.actor import Actor
from ....actors.messages import Message
from ....actors.turn import Turn, set_turn
from ..messages.call_errors import cancelled_by_actor, classify_error
from ..messages.envelope import Envelope
from ..messages.mailbox import uncharge
from ..tasks.runner import INLINE_DEPTH
from .side_turns import SideTurns
from .streams import stream_turn

if TYPE_CHECKING:
    from ..cell import Cell


def start(cell: Cell, envelope: Envelope) -> None:
    """Run a side turn in its own runner. Its first step runs at once, so that no later message overtakes it."""
    runners = cell.host.runners
    runner = runners.take()
    cell.number = turn = cell.number + 1
    add(cell, turn, envelope, runner.task)
    charged, cell.charged = cell.charged, None  # None if the message is small or was never queued
    running = run(cell, envelope, turn, None, charged)
    rest = running if runners.depth >= INLINE_DEPTH else runners.begin(runner, None, running)
    if rest is None:
        runners.release(runner)
    else:
        runner.give(lambda: rest)


def add(cell: Cell, turn: int, envelope: Envelope, task: asyncio.Task[Any]) -> None:
    """Record a side turn that has begun. `end` must follow."""
    if cell.side is None:
        cell.side = SideTurns()
    blocks = not (envelope.message.streams or envelope.message.options.background)
    cell.side.add(turn, (envelope, task, monotonic(), blocks))


async def run(
    cell: Cell, envelope: Envelope, turn: int, begun: Awaitable[Any] | None, charged: Envelope | None = None
) -> None:
    """Run a side turn that is recorded, and answer its caller. `begun` is an inline turn to finish."""
    message, sink, number = envelope.message, envelope.sink, envelope.number
    side = cell.side
    assert side is not None, "a side turn is recorded until it ends"
    set_turn(Turn(cell, turn, envelope))
    try:
        if message.streams:
            await stream_turn(cell, envelope, cell.run_handler)
        else:
            value = await (begun or cell.run_handler(envelope))
            if sink is not None:
                sink.reply(number, value)
    except BaseException as error:
        if not (isinstance(error, asyncio.CancelledError) and side[turn][1].cancelling()):
            cell.report_error(envelope, classify_error(cell, message, error))
        elif side.is_cancelled_by_actor(turn):
            cancelled_by_actor(cell, envelope)
        else:
            cell.host.cut_short(cell, envelope, "was cancelled because its activation ended")
    finally:
        if charged is not None:
            uncharge(charged)
        end(cell, turn)


def end(cell: Cell, turn: int) -> None:
    """Forget a side turn, and go on with what has waited for it."""
    side = cell.side
    assert side is not None, "a side turn is recorded until it ends"
    side.remove(turn)
    if not side:
        cell.side = None
    cell.last_used = monotonic()
    if not side.background:
        cell.wake()
    if cell.task is None and not side.blocking and (cell.queue or not cell.life.is_serving):
        cell.start()


def must_wait(cell: Cell, side: SideTurns, message: Message) -> bool:
    """Return whether a message must wait for the readers, or for room among the background calls."""
    if message.options.background and side.background - side.steps >= cell.kind.bound:
        return True
    return side.blocking > 0 and message.waits_for_readers


async def wait(cell: Cell, side: SideTurns) -> bool:
    """Wait for the readers, or else for a background call; return whether the cell still serves.

    If readers take long, calls of `on_terminated` move to the head of the queue: one may be waiting for them.
    """
    may_have_notices = side.blocking > 0 and cell.kind.actor.cls.on_terminated is not Actor.on_terminated
    while True:
        await side.unblocked(is_timed=may_have_notices)
        if not side.blocking or cell.promote("on_terminated"):
            return cell.life.is_serving
        may_have_notices = False
