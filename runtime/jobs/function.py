"""`HostedFunction`: what this node's code says about the jobs of one function, and how their calls are stored.

A job's *call* has the form of a sent message's arguments: a list of the arguments, the keywords and the job's id.
"""

import contextlib
import hashlib
import math
import os
from collections.abc import Callable, Sequence
from typing import TYPE_CHECKING, Any, cast

from ringcast.errors import MAYBE_EXECUTED, CodecError, RingcastError, WorkerLost

from ...actors.concurrency import group_and_priority
from ...actors.job_target import DELAY_KEYWORD, JOB_HANDLER, KEYED_PREFIX, OWNER_KEYWORD, without_job_options
from ...actors.keys import plain_key
from ...actors.messages import concurrency_of, run_options
from ...actors.signatures import why_not_bound
from ...actors.task_calls import task_call_in
from ..activation.placement.class_names import stored_name
from ..activation.turns.carry import carried_part
from ..codec.call_stamp import CallStamp
from ..codec.digests import forms_of
from ..codec.result_stamp import ResultStamp
from ..durable.turn.stored_errors import stored_error
from ..durable.workflows.history.records import as_text
from ..workers.jobs.job_line import device_of
from .definition import is_delay
from .failure_log import failure_fields, lines_of_job, log_failed_job
from .job_actor import job_of
from .ledger.keys import is_job_id
from .ledger.records import JobRecord, NewJob, encode
from .one_attempt import sentry_tags
from .sending import encode_call

if TYPE_CHECKING:
    from ..activation.host import Host
    from ..activation.placement.hosted_classes import HostedClass
    from ..durable.access.node_store import NodeStore
    from ..durable.outbox.message import OutboxMessage

DEFAULT_KEEP = 86_400.0

type Arguments = tuple[Sequence[Any], dict[str, Any]]

_DELAY = DELAY_KEYWORD.encode()


