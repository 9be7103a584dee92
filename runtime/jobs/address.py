"""`JobAddressCell`: the activation at a job's id. It stores nothing, and passes requests to the ledger.

So refs, handles, clients, the gateway, credentials, ``context.send`` and steps reach a job as they would reach the
workflow ``run`` of an actor. The cell ends as soon as it has no request.

The items of its streamed replies are those of `durable.workflows.handles.streams`. Each request to the ledger returns
within a heartbeat, so an empty item follows each one that has brought no news.
"""

import asyncio
import math
import os
from collections.abc import AsyncGenerator
from contextvars import Context
from dataclasses import astuple
from itertools import batched
from typing import TYPE_CHECKING, Any

from ringcast._timing.clock import monotonic
from ringcast.errors import (
    MAYBE_EXECUTED,
    ApprovalClosed,
    CodecError,
    NotAllowed,
    RingcastError,
    RunCancelled,
    StoreError,
    WrongArguments,
)

from ...actors.job_target import DELAY_KEYWORD, KEYED_PREFIX, OWNER_KEYWORD, without_job_options
from ...actors.run_handle import AT_ONCE, WITH_STATUS
from ...actors.run_operations import split_operation
from ...actors.signatures import why_not_bound
from ..activation.cell import Cell
from ..activation.context.activation_context import caller_of
from ..activation.lifecycle.life import EndReason
from ..activation.messages.delivery import DeliveryAttempt
from ..activation.messages.envelope import ClientReplyTarget, Envelope, ReplyTarget
from ..activation.messages.idempotency import IdempotentCall, callers_of, other_arguments
from ..activation.messages.retried_arguments import is_retry
from ..activation.turns.streams import serve_stream
from ..codec.deferred_imports import with_imports_in_thread
from ..durable.turn.step_receipts import StepAsk, parking
from ..durable.turn.stored_errors import mark_final
from ..durable.workflows.handles.cancelling import parse_request
from ..durable.workflows.handles.lookup import MEMBER, key_prefix_of
from ..durable.workflows.handles.streams import BATCH_EVENTS
from ..durable.workflows.history.event_log import Follower, read_page
from ..durable.workflows.history.keys import FOR_HTTP_USER, bare_key
from ..durable.workflows.lifecycle.parent_parking import PARK_AFTER
from ..durable.workflows.lifecycle.waiting_callers import is_connected, withdraw_early
from .definition import is_delay
from .found_job import FoundJob, JobFinder
from .function import id_of_message
from .ledger.keys import events_key, is_job_id
from .ledger.records import ENDED, NewJob
from .lookup import address_of, derived_id, handle_ids
from .sending import encode_call

if TYPE_CHECKING:
    from ..activation.host import Host
    from ..activation.placement.hosted_classes import HostedClass
    from .service import JobService

LAST_ANSWERS = 0.25
"""Seconds for which streams go on when the last node leaves, to bring the results of the jobs that have just ended."""


PAGES_AT_ONCE = 32


