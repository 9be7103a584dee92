"""Runs a cell's side turns: the calls of `read_only`, `background` and reentrant handlers, each in a task of its own.

`SideTurns` records them. An exclusive turn waits until the *readers* have ended, which are the side turns that are
neither streams nor background calls. A background call waits if too many others are running.

`RunnerPool.begin` runs a coroutine's first step on the caller's stack, and returns the remainder if it has not
finished.
"""

import asyncio
from collections.abc import Awaitable, Callable
from typing import TYPE_CHECKING, Any, cast

from ringcast._timing.clock import monotonic

from ....actors.actor import Actor
from ....actors.messages import Message
from ....actors.turn import Turn, set_turn
from ..messages.call_errors import classify_error, report_cancelled_by_actor
from ..messages.envelope import Envelope
from ..messages.mailbox import uncharge
from ..tasks.runner import INLINE_DEPTH, PROBE_EVERY
from .side_turns import SideTurn, SideTurns
from .streams import stream_turn

if TYPE_CHECKING:
    from ..cell import Cell

_new_tuple: Callable[[type[SideTurn], tuple[object, ...]], SideTurn] = cast("Any", tuple).__new__
"""Creates a named tuple without the Python call of its constructor."""


def start(cell: Cell, envelope: Envelope) -> None:
    """Start a side turn in its own runner. Its first step runs at once, so that no later message overtakes it."""
    runners = cell.host.runners
    runner = runners.take()
    turn = cell.number + 1
    cell.number = turn
    add(cell, turn, envelope, runner.task)

    # A large message from the mailbox stays charged to its peer until this turn ends, not the cell's next one.
    charged = cell.charged
    cell.charged = None
    running = run(cell, envelope, turn, None, charged)

    # If inline turns are nested too deeply already, even the first step is left to the runner.
    remainder = running if runners.depth >= INLINE_DEPTH else runners.begin(runner, None, running)
    if remainder is None:
        runners.release(runner)
    else:
        runner.give(lambda: remainder)


def add(cell: Cell, turn: int, envelope: Envelope, task: asyncio.Task[Any]) -> None:
    """Record a side turn that has begun in `task`. `end` must follow."""
    if cell.side is None:
        cell.side = SideTurns()
    is_blocking = not (envelope.message.streams or envelope.message.options.background)
    cell.side.add(turn, _new_tuple(SideTurn, (envelope, task, monotonic(), is_blocking)))


async def run(
    cell: Cell, envelope: Envelope, turn: int, begun: Awaitable[Any] | None, charged: Envelope | None = None
) -> None:
    """Run a side turn that `add` has recorded, answer its caller, and remove the record.

    Args:
        cell: The activation.
        envelope: The turn's message.
        turn: The turn's number.
        begun: The remainder of the turn, if it began inline.
        charged: The message, if it stays charged to its peer's account until the turn ends.
    """
    message = envelope.message
    reply_to = envelope.reply_to
    number = envelope.number
    side = cell.side
    assert side is not None, "a side turn is recorded until it ends"
    set_turn(Turn(cell, turn, envelope))
    try:
        if message.streams:
            await stream_turn(cell, envelope, cell.run_handler)
        else:
            running = begun or cell.run_handler(envelope)
            turn_queue = cell.host.turn_queue
            if turn_queue.is_timing:
                running = turn_queue.costs.time_turn(cell, envelope, turn, running, has_begun=begun is not None)
            if not number % PROBE_EVERY:
                turn_queue.probe(envelope)
            value = await running
            if reply_to is not None:
                reply_to.reply(number, value)
    except BaseException as error:
        # If the task itself was not cancelled, a CancelledError came from something that the handler awaited.
        was_cancelled = isinstance(error, asyncio.CancelledError) and side[turn].task.cancelling()
        if not was_cancelled:
            cell.report_error(envelope, classify_error(cell, message, error))
        elif side.is_cancelled_by_actor(turn):
            report_cancelled_by_actor(cell, envelope)
        else:
            cell.host.report_aborted(cell, envelope, "was cancelled because its activation ended")
    finally:
        if charged is not None:
            uncharge(charged)
        end(cell, turn)


def end(cell: Cell, turn: int) -> None:
    """Remove the record of a side turn, and resume what has waited for it: queued messages, or the activation's end."""
    side = cell.side
    assert side is not None, "a side turn is recorded until it ends"
    side.remove(turn)
    if not side:
        cell.side = None
    cell.last_used = monotonic()
    if not side.background:
        cell.wake()  # an ending activation sleeps until its background calls have ended
    if cell.task is None and not side.blocking and (cell.queue or not cell.life.is_serving):
        cell.start()


def must_wait(cell: Cell, side: SideTurns, message: Message) -> bool:
    """Return whether a message must wait for the readers, or for a free place among the background calls.

    The class's mailbox bound also limits its background calls. Steps of workflows do not count.
    """
    if message.options.background and side.background - side.steps >= cell.actor_class.bound:
        return True
    # Everything waits for readers, except `read_only` calls and `on_terminated`.
    return side.blocking > 0 and message.waits_for_readers


async def wait(cell: Cell, side: SideTurns) -> bool:
    """Wait for the readers, or else for the end of a background call. Return whether the cell still serves.

    If readers take long, calls of `on_terminated` move to the head of the queue: a reader may be waiting for one.
    """
    may_have_notices = side.blocking > 0 and cell.actor_class.actor.cls.on_terminated is not Actor.on_terminated
    while True:
        await side.unblocked(is_timed=may_have_notices)
        if not side.blocking or cell.promote("on_terminated"):
            return cell.life.is_serving
        may_have_notices = False  # none is queued, and `Cell.run_hook` limits the wait if one arrives
