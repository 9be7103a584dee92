"""Actors' subscriptions to topics: a task for each moves messages from an inbox to the actor's mailbox.

A subscription counts among its activation's timers: it keeps the actor from becoming idle, and ends with the
activation. To follow the actor, its `Terms` are recorded where the next activation finds them:

* For a durable actor, as a reminder that is always due, so that the actor's owner activates it without a message.
* For any other spawned actor, in the notes of its row in the registry.
* For any other keyed actor, as a reason to keep it running; see `supervision.watches.always_on`.

On a kept topic the position has to follow too. So an actor that names no cursor gets one of its own.
"""

import asyncio
import hashlib
import inspect
import itertools
import json
import re
import sys
from collections.abc import Callable
from functools import partial
from types import SimpleNamespace
from typing import Any, NamedTuple, Union, cast, get_origin, get_type_hints

from ringcast.errors import NOT_SENT, ActorStopped, CallError, RingcastError

from ....actors.context import Timer
from ....actors.messages import TIMEOUT_MAX
from ....actors.method_names import own_message
from ....actors.naming import find_class, travels_by_value, wire_name
from ....actors.shared import NAME_MAX
from ....actors.signatures import signature
from ....actors.spawned import is_spawned
from ....actors.topics import Cursor, Inbox, Topic, WhenFull
from ....actors.verbs import using
from ...activation.cell import Cell
from ...activation.context.activation_context import open_transaction
from ...activation.lifecycle.life import STOPPED_REASONS
from ...activation.messages.envelope import Envelope
from ...activation.placement.ownership import check_not_fenced
from ...durable.durable_cell import DurableCell
from ...durable.reminders.reminders import SUBSCRIPTION
from ...durable.rows.reminder_table import Reminder
from ...supervision.spawn_state import spawn_state_of
from ...supervision.watches.handover_format import KEEP
from ..queues.kept_topics import KeptInbox, KeptTopic
from ..shared import Shared

_UNNAMED = re.compile(r"/[0-9a-f]{12}(/|$)")
"""Matches the path of an actor that was spawned without a name, or below such a one."""

_IN_ON_START = "start"
"""The reason to keep a keyed actor running that its `on_start` has subscribed. The next activation does so again."""


class Terms(NamedTuple):
    """The settings needed to subscribe again. They are stored as JSON, so fields may only be added, with defaults."""

    topic: str
    method: str
    type_name: str | None
    keep: float | None
    buffer: int
    when_full: WhenFull
    cursor: str | None
    schema: int = 1
    migrate: str | None = None
    """Where the topic's function is found: ``module:name``."""

    @property
    def text(self) -> str:
        """The stored form."""
        return json.dumps(self if self.schema > 1 else self[: self._fields.index("schema")])

    @classmethod
    def parse(cls, text: str) -> Terms:
        """Read the stored form."""
        return cls(*json.loads(text)[: len(cls._fields)])


