"""`PatientCalls`: lets the calls of jobs and steps outlast an absence of the lender; see `actors.patience`.

A call without a time limit of its own waits in three ways:

* A call to a durable actor is not sent while the lender is known to be away.
* A call that was sent does not time out meanwhile. Its handler is patient too, and waits for the store.
* A call that fails around an absence is sent again once the lender answers, if that cannot apply it twice.

The last takes an idempotency key, since the actor may have run on the lender's own machine, and have saved its turn
just before the power failed. So a call to a durable actor gets an *automatic* one; see `keyed_calls`.

While a message waits to be sent, the later ones to its actor wait behind it; see `HeldMessages`.
"""

import asyncio
import copy
from bisect import bisect_left, insort
from collections.abc import Awaitable, Generator
from contextlib import suppress
from itertools import count
from typing import Any, cast

from ringcast._timing.clock import monotonic
from ringcast._timing.delays import delays
from ringcast.errors import (
    MAYBE_EXECUTED,
    NOT_SENT,
    CallTimeout,
    CodecError,
    MailboxFull,
    NodeStopped,
    StoreError,
    Unreachable,
)

from .....actors.job_target import is_job_class
from .....actors.messages import Message
from .....actors.patience import FIRST_ATTEMPT, PatientOptions, is_patient, is_patient_call
from .....actors.ref import ActorRef, CallOptions, display
from .....actors.run_handle import FINAL
from .....actors.run_operations import operation_name, split_operation
from .....actors.turn import running_turn
from .....actors.verbs import tell
from .....discovery.window import THIS_RELEASE, release_of
from ....activation.host import Host
from ....activation.messages.envelope import Envelope
from ....activation.messages.idempotency import REPLY_TTL
from ....links.calls import SCALARS, OutstandingCall, is_application_class
from ....routing.automatic_keys import nested_key, random_key, takes_automatic_key
from ....routing.node_calls import FIRST_RETRY, LAST_RETRY
from ....routing.router import Router
from .lender_line import LenderLine

type _Failure = CallTimeout | MailboxFull | NodeStopped | StoreError | Unreachable

_FAILURES = (CallTimeout, MailboxFull, NodeStopped, StoreError, Unreachable)

_NO_OPTIONS = CallOptions()

LOOK_AGAIN = 1.0
"""Seconds by which the deadline of a call is put off at a time."""

type Addressee = tuple[str, object]
"""The class name and the key of an actor."""


class HeldMessages:
    """Keeps the order of a node's patient messages that cannot be sent yet, or must be sent again.

    Each message gets a *ticket* when the program makes it, and tickets increase. Of the messages that are held for one
    actor, only that with the lowest ticket may be sent. It makes way once it is sent, so the calls still overlap.
    """

    def __init__(self) -> None:
        self._tickets = count(1)
        self._queues: dict[Addressee, list[int]] = {}
        """The tickets for each actor, in ascending order. No list is empty."""
        self._addressees: dict[int, Addressee] = {}
        self._wakeups: dict[int, asyncio.Event] = {}

    def new_ticket(self) -> int:
        """Return a ticket that is higher than all earlier ones."""
        return next(self._tickets)

    def has_any_for(self, actor: Addressee) -> bool:
        """Return whether a new message to an actor would overtake a held one."""
        return actor in self._queues

    def hold(self, ticket: int, actor: Addressee) -> None:
        """Put a message in its place, unless it is held already."""
        if ticket not in self._addressees:
            self._addressees[ticket] = actor
            insort(self._queues.setdefault(actor, []), ticket)

    def is_first(self, ticket: int) -> bool:
        """Return whether no earlier message is held for the actor of a held one."""
        return self._queues[self._addressees[ticket]][0] == ticket

    async def wait_until_first(self, ticket: int) -> None:
        """Return once a held message `is_first`."""
        while not self.is_first(ticket):
            wakeup = self._wakeups[ticket] = asyncio.Event()
            await wakeup.wait()

    def release(self, ticket: int) -> None:
        """Remove a message if it is held. The next one is sent only after the running code has yielded to the loop."""
        actor = self._addressees.pop(ticket, None)
        if actor is None:
            return
        self._wakeups.pop(ticket, None)
        queue = self._queues[actor]
        del queue[bisect_left(queue, ticket)]
        if not queue:
            del self._queues[actor]
        elif queue[0] in self._wakeups:
            self._wakeups[queue[0]].set()


class _AttemptWithdrawn(Exception):
    """Ends an attempt that has not left this node, because an earlier call to its actor must be sent first."""