class JobAddressCell(Cell):
    """The requests to one job."""

    __slots__ = ("_service", "_waiting_asks")

    def __init__(self, service: JobService, host: Host, actor_class: HostedClass, key: Any) -> None:
        super().__init__(host, actor_class, key)
        self._service = service
        self._waiting_asks: dict[Envelope, asyncio.Task[None]] = {}
        """The calls of ``run`` that have had their turn, and wait for their job's end."""

    async def run_handler(self, envelope: Envelope) -> Any:
        """Handle one message."""
        if isinstance(envelope.reply_to, IdempotentCall):
            envelope.reply_to.forget()  # The ledger recognises a repetition, and its answer may have changed.
        _, operation = split_operation(envelope.message.name)
        try:
            finder = JobFinder(self._service, self, envelope)
            if operation is None:
                return await self._run(finder, envelope)
            if operation == "start":
                return handle_ids((await self._enqueue(finder, envelope, None)).record)
            if operation in _STREAMS:
                return await serve_stream(self, envelope, _STREAMS[operation](finder, envelope))
            return await self._answer(finder, operation, envelope)
        finally:
            self.host.loop.call_soon(self._end_if_idle, context=Context())

    def report_error(self, envelope: Envelope, error: BaseException) -> bool:
        """Pass an error to the caller. Whatever a job has raised, there is no actor that could fail."""
        self.host.refuse(envelope, self.key, error)
        return False

    # ---- enqueuing ----

    async def _enqueue(self, finder: JobFinder, envelope: Envelope, step: StepAsk | None) -> FoundJob:
        """Save the job of a call, or find the one that an earlier call has saved."""
        new = self._new_job(finder, envelope, step)
        job = await finder.enqueue(new)
        if new.key is None:
            return job
        if job.record.key != new.key:  # Somebody else has computed this id.
            job = await finder.enqueue(new._replace(id=derived_id(self.key, new.key), address=address_of(self.key)))
        stored = job.record.digest
        is_repetition = stored in (None, new.digest) or is_retry(stored, _without_options(envelope), self.host.codec)
        if not is_repetition and isinstance(envelope.reply_to, IdempotentCall):  # A sent job is ignored instead.
            raise self._refusal(envelope, other_arguments(envelope.reply_to.key))
        return job

    def _new_job(self, finder: JobFinder, envelope: Envelope, step: StepAsk | None) -> NewJob:
        function = finder.function
        store = self._service.store
        args = envelope.args
        options = envelope.kwargs or {}
        kwargs = without_job_options(options)
        delay = options.get(DELAY_KEYWORD, 0.0)
        id, key = self._id_and_key(envelope, step)
        try:
            if not is_delay(delay):
                raise TypeError(f"{delay!r:.60} is not a delay; give a number of seconds, up to 100 years")
            if mismatch := why_not_bound(function.job._workflow, len(args), *kwargs):
                raise TypeError(mismatch)
            function.rank_of(args, kwargs)
            call = encode_call(function.job, id, args, kwargs, store.codec, store.max_state_bytes)
        except (CodecError, StoreError, TypeError) as error:
            raise self._refusal(envelope, error.args[0]) from None

        caller = caller_of(envelope)
        return NewJob(
            id,
            call,
            float(delay),
            envelope.trace,
            key,
            digest=None if key is None else function.digest_of(args, kwargs),
            caller=None if caller is None else astuple(caller),
            parent=step and (step.row, step.item, step.may_park),
            source=() if isinstance(envelope.reply_to, DeliveryAttempt) else None,
            definition=self.actor_class.name if self.actor_class.actor.by_value else None,
            address=None if id == self.key else address_of(self.key),
        )

    def _id_and_key(self, envelope: Envelope, step: StepAsk | None) -> tuple[str, str | None]:
        """Return the id under which a call's job is stored, and its idempotency key with the prefix of its owner."""
        reply_to = envelope.reply_to
        own_id = self.key if is_job_id(self.key) else None
        is_keyed_id = own_id is not None and own_id.startswith(KEYED_PREFIX)
        if isinstance(reply_to, IdempotentCall):
            if own_id is None or bare_key(reply_to.key) != own_id:
                return derived_id(self.key, reply_to.key), reply_to.key
            return own_id, reply_to.key if is_keyed_id or step is None else None  # A step's key cannot be guessed.
        if isinstance(reply_to, DeliveryAttempt):
            # Only members and the database's users can send messages, so the owner that one names can be trusted.
            owner = (envelope.kwargs or {}).get(OWNER_KEYWORD, "")
            return own_id or id_of_message(reply_to.message_id), f"{owner}{own_id}" if is_keyed_id else None
        return self.key if self._is_new_id(envelope) else os.urandom(16).hex(), None

    def _is_new_id(self, envelope: Envelope) -> bool:
        """Return whether a call's sender has made this key up for one job. Users of a gateway may repeat theirs."""
        owner = (envelope.kwargs or {}).get(OWNER_KEYWORD)
        is_http_user = key_prefix_of(envelope) is None or owner == FOR_HTTP_USER
        return is_job_id(self.key) and not self.key.startswith(KEYED_PREFIX) and not is_http_user

    def _refusal(self, envelope: Envelope, why: str) -> RingcastError:
        return self.error(WrongArguments, envelope.message, f"{self.name} was not enqueued: {why}")

    # ---- calls that wait for the result ----

    async def _run(self, finder: JobFinder, envelope: Envelope) -> None:
        """Enqueue a job. An ask is answered when that ends, and not when this turn does."""
        step = StepAsk.of(envelope)
        if step is not None and step.is_parked:
            # The job has existed, since it has parked this step. It must not run a second time.
            job = await finder.with_id(self._id_and_key(envelope, step)[0])
            if job is None:
                raise self._dropped(envelope)
        else:
            job = await self._enqueue(finder, envelope, step)

        reply_to = envelope.reply_to
        # Every ask has a deadline, and a sent message has none. A client's tell has a reply target for its gateway.
        is_told = reply_to is None or (isinstance(reply_to, ClientReplyTarget) and reply_to.is_told)
        if not is_told and envelope.deadline < math.inf:
            ask = envelope.copy()
            envelope.reply_to = None
            self._waiting_asks[ask] = self.host.background(self._answer_at_end(finder, ask, job, step))

    def _dropped(self, envelope: Envelope) -> BaseException:
        what = f"the job {self.name} has no outcome: an operator has dropped or erased it"
        return mark_final(self.error(RunCancelled, envelope.message, what, MAYBE_EXECUTED))

    async def _answer_at_end(self, finder: JobFinder, ask: Envelope, job: FoundJob, step: StepAsk | None) -> None:
        assert ask.reply_to is not None
        may_park = step is not None and step.may_park
        park_after = 0.0 if step is not None and step.is_parked else PARK_AFTER
        timeout = asyncio.timeout(min(park_after if may_park else math.inf, ask.deadline - monotonic()))
        try:
            if job.status not in ENDED:
                async with timeout:
                    job = await self._wait_for_end(finder, ask, job)
            result = await finder.result_of(job, is_heard=is_connected(ask))
        except TimeoutError as error:
            if not timeout.expired():
                ask.reply_to.fail(ask.number, error)
            elif may_park:  # The ledger wakes the step's workflow, which can leave memory meanwhile.
                ask.reply_to.fail(ask.number, parking(self, ask))
            else:
                ask.reply_to.fail(ask.number, finder.timeout_error(ask))
        except Exception as error:
            ask.reply_to.fail(ask.number, error)
        else:
            ask.reply_to.reply(ask.number, result)
        finally:
            self._waiting_asks.pop(ask, None)
            self._end_if_idle()

    async def _wait_for_end(self, finder: JobFinder, ask: Envelope, job: FoundJob) -> FoundJob:
        while job.status not in ENDED:
            later = await finder.watch(job, hears=is_connected(ask))
            if later is None:
                raise self._dropped(ask)
            job = later
        return job

    def calls(self) -> list[Envelope]:
        """Return `Cell.calls`, and the asks that wait for the job."""
        return [*super().calls(), *self._waiting_asks]

    def cancel_call(self, reply_to: ReplyTarget, number: int, expired: bool) -> bool:
        """Cancel a call like `Cell.cancel_call`. An ask that waits for the job only stops waiting."""
        for ask, task in self._waiting_asks.items():
            if callers_of(ask) == [(reply_to, number)]:
                del self._waiting_asks[ask]
                task.cancel()
                if expired:
                    reply_to.fail(number, JobFinder(self._service, self, ask).timeout_error(ask))
                self._end_if_idle()
                return True
        if not expired:
            withdraw_early(self, reply_to, number)
        return super().cancel_call(reply_to, number, expired)

    # ---- the other requests of a handle ----

    async def _answer(self, finder: JobFinder, operation: str, call: Envelope) -> Any:
        """Answer a request that has one reply. Its arguments may come from any client, so their form is checked."""
        match operation, call.args:
            case "status", [id]:
                job = await finder.find(id)
                return None if job is None else job.status
            case "steps", [id]:
                return (await finder.require(id)).steps()
            case "cancel", arguments if parsed := parse_request(arguments):
                id, request = parsed
                if request.force and key_prefix_of(call) != MEMBER:
                    what = f"{self.name}: only a full member or an operator may cancel a job with force=True"
                    raise NotAllowed(what)
                return await finder.change(await finder.require(id), "force" if request.force else "cancel")
            case "approvals", [id]:
                await finder.require(id)
                return []
            case "approve" | "deny", _:
                raise mark_final(
                    self.error(ApprovalClosed, call.message, f"{self.name} is a job, so it has no approval")
                )
            case _:
                what = (
                    f"{self.name}: a malformed {operation} request was received; check the caller's version of ringcast"
                )
                raise self.error(WrongArguments, call.message, what)

    # ---- the end ----

    @property
    def is_idle(self) -> bool:
        """Whether it has no request."""
        return super().is_idle and not self._waiting_asks

    def _end_if_idle(self) -> None:
        if self.is_idle and self.is_registered and self.life.is_serving:
            self.host.retire_now(self, "idle")

    @property
    def can_end_at_once(self) -> bool:
        """Whether no ask waits here."""
        return super().can_end_at_once and not self._waiting_asks

    def retire(self, reason: EndReason) -> None:
        """End the activation without waiting for the job. Those who do wait for it ask the next one."""
        is_last_node = self.host.is_leaving and not self.host.supervision.has_successors()
        if self.life.is_ending or not (is_last_node and (self.side or self._waiting_asks)):
            self._end_waits(reason)
        else:
            self.host.loop.call_later(LAST_ANSWERS, self._end_waits, reason, context=Context())

    def _end_waits(self, reason: EndReason) -> None:
        if not self.is_registered:
            return
        asks = self._waiting_asks
        self._waiting_asks = {}
        super().retire(reason)
        for ask, task in asks.items():
            task.cancel()
            if ask.reply_to is not None and (isinstance(ask.reply_to, IdempotentCall) or self._is_new_id(ask)):
                self.put(ask, None)  # The end of the cell passes it on.
            else:
                self.host.refuse(
                    ask, self.key, self.host.aborted_error(self, ask, "has enqueued its job, but has moved")
                )
        for turn in list(self.side or ()):
            if self.side is not None:
                self.side.cancel(turn)