class Subscription(Timer):
    """One running subscription of an activation."""

    def __init__(self, cell: Cell, topic: Topic[Any], terms: Terms, *, is_resumed: bool) -> None:
        """Start to subscribe. One that `is_resumed` has no caller to fail, and tries until it succeeds."""
        # It overrides `cancel` instead of giving `Timer` one of its own methods, which would be a cycle.
        self.cell = cell
        self.terms = terms
        self._topic = topic
        self._is_established = is_resumed
        self.reminder: str | None = None
        """The name of the reminder that records it, without which it ends."""
        self.own_cursor = _own_cursor(cell, terms)
        self._ready = asyncio.Event()
        self._error: BaseException | None = None
        self._task = cell.host.background(self._run())
        if cell.timers is None:
            cell.timers = set()
        cell.timers.add(self)

    async def established(self) -> None:
        """Wait until messages are sent to the actor."""
        await self._ready.wait()
        if self._error is not None:
            raise self._error

    def cancel(self, *, withdraw: bool = False) -> None:
        """End the subscription. Messages that are in the mailbox stay there."""
        cell = self.cell
        self._task.cancel()
        if not self._ready.is_set():
            what = (
                f"{cell.name} stopped or unsubscribed while it subscribed to topic {self.terms.topic!r}, "
                "so the subscription did not begin"
            )
            self._error = self._error or ActorStopped(what, certainty=NOT_SENT, actor=cell.name)
            self._ready.set()
        if cell.life.reason in STOPPED_REASONS and _forgets_when_stopped(cell):
            cell.host.background(self.delete_own_cursor())
        elif self.reminder is not None and cell.life.is_ending and cell.is_sound and self._is_deleted():
            cell.host.background(self.delete_own_cursor())  # no record leads to it any more
        if cell.timers is not None:
            cell.timers.discard(self)
        if isinstance(cell, DurableCell) and self.reminder is not None:
            cell.reminders.succeeded(self.reminder)  # due at once for the next activation

    async def delete_own_cursor(self) -> None:
        """Delete the cursor that the actor got without naming one, unless it has subscribed again."""
        await asyncio.wait([self._task])
        latest = self.cell.actor_class.cells.get(self.cell.key, self.cell)
        running = (one for one in latest.timers or () if isinstance(one, Subscription))
        if self.own_cursor is None or any(
            (one.terms[:2], one.own_cursor) == (self.terms[:2], self.own_cursor) for one in running
        ):
            return
        try:
            await self._topic.cursor(self.own_cursor).delete()
        except RingcastError as error:
            what = "an actor's cursor was not deleted"
            self.cell.host.log.warning(what, topic=self.terms.topic, cursor=self.own_cursor, error=str(error))

    def _inbox(self) -> Inbox[Any]:
        if self.own_cursor is not None:
            return KeptInbox(cast("KeptTopic[Any]", self._topic), self.own_cursor, starts_at_end=True)
        terms = self.terms
        return self._topic.subscribe(buffer=terms.buffer, when_full=terms.when_full, cursor=terms.cursor)

    async def _run(self) -> None:
        cell = self.cell
        terms = self.terms
        for failures in itertools.count(1):
            try:
                async with self._inbox() as inbox:
                    self._is_established = True
                    self._ready.set()
                    await self._forward(inbox)
                return
            except Exception as error:
                if not self._is_established:
                    self._error = error
                    self.cancel()
                elif terms.keep is None and self._ready.is_set():  # when_full="end"
                    cell.host.log.error("actor failed", actor=cell.name, topic=terms.topic, exc_info=error)
                    cell.fail(error)
                    return
                else:
                    what = "an actor's subscription failed, and is tried again"
                    cell.host.log.warning(what, actor=cell.name, topic=terms.topic, error=str(error))
                await self._back_off(failures)

    async def _forward(self, inbox: Inbox[Any]) -> None:
        cell = self.cell
        logged = 0
        message = cell.actor_class.actor.messages[self.terms.method]
        async for value in inbox:
            if inbox.missed > 2 * logged:
                logged = inbox.missed
                cell.host.log.warning("an actor has missed messages", actor=cell.name, topic=self.terms.topic, n=logged)
            if self.reminder is not None and self._is_deleted():
                self.cancel()
                cell.host.background(self.delete_own_cursor())
                raise asyncio.CancelledError
            if isinstance(inbox, KeptInbox):
                await self._ask(inbox, value)
            elif (accepted := cell.host.admit(cell, Envelope(message, (value,)))) is not None:
                await asyncio.wait([accepted])

    def _is_deleted(self) -> bool:
        """Return whether `Context.delete_state` has removed the record."""
        cell = cast(DurableCell, self.cell)
        return cell.transaction is None and self.reminder not in cell.reminders.known

    async def _ask(self, inbox: KeptInbox[Any], value: object) -> None:
        """Have the handler run for a message of a kept topic. If it fails, the cursor repeats it, or else this does."""
        cell = self.cell
        terms = self.terms
        message = cell.actor_class.actor.messages[terms.method]
        durable = cast(DurableCell, cell)
        for failures in itertools.count(1):
            try:
                if not message.options.resumable:
                    await getattr(using(cell.me, timeout=TIMEOUT_MAX), terms.method)(value)
                elif why := await durable.maintenance.run(partial(durable.invoke, Envelope(message, (value,)))):
                    raise cell.error(CallError, message, f"{cell.name}.{terms.method} was not begun: {why}")
                return
            except Exception as error:
                what = "a topic's message failed, and is delivered again after a pause"
                cell.host.log.error(what, actor=cell.name, topic=terms.topic, method=terms.method, exc_info=error)
                if inbox.fail(error, cell.actor_class.actor.options.supervision.backoff):
                    return
                await self._back_off(failures)

    async def _back_off(self, failures: int) -> None:
        await asyncio.sleep(self.cell.actor_class.actor.options.supervision.backoff.delay(failures, self.cell.host.rng))