class PatientCalls:
    """The patient calls of a node that borrows its store.

    Attributes:
        in_flight: The calls whose replies are awaited, by the number of their attempt.
        held: The messages that wait to be sent.
    """

    def __init__(self, host: Host, router: Router, line: LenderLine) -> None:
        self.host = host
        self.router = router
        self.line = line
        self.in_flight: dict[int, PatientCall] = {}
        self.held = HeldMessages()

    def ask(self, ref: ActorRef, message: Message, args: tuple[Any, ...], kwargs: dict[str, Any]) -> Any:
        """Begin a call and return what `Router.ask` does, or return None if it is no patient call."""
        if not self._is_patient(ref, message):
            return None
        return PatientCall(self, ref, message, args, kwargs).begin()

    def hold_tell(
        self, ref: ActorRef, message: Message, args: tuple[Any, ...], kwargs: dict[str, Any]
    ) -> Awaitable[None] | None:
        """Return the wait of a patient tell that would be lost if it were sent now, or overtake. Otherwise None."""
        if not (self.must_wait(ref, message) and self._is_patient(ref, message)):
            return None
        turn = running_turn()
        if turn is not None and turn.cell.transaction is not None:  # It is sent only when that turn is saved.
            return None
        given = ref._options or _NO_OPTIONS
        args, kwargs = self.snapshot(args, kwargs)

        async def tell_later() -> None:
            await self._wait_at_end_of_queue(ref, message)
            await tell(getattr(_for_attempt(ref, given.idempotency_key), message.name), *args, **kwargs)

        return tell_later()

    async def hold_stream(self, ref: ActorRef, message: Message) -> None:
        """Return when a stream may be opened. It is never sent again, so even a read-only one waits for the lender."""
        if not self._is_patient(ref, message):
            return
        if self.line.is_away and message.is_transaction:  # Its actor may have to be loaded.
            await self.line.wait_for_answer()
        if self.must_wait(ref, message):
            await self._wait_at_end_of_queue(ref, message)

    async def _wait_at_end_of_queue(self, ref: ActorRef, message: Message) -> None:
        """Return when a new message may be sent. The caller must send it before it yields to the loop."""
        ticket = self.held.new_ticket()
        self.held.hold(ticket, _addressee(ref))
        try:
            await self.wait_until_sendable(ticket, message)
        finally:
            self.held.release(ticket)

    async def wait_until_sendable(self, ticket: int, message: Message) -> None:
        """Return once a held message is the first for its actor, and the lender is there if the message needs it."""
        await self.held.wait_until_first(ticket)
        while self.must_hold(message):
            await self.line.wait_for_answer()
            await self.held.wait_until_first(ticket)  # An earlier call may have failed meanwhile.

    def abandon(self, number: int) -> None:
        """Forget the call with this `PatientCall.number`, if it is held."""
        self.held.release(-number)

    def snapshot(self, args: tuple[Any, ...], kwargs: dict[str, Any]) -> tuple[tuple[Any, ...], dict[str, Any]]:
        """Return arguments as they are now, for a message that is sent after the program may have changed them."""
        if not SCALARS.issuperset(map(type, (*args, *kwargs.values()))):
            with suppress(CodecError):  # Sending raises that too, unless the actor is local and needs no copy.
                return cast("tuple[tuple[Any, ...], dict[str, Any]]", self.host.codec.copy((args, kwargs)))
        return args, kwargs

    def put_off(self, call: OutstandingCall) -> bool:
        """Give a call whose time is over some more, if it is patient and an absence is to blame. Return whether so."""
        if call.number not in self.in_flight or not self.excuses_delay():
            return False
        call.deadline = monotonic() + LOOK_AGAIN
        return True

    def put_off_queued(self, envelope: Envelope) -> bool:
        """Like `put_off`, for a call in a mailbox of this node. If it expired there, later calls would overtake it."""
        if not (is_patient_call(envelope) and self.excuses_delay()):
            return False
        envelope.deadline = monotonic() + self.router.ask_timeout
        return True

    def excuses_delay(self) -> bool:
        """Return whether a patient wait whose time is over goes on. A node that leaves waits for nobody."""
        return not self.host.is_leaving and self.is_disturbed(monotonic())

    def must_wait(self, ref: ActorRef, message: Message) -> bool:
        """Return whether a new message cannot be sent now, if it is patient."""
        return self.must_hold(message) or self.held.has_any_for(_addressee(ref))

    def must_hold(self, message: Message) -> bool:
        """Return whether a message would need the lender, which is known to be away."""
        return self.line.is_away and message.is_transaction and not message.options.read_only

    def is_disturbed(self, began: float) -> bool:
        """Return whether the lender has been absent since a monotonic time, or for less than a timeout before it."""
        return self.line.last_absence > began - self.router.ask_timeout

    def _is_patient(self, ref: ActorRef, message: Message) -> bool:
        options = ref._options or _NO_OPTIONS
        has_own_limit = bool(options.timeout or message.options.timeout)
        # Any other class of options belongs to a pool, or to an attempt of a call that is patient already.
        if has_own_limit or type(options) is not CallOptions:
            return False
        return is_patient() and is_application_class(message.class_name)

    def new_key(self, ref: ActorRef, message: Message) -> str | None:
        """Return an automatic idempotency key, or None if one would change what the handler does."""
        turn = running_turn()
        if turn is not None and (key := nested_key(turn, ref, message)) is not None:
            return key
        if not takes_automatic_key(message):
            return None
        # A node of 0.12 would treat it like the program's own key, and refuse a reply that it cannot store. Until 0.14.
        if any(release_of(member) < THIS_RELEASE for member in self.host.members.values()):
            return None
        return random_key()


