"""Compares a stored reminder or message with the handler that it would be delivered to. Nothing is called."""

from typing import Any

from ...actors.actor import actor_type
from ...actors.concurrency import group_and_priority
from ...actors.job_target import without_job_options
from ...actors.messages import Message, concurrency_of
from ...actors.signatures import why_not_bound
from ..activation.placement.hosted_classes import HostedClass
from ..codec.call_stamp import stamp_in_call
from ..codec.codec import Codec
from ..durable.outbox.batches import FROM_SQL
from ..durable.outbox.from_sql import JsonReader, RejectedError, checked_call
from ..durable.outbox.message import OutboxMessage
from ..durable.reminders.reminders import KEEP_RUNNING, SUBSCRIPTION
from ..durable.rows.reminder_table import Reminder
from ..jobs.job_actor import job_of
from ..shared.topics.subscriptions import Terms
from .declared_types import argument_problems
from .report import CheckProblem, ProblemKind

KEEP_PARAMETERS = "Keep the handler's parameters and their classes, and give new parameters defaults."


def check_reminder(reminder: Reminder, actor_class: HostedClass, codec: Codec) -> list[CheckProblem]:
    """Return the problems that an actor of this class would have with a reminder."""
    if reminder.method == KEEP_RUNNING:
        return []
    if reminder.method == SUBSCRIPTION:
        method = Terms.parse(reminder.args[0]).method
        return [] if method in actor_class.actor.messages else [_gone(ProblemKind.REMINDER, "a subscription", method)]
    handler = actor_class.actor.messages.get(reminder.method)
    if handler is None:
        return [_gone(ProblemKind.REMINDER, "a reminder", reminder.method)]
    if handler.options.read_only:
        cause = f"the handler {handler.name} of a reminder is read_only"
        return [CheckProblem(ProblemKind.REMINDER, cause, "Remove read_only=True, or forget the reminder first.")]
    try:
        args = codec.decoded_for(handler.function, reminder.args)
        return _check_arguments("a reminder of", handler, args, {}, reminder.stamp)
    except Exception as error:  # whatever the constructor of an argument raises
        cause = f"the arguments of a reminder do not fit its handler {handler.name}: {error}"
        return [CheckProblem(ProblemKind.REMINDER, cause, KEEP_PARAMETERS)]


def check_message(
    message: OutboxMessage, actor_class: HostedClass, codec: Codec, read_json: JsonReader
) -> list[CheckProblem]:
    """Return the problems that an actor of this class would have with a message."""
    if message.method.startswith(FROM_SQL):
        try:
            checked_call(actor_class, message.method.removeprefix(FROM_SQL), message.packed, read_json)
        except RejectedError as error:
            return [
                CheckProblem(ProblemKind.MESSAGE, f"a message from SQL would be rejected: {error}", KEEP_PARAMETERS)
            ]
        return []
    handler = actor_class.message(message.method)
    if handler is None or handler.streams:
        return [_gone(ProblemKind.MESSAGE, "an undelivered message", message.method)]
    if message.method not in actor_class.actor.messages:
        return []  # It is one of ringcast's own operations on a run, which does not take the handler's arguments.
    try:
        args, kwargs, _ = codec.unpack_stored(message.packed, spare=lambda parts: parts)
        args, kwargs = codec.decoded_for(handler.function, (args, kwargs))
        problems = _check_arguments("an undelivered message to", handler, args, kwargs, stamp_in_call(message.packed))
        return problems + (check_on_failure(actor_class, args, kwargs) if actor_class.is_job else [])
    except Exception as error:  # whatever the constructor of an argument raises
        cause = f"the arguments of an undelivered message do not fit its handler {handler.name}: {error}"
        return [CheckProblem(ProblemKind.MESSAGE, cause, KEEP_PARAMETERS)]


def check_on_failure(actor_class: HostedClass, args: tuple[Any, ...], kwargs: dict[str, Any]) -> list[CheckProblem]:
    """Return the problems that the ``on_failure`` job of this class would have with the arguments of a stored job."""
    on_failure = job_of(actor_class.actor.cls)._on_failure
    if on_failure is None:
        return []
    other = actor_type(on_failure.actor_class)
    try:
        return _check_arguments(f"on_failure={other.name}, in its", other.messages["run"], ("", *args), kwargs)
    except Exception as error:  # whatever a `group_by` makes of them
        cause = f"if a job fails, its arguments do not fit on_failure={other.name}: {error}"
        return [
            CheckProblem(ProblemKind.MESSAGE, cause, "Give it the text of the error, and then the job's parameters.")
        ]


def _check_arguments(
    what: str, handler: Message, args: tuple[Any, ...], kwargs: dict[str, Any], stamp: bytes = b""
) -> list[CheckProblem]:
    """Return the problems with the types of a call's arguments, which were stored with `stamp`.

    Raises:
        TypeError: Unless the handler takes these arguments, also as the group and priority of its queue.
    """
    assert handler.function is not None, "its class is imported"
    mismatch = why_not_bound(handler.function, len(args), *without_job_options(kwargs))
    if mismatch:
        raise TypeError(mismatch)
    concurrency = concurrency_of(handler)
    if concurrency is not None:
        group_and_priority(concurrency, handler.function, args, kwargs)
    return argument_problems(handler.function, args, without_job_options(kwargs), f"{what} {handler.name}", stamp)


def _gone(kind: ProblemKind, what: str, method: str) -> CheckProblem:
    remedy = f"Keep the handler. If it was renamed, add `{method} = new_name` to the body of the class."
    return CheckProblem(kind, f"the handler {method} of {what} is gone", remedy)