class Subscriptions:
    """Starts, records and ends the subscriptions of one activation."""

    def __init__(self, shared: Shared, cell: Cell) -> None:
        """Act for `cell`, which holds all the state."""
        self._shared = shared
        self._cell = cell
        self._supervision = cell.host.supervision

    def _running(self, topic: str, method: str | None) -> list[Subscription]:
        timers = self._cell.timers or ()
        return [one for one in timers if isinstance(one, Subscription) and _matches(one.terms, topic, method)]

    async def subscribe(
        self, topic: Topic[Any], method: Callable[..., Any], buffer: int, when_full: WhenFull, cursor: str | None
    ) -> None:
        cell = self._cell
        name = self._checked("subscribe", topic, method)
        assert name is not None
        topic.subscribe(buffer=buffer, when_full=when_full, cursor=cursor)  # validates the options
        of = topic.type
        type_name = wire_name(of) if isinstance(of, type) and not travels_by_value(of) else None
        terms = Terms(topic.name, name, type_name, topic.keep, buffer, when_full, cursor)
        # `on_start` runs in every activation, so only a durable actor's subscriptions from there are recorded.
        is_starting = cell.current is not None and cell.current.message.name == "on_start"
        if isinstance(topic, KeptTopic):
            migrate = _place_of(topic.format.migration, must_be_found=not is_starting)
            terms = terms._replace(schema=topic.format.schema, migrate=migrate)
        subscription = next((one for one in self._running(topic.name, name) if one.terms == terms), None)
        if subscription is None:
            for replaced in self._running(topic.name, name):
                replaced.cancel()
            subscription = Subscription(cell, topic, terms, is_resumed=False)
            if (transaction := open_transaction()) is not None:
                transaction.defer(lambda: None, subscription.cancel)
            try:
                await subscription.established()
            except BaseException:
                subscription.cancel()
                raise
        else:
            await subscription.established()
        if isinstance(cell, DurableCell):
            subscription.reminder = SUBSCRIPTION + terms.text
        if subscription.reminder is not None or not is_starting:
            await self._record(topic.name, name, terms)
        elif _is_plain_keyed(cell):
            await self._supervision.always_on.change(cell, adding=[_IN_ON_START])

    async def unsubscribe(self, topic: Topic[Any], method: Callable[..., Any] | None) -> None:
        name = self._checked("unsubscribe", topic, method)
        for subscription in self._running(topic.name, name):
            subscription.cancel()  # after a rollback, the restored reminder resumes it
            if subscription.own_cursor is not None:
                if (transaction := open_transaction()) is not None:
                    transaction.defer(subscription.delete_own_cursor)
                else:
                    await subscription.delete_own_cursor()
        await self._record(topic.name, name, None)

    def renew(self) -> None:
        """Continue the subscriptions of a keyed actor that is not durable, which has started."""
        reasons = self._supervision.always_on.reasons(self._cell)
        for reason in reasons:
            if reason not in (KEEP, _IN_ON_START):
                self.resume(reason)
        if _IN_ON_START in reasons:  # the code of this node may not subscribe there any more
            self._cell.host.background(self._forget_on_start_if_unused())

    async def _forget_on_start_if_unused(self) -> None:
        """Stop keeping a keyed actor running for the subscriptions of its `on_start`, if none of them is left."""
        cell = self._cell
        always_on = self._supervision.always_on
        reasons = always_on.reasons(cell)
        running = (one for one in cell.timers or () if isinstance(one, Subscription))
        is_active = cell.is_registered and cell.actor is not None and cell.life.is_serving
        if _IN_ON_START in reasons and is_active and all(one.terms.text in reasons for one in running):
            await always_on.change(cell, without=_IN_ON_START)

    def resume(self, text: str) -> None:
        """Continue a recorded subscription, unless it is running."""
        cell = self._cell
        terms = Terms.parse(text)
        if terms.method not in cell.actor_class.actor.messages:
            what = "a subscription's handler is gone: define it again, or unsubscribe"
            cell.host.log.error(what, actor=cell.name, topic=terms.topic, method=terms.method)
        elif not self._running(terms.topic, terms.method):
            of = find_class(terms.type_name) if terms.type_name is not None else None
            of = of or _annotated_type(cell, terms.method)
            migrate = None if terms.migrate is None else partial(_migrate, terms.migrate)
            schema = {"schema": terms.schema, "migrate": migrate} if terms.keep is not None else {}
            topic = self._shared.open("topic", terms.topic, of, terms.keep, False, **schema)
            subscription = Subscription(cell, topic, terms, is_resumed=True)
            subscription.reminder = SUBSCRIPTION + text if isinstance(cell, DurableCell) else None

    def _checked(self, what: str, topic: object, method: Callable[..., Any] | None) -> str | None:
        """Validate a call, and return the name of its handler."""
        cell = self._cell
        check_not_fenced(cell)
        if not isinstance(topic, Topic):
            raise TypeError(f"{what} takes the result of self.context.topic(…), not {topic!r:.100}")
        if isinstance(cell, DurableCell):
            cell.require_transaction(f"context.{what}()")
        if method is None and what == "unsubscribe":
            return None
        message = own_message(cell.actor_class.actor, cell.actor, method)
        if message is None or message.streams:
            raise TypeError(
                f"{what} takes a non-streaming handler of the actor itself, such as self.paid, not {method!r}"
            )
        return message.name

    async def _record(self, topic: str, method: str | None, terms: Terms | None) -> None:
        """Replace the records for a topic and handler by `terms`."""
        cell = self._cell
        added = [] if terms is None else [terms.text]
        prefix = f"[{json.dumps(topic)},"  # spares parsing the records of other topics

        def stays(text: str) -> bool:
            return not text.startswith(prefix) or text in added or not _matches(Terms.parse(text), topic, method)

        if isinstance(cell, DurableCell):
            known = cell.reminders.known
            for name in [one.name for one in known.values() if one.method == SUBSCRIPTION and not stays(one.args[0])]:
                del known[name]
            for text in added:
                cell.reminders.keep(Reminder(SUBSCRIPTION + text, 1.0, None, "once", SUBSCRIPTION, (text,)))
        elif (state := spawn_state_of(cell)) is not None:
            state.subscriptions = tuple(sorted({*filter(stays, state.subscriptions), *added}))
            await self._supervision.row_writer.write(state)
        elif cell.is_registered and cell.life.reason not in STOPPED_REASONS:
            replaced = prefix if method is None else f"{prefix} {json.dumps(method)},"
            await self._supervision.always_on.change(cell, without=replaced, adding=added)
            await self._forget_on_start_if_unused()