def _without_options(envelope: Envelope) -> Envelope:
    """Return a copy of a message that has only the function's own arguments."""
    call = envelope.copy()
    call.kwargs = without_job_options(envelope.kwargs or {})
    return call


def _arguments(request: Envelope) -> tuple[object, object, object]:
    """Return the job's id, the position for ``follow``, and an option."""
    id, after, option, *_ = (*request.args, None, None, None)
    return id, after, option


async def result_items(finder: JobFinder, request: Envelope) -> AsyncGenerator[list[Any]]:
    """Yield heartbeats while a job goes on, and then ``[result]``, or raise its exception."""
    id, _, option = _arguments(request)
    job = await finder.require(id)
    if option == AT_ONCE and job.status not in ENDED:
        yield []
    while job.status not in ENDED:
        job = await _next_state(finder, job, hears=True)
        if job.status not in ENDED:
            yield []
    yield [await finder.result_of(job)]


async def outcome_items(finder: JobFinder, request: Envelope) -> AsyncGenerator[list[Any]]:
    """Yield ``[status, value]``, or yield ``[status]`` and raise the job's exception."""
    job = await finder.find(_arguments(request)[0])
    if job is None or job.status not in ENDED:
        yield [None if job is None else job.status, None]
        return
    result, error = await finder.outcome_of(job)
    if error is None:
        yield [job.status, result]
    else:
        yield [job.status]
        raise error


