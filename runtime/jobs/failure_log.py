"""Logs a job that has failed for good, and so reports it to Sentry."""

from typing import TYPE_CHECKING, Any

from ...actors.job_target import JOB_HANDLER
from ...actors.ref import display
from ..codec.error_parts import REMOTE_HEADING, own_notes
from ..codec.exceptions import text_of
from ..durable.turn.stored_errors import rebuild_error
from ..logs import sentry
from ..logs.keeping import LineKeeper, kept_by
from ..logs.recent import LineOrigin
from ..logs.relay import would_relay
from ..logs.remote_frames import frames_in, has_one_traceback
from .one_attempt import send_to_sentry

if TYPE_CHECKING:
    from contextlib import AbstractContextManager

    from ..activation.host import Host
    from ..activation.placement.hosted_classes import HostedClass
    from ..codec.codec import Codec
    from ..workers.jobs.job_workers import Reservation


def lines_of_job(host: Host, actor_class: HostedClass, id: str) -> AbstractContextManager[None]:
    """Return a block whose lines ``ringcast logs`` shows under a job's id."""
    return kept_by(LineKeeper(host.recent_log, LineOrigin(host.node_id, display(actor_class.name, id), id)))


def failure_fields(
    host: Host, actor_class: HostedClass, id: str, task: str | None, error: str | None
) -> dict[str, Any]:
    """Return the fields of the log line about a job that has failed."""
    return {
        "node": host.node_id,
        "actor": display(actor_class.name, id),
        "method": JOB_HANDLER,
        **({} if task is None else {"task": task}),
        "id": id,
        "error": error,
        "advice": f"`ringcast runs retry {id}` resumes it, and `ringcast runs drop {id}` removes it",
    }


def log_failed_job(
    log: Any,
    fields: dict[str, Any],
    failure: list[Any] | None,
    codec: Codec,
    tags: dict[str, str],
    details: sentry.EventDetails | None,
) -> None:
    """Tell operators that a job has failed and waits for them.

    Args:
        log: The node's logger.
        fields: The fields of the event.
        failure: The job's stored exception. None if it was stopped for crashing its node.
        codec: Decodes that exception.
        tags: Its tags in Sentry.
        details: What Sentry's SDK has recorded in the last attempt, if this node has that.
    """
    error = None if failure is None else _with_own_frames(failure, codec)
    with sentry.adding_details(details, tags, "" if failure is None else failure[1]):
        log.error("a run is put aside", **fields, exc_info=error)


async def report_in_worker(
    worker: Reservation, fields: dict[str, Any], failure: list[Any], codec: Codec, details: sentry.EventDetails
) -> None:
    """For a node without a Sentry client: have a worker send the event that `log_failed_job` would make."""
    event = "a run is put aside"
    values = fields | {"exc_info": _with_own_frames(failure, codec)}
    if would_relay("ringcast", event, values):
        await worker.run(send_to_sentry, event, values, details)


def _with_own_frames(failure: list[Any], codec: Codec) -> BaseException:
    """Return a copy of a stored exception whose traceback has the frames of the job, and no others."""
    _, message, traceback, _ = failure
    error = rebuild_error(failure, codec)
    # If the exception came from an actor that the job has called, that actor's traceback follows the job's.
    of_job, *of_actors = traceback.split(f"\n{REMOTE_HEADING}")
    error.with_traceback(frames_in(of_job))
    # The stored text is in a note, which would repeat the frames. It stays only if it says more than they do.
    if not of_actors and has_one_traceback(of_job) and text_of(error) == message:
        vars(error)["__notes__"] = own_notes(vars(error))
    return error
