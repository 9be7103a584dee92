"""The write with which a run continues as new. Its header, its callers and its place in its queue stay as they are."""

from ..history.format import cancellations
from ..history.records import CANCEL
from .run import WorkflowRun
from .run_table import RunTable


def stage_continuation(
    table: RunTable, run: WorkflowRun, call: bytes, delivered_until: float, is_cancellation_pending: bool
) -> None:
    """Start a run's next round in the open transaction, with the cancellations that its handler has not seen.

    Args:
        table: The runs of the actor.
        run: The run, whose execution has been evicted.
        call: The encoded call of the next round.
        delivered_until: The order of the last outcome that the handler has got.
        is_cancellation_pending: Whether the last cancellation up to there had yet to be raised in the handler.
    """
    requests = sorted((one for one in table.records(run) if one.kind == CANCEL), key=lambda record: record.order)
    delivered = [record for record in requests if record.order <= delivered_until]
    unseen = requests[len(delivered) :]
    if is_cancellation_pending:
        # A delivered cancellation is raised only by the handler's next step, and this round has taken no further one.
        unseen = delivered[-1:] + unseen

    if table.header(run) is None:
        return  # it was ended by force meanwhile
    _stage_events_of_round(table, run)
    # This empties the history and clears the header's mark of a cancellation, so the unseen ones are added again.
    table.stage_next_round(run, call)
    for request in cancellations(unseen):
        table.stage_cancellation(run, request)


def _stage_events_of_round(table: RunTable, run: WorkflowRun) -> None:
    """Save where the events of the next round begin. Drop old events if there are enough newer ones.

    Events are the items that steps emit for the run's followers, numbered through all rounds. The run has no `log` if
    it has neither emitted nor been followed in this activation, or if its stored events have not been read.
    """
    table.stage_emitted(run)
    end = table.metadata(run).events
    table.stage_extras(run, round_first_event=end)
    # Events are dropped in two generations, so that a follower who is a little behind never misses any.
    log = None if run.feed is None else run.feed.log
    kept_from = run.extras.kept_from_event
    if log is not None and log.is_full_since(kept_from):
        # The events since the last mark are enough for late followers. Drop those before it, and set the next mark.
        table.stage_dropping_events(run, before=kept_from)
        table.stage_extras(run, kept_from_event=end)


def begin_round_in_memory(run: WorkflowRun, kept_from_before: int) -> None:
    """Once `stage_continuation` is saved, make the same changes to the log of emitted events in memory, if any.

    `kept_from_before` is the value that ``run.extras.kept_from_event`` had before that write.
    """
    log = None if run.feed is None else run.feed.log
    if log is not None:
        log.begin_round()
        # The write moves this mark exactly when it drops the stored events before the old one.
        if run.extras.kept_from_event != kept_from_before:
            log.drop_before(kept_from_before)