async def follow_items(finder: JobFinder, request: Envelope) -> AsyncGenerator[Any]:
    """Yield lists of the events that a follower has not seen, until the job has ended."""
    id, after, option = _arguments(request)
    job = await finder.require(id)
    try:
        follower = Follower(job.record.unique_id or job.record.id, after)
    except ValueError as error:
        what = f"the job {finder.cell.name}: follow(after={after!r:.100}): {error}"
        raise finder.cell.error(WrongArguments, request.message, what) from None

    pages = 0
    while True:
        yield []
        while pages < job.record.pages:
            keys = [
                events_key(job.record.id, page) for page in range(pages, min(pages + PAGES_AT_ONCE, job.record.pages))
            ]
            found = await finder.store.find_items(finder.items.row, keys)
            if len(found) < len(keys):
                raise finder.unknown()
            pages += len(keys)
            events = follower.read([event for key in keys for event in read_page(found[key])])
            for batch in batched(events, BATCH_EVENTS, strict=False):
                yield [[position, step, item is None, await _decoded(finder, item)] for position, step, item in batch]
        if job.status in ENDED:
            yield job.status if option == WITH_STATUS else None
            return
        job = await _next_state(finder, job, pages=pages)


async def _decoded(finder: JobFinder, item: bytes | None) -> object:
    if item is None:
        return None
    return await with_imports_in_thread(lambda: finder.codec.unpack_stored(item, value_at=0)[0])


async def _next_state(finder: JobFinder, job: FoundJob, *, pages: int | None = None, hears: bool = False) -> FoundJob:
    later = await finder.watch(job, pages=pages, hears=hears)
    if later is None:
        raise finder.unknown()
    return later


_STREAMS = {"result": result_items, "outcome": outcome_items, "follow": follow_items}