def _is_plain_keyed(cell: Cell) -> bool:
    return not is_spawned(cell.key) and not isinstance(cell, DurableCell)


def _forgets_when_stopped(cell: Cell) -> bool:
    """Return whether no later actor continues the subscriptions of one that is stopped."""
    return _UNNAMED.search(str(cell.key[1])) is not None if is_spawned(cell.key) else _is_plain_keyed(cell)


def _own_cursor(cell: Cell, terms: Terms) -> str | None:
    """Return the name of the cursor for an actor that has named none, if the topic is kept."""
    if is_spawned(cell.key):
        return _cursor_name(str(cell.key[1]), terms)
    if isinstance(cell, DurableCell):
        return _cursor_name(cell.store.row_of(cell.actor_class.actor, cell.key), terms)
    return _cursor_name(f"{cell.actor_class.name}[{cell.key!r}]", terms)


def open_own_cursor(shared: Shared, actor: str, record: str) -> Cursor[Any] | None:
    """Return the cursor that a recorded subscription has got for itself. `actor` is a row's name, or a spawned path."""
    name = _cursor_name(actor, terms := Terms.parse(record))
    return None if name is None else KeptTopic[Any](shared, terms.topic, object, terms.keep or 0.0).cursor(name)


def _cursor_name(actor: str, terms: Terms) -> str | None:
    if terms.keep is None or terms.cursor is not None:
        return None
    name = f"{terms.method} of {actor}"
    if len(name) <= NAME_MAX and name.isprintable():
        return name
    return f"{terms.method[:100]} of {hashlib.blake2b(ascii(name).encode(), digest_size=16).hexdigest()}"


def _place_of(function: Callable[..., Any] | None, must_be_found: bool) -> str | None:
    """Return the name under which a later activation finds a topic's `migrate`, if it has one."""
    place = f"{getattr(function, '__module__', '')}:{getattr(function, '__qualname__', '')}"
    if function is not None and _function_at(place) == function:
        return place
    if function is not None and must_be_found:
        raise TypeError(
            f"this subscription outlives the activation, and so must migrate={function!r:.100}: define it with `def` "
            f"at the top of a module, or subscribe in on_start"
        )
    return None


def _function_at(place: str) -> Any:
    """Return the object at ``module:name`` in a module that is imported, or None."""
    module, _, name = place.partition(":")
    found: Any = sys.modules.get(module)
    for part in name.split("."):
        found = getattr(found, part, None)
    return found


def _migrate(place: str, old: Any, schema: int) -> Any:
    if (function := _function_at(place)) is None:
        raise LookupError(f"{place} is gone: define it again, or let the actor subscribe again")
    return function(old, schema)


def _annotated_type(cell: Cell, method: str) -> Any:
    """Return the type of a handler's parameter. It stands in for a topic's type that has no importable name."""
    function: Any = cell.actor_class.actor.messages[method].function
    parameters = list(signature(function).parameters.values())[1:]  # without `self`
    if not parameters or parameters[0].annotation is inspect.Parameter.empty:
        return object

    # Only this annotation is evaluated, because the others may name imports for type checkers.
    annotated = SimpleNamespace(__annotations__={"message": parameters[0].annotation})
    try:
        hint = get_type_hints(annotated, getattr(inspect.unwrap(function), "__globals__", {}))["message"]
    except NameError, TypeError:
        return object
    return hint if isinstance(hint, type) or get_origin(hint) is Union else object


def _matches(terms: Terms, topic: str, method: str | None) -> bool:
    return terms.topic == topic and method in (None, terms.method)