class PatientCall:
    """One call with all its attempts. Like an `OutstandingCall`, it is awaited for the reply."""

    def __init__(
        self, calls: PatientCalls, ref: ActorRef, message: Message, args: tuple[Any, ...], kwargs: dict[str, Any]
    ) -> None:
        self._key = (ref._options or _NO_OPTIONS).idempotency_key
        self._ref = _for_attempt(ref, self._key)
        self._calls = calls
        self._message = message
        self._args = args
        self._kwargs = kwargs
        self._ticket = calls.held.new_ticket()
        self._attempt: OutstandingCall | None = None
        """The future of the attempt that is under way, if one is."""
        self._began = monotonic()
        """When the latest attempt began."""
        self._in_doubt_since: float | None = None
        """When the first attempt began that may have taken effect."""

    @property
    def number(self) -> int:
        """What `Router.abandon` cancels the call by: the number of its attempt, or its negated ticket if it is held."""
        return -self._ticket if self._attempt is None else self._attempt.number

    def done(self) -> bool:
        """Return whether there is nothing to cancel."""
        return self._attempt is not None and self._attempt.done()

    def begin(self) -> PatientCall | tuple[Any]:
        """Send the call or hold it, at once, so that calls keep their order. Return what `Router.ask` does."""
        calls = self._calls
        if not calls.must_wait(self._ref, self._message):
            try:
                if (reply := self._send()) is not None:
                    return reply
            except _FAILURES:
                if not calls.is_disturbed(self._began):
                    raise
        self._args, self._kwargs = calls.snapshot(self._args, self._kwargs)
        if self._attempt is None:
            calls.held.hold(self._ticket, _addressee(self._ref))
        return self

    def __await__(self) -> Generator[Any, None, Any]:
        """Wait for the reply."""
        return self._until_answered().__await__()

    async def _until_answered(self) -> Any:
        pauses = delays(FIRST_RETRY, LAST_RETRY)
        try:
            while True:
                try:
                    return await self._reply()
                except _AttemptWithdrawn:
                    self._hold_again()
                except _FAILURES as error:
                    self._hold_again()
                    if not await self._may_send_again(error):
                        if error.certainty is NOT_SENT and self._in_doubt_since is not None:
                            raise _in_doubt(error) from error
                        raise
                    await asyncio.sleep(next(pauses))
        finally:
            self._calls.held.release(self._ticket)

    def _hold_again(self) -> None:
        """Take the call's old place among the held ones, and take back the later calls that have not left this node."""
        calls = self._calls
        actor = _addressee(self._ref)
        calls.held.hold(self._ticket, actor)
        if not calls.held.is_first(self._ticket):  # The first has taken them back.
            return
        for other in calls.in_flight.values():
            if other._ticket > self._ticket and _addressee(other._ref) == actor:
                other._withdraw()

    def _withdraw(self) -> None:
        """End an attempt that waits in its route. It would be sent as soon as the actor's node is back."""
        attempt = self._attempt
        if attempt is not None and not attempt.done() and attempt.is_waiting and not attempt.repeats:
            attempt.set_exception(_AttemptWithdrawn())
            self._calls.router.abandon(attempt.number)

    def _send(self) -> tuple[Any] | None:
        """Begin an attempt. If a local actor answers at once, return the reply in a tuple of one."""
        calls = self._calls
        turn = running_turn()
        now = monotonic()
        if turn is not None and calls.is_disturbed(self._began):
            # The caller of this handler has not counted the absence, so there is time left for the call.
            turn.envelope.deadline = max(turn.envelope.deadline, now + calls.router.ask_timeout)
        self._began = now
        sent = calls.router.ask(self._ref_with_key(), self._message, self._args, self._kwargs)
        calls.held.release(self._ticket)
        if isinstance(sent, tuple):
            return sent
        self._attempt = sent
        if number := sent.number:  # A `HeldCall` has none, and is no future.
            calls.in_flight[number] = self
            sent.add_done_callback(lambda _: calls.in_flight.pop(number))
        return None

    def _ref_with_key(self) -> ActorRef:
        """Return the ref for the next attempt. The key is chosen this late because it depends on the members."""
        if self._key is not None:
            return _for_attempt(self._ref, self._key)
        new_key = self._calls.new_key(self._ref, self._message)
        if new_key is None:
            return self._ref
        self._key = new_key.removesuffix(FIRST_ATTEMPT)
        return _for_attempt(self._ref, new_key)

    async def _reply(self) -> Any:
        """Return the reply to the attempt that is under way, or to a new one."""
        if self._attempt is None:
            if self._in_doubt_since is not None and self._enqueues_job and await self._has_job():
                return [self._ref._key, self._ref._key]
            await self._calls.wait_until_sendable(self._ticket, self._message)
            if (reply := self._send()) is not None:
                return reply[0]
        assert self._attempt is not None
        try:
            return await self._attempt
        except Exception:
            self._attempt = None  # It holds the exception, whose traceback holds this object.
            raise

    async def _may_send_again(self, error: _Failure) -> bool:
        """Return whether an absence may have caused an error, and a repetition is safe. If so, wait for the lender."""
        calls = self._calls
        if not self._has_missed_actor(error) or calls.router.stopped is not None:
            return False
        if error.certainty is not NOT_SENT:
            if not (self._key is not None or self._message.options.read_only or self._enqueues_job):
                return False
            self._in_doubt_since = self._in_doubt_since or self._began
        try:
            await calls.line.wait_for_answer()  # This also finds an absence that nobody has noticed yet.
        except StoreError:  # This node is leaving, or refuses the store with which the lender has come back.
            return False
        has_key_expired = self._key is not None and monotonic() > (self._in_doubt_since or monotonic()) + REPLY_TTL
        return calls.is_disturbed(self._began) and not has_key_expired

    def _has_missed_actor(self, error: _Failure) -> bool:
        """Return whether an error is about this call itself, and not something that its handler has raised."""
        if FINAL in vars(error):
            return False
        if isinstance(error, StoreError) and error.actor is None:  # It is about the store as a whole.
            return self._message.is_transaction
        is_refused_for_good = isinstance(error, StoreError) and not error.is_transient
        return error.actor == display(self._ref._type_name, self._ref._key) and not is_refused_for_good

    @property
    def _enqueues_job(self) -> bool:
        """Whether the call enqueues a job under a new id. A key would hide that job from the handles of clients."""
        actor_class = self._calls.host.classes.named(self._ref._type_name)
        is_job = actor_class.is_here and is_job_class(actor_class.actor.cls)
        return is_job and self._key is None and split_operation(self._message.name)[1] == "start"

    async def _has_job(self) -> bool:
        """Until 0.14. A ledger ignores a repeated id, but a node of 0.12 would run the job again."""
        handler, _ = split_operation(self._message.name)
        return await getattr(self._ref, operation_name(handler, "status"))(self._ref._key) is not None


def _addressee(ref: ActorRef) -> Addressee:
    return ref._type_name, ref._key


def _for_attempt(ref: ActorRef, key: str | None) -> ActorRef:
    """Return a copy of a ref whose messages the router sends at once, with an idempotency key if one is given."""
    options = PatientOptions(None, (ref._options or _NO_OPTIONS).detached, key)
    for_attempt = type(ref)(ref._caller, ref._type_name, ref._key, ref._node, options)
    for_attempt._route = ref._route
    return for_attempt


def _in_doubt(error: _Failure) -> _Failure:
    """Return the error of a whole call, whose last attempt was not sent."""
    of_call = copy.copy(error)
    of_call.args = (f"{error.args[0]}; an earlier attempt was sent, and may have taken effect",)
    of_call.certainty = MAYBE_EXECUTED
    return of_call