class HostedFunction:
    """One definition of a function with ``@job``, on a node that has it.

    Attributes:
        limit: Its slots in the whole cluster. With ``concurrency=None`` only the nodes' processes limit it.
        keep: The seconds for which an ended job is kept.
        keeps_arguments: Whether those are kept with it. Otherwise only a failed job keeps them.
    """

    def __init__(self, host: Host, store: NodeStore, actor_class: HostedClass) -> None:
        self.actor_class = actor_class
        self.job = job_of(actor_class.actor.cls)
        self.stored_name = stored_name(actor_class.actor)
        self.handler = actor_class.actor.messages[JOB_HANDLER]
        concurrency = concurrency_of(self.handler)
        assert concurrency is not None
        assert concurrency.limit is not None
        self.limit: float = math.inf if self.job._has_slot_per_process else concurrency.limit
        self.per_group = concurrency.per_group
        declared_keep = run_options(self.handler).keep
        self.keep = declared_keep or DEFAULT_KEEP
        self.keeps_arguments = declared_keep is not None
        self.is_async = self.job._is_async
        self.tries = self.job._policy.tries
        self.schedule = self.job._schedule
        self.has_on_failure = self.job._on_failure is not None
        self.device = device_of(actor_class)
        self.result_stamp = ResultStamp.of(self.handler.function)
        self._concurrency = concurrency
        self._is_ranked = concurrency.group_by is not None or concurrency.priority is not None
        self._call_stamp = CallStamp.of(self.handler.function)
        self._host = host
        self._store = store
        self._hosts: tuple[str, ...] = ()
        self._view_version = -1

    @property
    def hosts(self) -> tuple[str, ...]:
        """The members that may run its jobs, and have its fullest version."""
        classes = self._host.classes
        if self._view_version != classes.version:
            self._view_version = classes.version
            self._hosts = classes.fittest(self.actor_class, classes.hosts(self.actor_class))
        return self._hosts

    def definition_for(self, job: JobRecord) -> tuple[str, bytes | None] | None:
        """If the function is sent by value, return the name and the pickle of the class that a job is to run with."""
        if not self.actor_class.actor.by_value:
            return None
        classes = self._host.classes
        is_known = job.definition is not None and classes.named(job.definition).is_here
        name = job.definition if job.definition is not None and is_known else self.actor_class.name
        return name, classes.blob(name) if classes.named(name).actor.can_travel else None

    # ---- calls ----

    def _unpack(self, call: bytes) -> Arguments:
        codec = self._store.codec
        args, kwargs, _ = codec.unpack_stored(call, spare=lambda parts: parts)
        return cast("Arguments", codec.decoded_for(self.handler.function, (args, kwargs)))

    def arguments(self, call: bytes) -> Arguments:
        """Decode a call for the function. Decoding runs the application's code, so a misfit may raise anything."""
        args, kwargs = self._unpack(call)
        kwargs = without_job_options(kwargs) if kwargs else {}
        if mismatch := why_not_bound(self.job._workflow, len(args), *kwargs):
            raise TypeError(mismatch)
        return self._call_stamp.fitted_call(call, args, kwargs)

    def fits(self, call: bytes) -> bool:
        """Return whether the function can take a call."""
        try:
            self.arguments(call)
        except Exception:
            return False
        return True

    def rank_of(self, args: Sequence[Any], kwargs: dict[str, Any]) -> tuple[object, int]:
        """Return the group and the priority of a call. Raise `TypeError` if an argument cannot serve as such."""
        return group_and_priority(self._concurrency, self.job._workflow, args, kwargs)

    def digest_of(self, args: Sequence[Any], kwargs: dict[str, Any]) -> bytes:
        """Return the digest by which a call with an idempotency key is compared, in its form for all processes."""
        *_, canonical = forms_of(self._host.codec.digest([list(args), kwargs]))
        assert canonical is not None
        return canonical

    # ---- new jobs ----

    def sent_job(self, message: OutboxMessage) -> NewJob:
        """Return the job in an application's message."""
        key = message.target[1]
        id = key if is_job_id(key) else id_of_message(message.id)
        return self.job_in_call(id, message.packed, message.trace)

    def job_in_call(self, id: str, call: bytes, trace: str | None) -> NewJob:
        """Return a job whose options are among the keywords of its call."""
        return new_job_in(id, call, trace, self._unpack)

    def scheduled_job(self) -> NewJob:
        """Return a new job without arguments."""
        id = os.urandom(16).hex()
        return NewJob(id, encode_call(self.job, id, (), {}, self._store.codec, self._store.max_state_bytes))

    def describe_new(self, job: JobRecord, new: NewJob, now: float) -> float:
        """Set the fields of a new record that follow from its arguments, and return the seconds that it must wait."""
        lacks_digest = job.key is not None and job.digest is None
        if not (self._is_ranked or self.job._is_task_queue or lacks_digest):
            return new.delay
        try:
            args, kwargs = self.arguments(new.call)
            if lacks_digest:
                job.digest = self.digest_of(args, kwargs)
            group, job.priority = self.rank_of(args, kwargs)
        except Exception:  # It queues without a group, and its first attempt finds whether it is blocked.
            return new.delay
        if group is not None:
            job.group = group_digest(group)
        task = task_call_in(self.job, args)
        if task is None:
            return new.delay
        job.task = str(task.task)
        # A task has a fixed time, however long its message has waited for a worker.
        return task.run_after - now if new.delay > 0 and task.run_after is not None else new.delay

    # ---- failures ----

    def stored_error(self, error: BaseException) -> list[Any]:
        """Return an exception in its stored form."""
        return stored_error(error, self._host.node_id, self._store.codec, self._store.max_state_bytes)

    def failure_of_lost_nodes(self, job: JobRecord) -> tuple[bytes, str]:
        """Return the encoded exception and its text, for a job that seems to crash its nodes."""
        what = (
            f"the job {self.stored_name}[{job.id}] is put aside, because {job.losses} nodes were lost soon after they "
            "had begun it, so it may be crashing them: check its memory use, and then retry it"
        )
        failure = self.stored_error(WorkerLost(what, certainty=MAYBE_EXECUTED))
        return encode(failure), as_text(failure)

    def log_lost_job(self, job: JobRecord) -> None:
        """Log that a job has failed because of lost nodes."""
        fields = failure_fields(self._host, self.actor_class, job.id, job.task, job.error)
        with lines_of_job(self._host, self.actor_class, job.id):
            log_failed_job(
                self._host.log, fields, None, self._store.codec, sentry_tags(self.job.name, job.id, job.task), None
            )

    def on_failure_of(self, job: JobRecord, call: bytes) -> tuple[str, NewJob] | None:
        """Return the name of ``on_failure`` and its job. If that cannot be enqueued, log why, and return None."""
        on_failure = self.job._on_failure
        assert on_failure is not None
        id = on_failure._new_id()
        try:
            args, kwargs = self._unpack(call)
            args = (job.error, *args)
            kwargs = without_job_options(kwargs)
            on_failure._check_arguments(args, kwargs)
            packed = encode_call(
                on_failure, id, args, on_failure._with_delay(kwargs), self._store.codec, self._store.max_state_bytes
            )
        except (CodecError, RingcastError, TypeError, ValueError) as refusal:
            self._host.log.error(
                "a failed job's on_failure cannot be enqueued",
                actor=f"{self.actor_class.name}[{job.id}]",
                on_failure=on_failure.name,
                id=job.id,
                error=str(refusal),
                advice=f"correct the cause. If it fails again after `ringcast runs retry {job.id}`, that is enqueued",
            )
            return None
        return on_failure.name, self.job_in_call(id, packed, carried_part(job.trace))


def new_job_in(id: str, call: bytes, trace: str | None, unpack: Callable[[bytes], Arguments]) -> NewJob:
    """See `HostedFunction.job_in_call`. `unpack` decodes a call."""
    is_keyed = id.startswith(KEYED_PREFIX)
    options: dict[str, Any] = {}
    if is_keyed or _DELAY in call:
        with contextlib.suppress(Exception):  # Its first attempt finds that it is blocked.
            _, options = unpack(call)
    delay = options.get(DELAY_KEYWORD, 0.0)
    # Only members and the database's users can send messages, so the owner that one names can be trusted.
    key = f"{options.get(OWNER_KEYWORD, '')}{id}" if is_keyed else None
    return NewJob(id, call, delay if is_delay(delay) else 0.0, trace or None, key)


def group_digest(group: object) -> str:
    """Return the text that stands for a value of ``group_by`` in keys."""
    return hashlib.blake2b(ascii(plain_key(group)).encode(), digest_size=12).hexdigest()


def id_of_message(message_id: str) -> str:
    """Return the id of a job that a message has enqueued at a key which is no job's id."""
    return hashlib.blake2b(message_id.encode(), digest_size=16).hexdigest()
