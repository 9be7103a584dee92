"""The messages that a durable actor has sent with `Context.send` and that have not yet taken effect.

A message is an item of the sender's row, written with the turn that sends it. While there is one, the row is due, so
whichever node owns the sender keeps it active. Each target has a *line*, whose task delivers the committed messages in
order (see `relay`). Delivered messages are deleted with the next write.

Exactly once rests on the message's *number*. It is made from the row's version, so it grows for good, and a durable
target saves the number of each sender's last message with that message's effect. Delivering again is therefore always
harmless, even by an activation that has ended; `retention.rules` says when that receipt may go. A message is put aside
only after the target has recorded that it will never handle that number, and the line goes on only after that is saved
here. A retry gets a new number.

A message may end the process that runs it, which no memory survives. So a line that was loaded from the store is
*wary*: before each call it saves a *mark*, which counts that try as lost, and it takes the count back when the call is
answered. Marks are items outside the outbox's extent, which earlier releases ignore. A new line saves none.

References:
    Helland. "Life beyond distributed transactions: an apostate's opinion". CIDR 2007.
"""

from __future__ import annotations

import asyncio
import contextlib
import hashlib
import os
from collections import OrderedDict
from collections.abc import Awaitable, Callable, Collection, Iterator
from typing import TYPE_CHECKING, Any, NamedTuple, cast

from ringcast.clock import monotonic
from ringcast.delays import delays
from ringcast.errors import NOT_SENT, CodecError, MailboxFull

from ....actors.keys import plain_key
from ....actors.messages import Message
from ....actors.method_names import own_message
from ....actors.ref import POOL, ActorRef, display
from ....actors.signatures import why_not_bound
from ....actors.verbs import message_parts
from ...activation.context.activation_context import ActivationContext
from ...activation.messages.delivery import DeliveryAttempt
from ..rows.row_items import OUTBOX, Extent, RowItems, decode, encode
from ..rows.row_names import row_id
from ..turn.participant import TurnParticipant
from .batches import RECENT, Outcome, Report, Target, Try

if TYPE_CHECKING:
    from ...codec.codec import Codec
    from ...stores import Write
    from ..turn.cell import TransactionalCell
    from .relay import Relay

LINE_MAX = 10_000
"""The most messages that wait for one target."""

MESSAGES_MAX, BYTES_MAX = 100_000, 64 << 20
"""The most messages of one sender, and their bytes, including those that are put aside. All are kept in memory."""

HEADROOM = 1.25
"""The factor on these limits for the handler of a sent message. Without it, callers could fill an outbox whose messages
each send another, to the actor itself or back and forth, and none of them could ever take effect."""

TRIES = 8
"""How often a handler may raise before its message is put aside."""

LOST_TRIES = 5
"""How often a node may end during a marked try before the message is put aside."""

WARY_CALLS = 8
"""The calls that may find a target unavailable before a line stops saving marks, and as many more for each lost try."""

BATCH, BATCH_BYTES = 64, 1 << 20
"""The messages, and their bytes, at which one call to the target's node is full."""

MESSAGES = "o"
"""Begins the keys of an outbox's items, and no others."""

_COUNT_BITS = 17
"""The low bits of a number, which count the messages of one write. They must hold `MESSAGES_MAX` with `HEADROOM`."""

_FIRST_PAUSE, _LONGEST_PAUSE = 0.05, 5.0

_CANCELLED = "-cancelled"
"""Ends the stored id of a message to the sender itself whose run was cancelled before it began."""

Name = tuple[str, Any]
"""The class name and the key of a target. Refs to one spawned actor may differ in their node."""


class Sent(NamedTuple):
    """A message in the outbox. `packed` holds its arguments; `error` is set once it is put aside.

    `trace` names the span in which it was sent. That is not stored, so it ends with the sender's activation.
    """

    number: int
    id: str
    target: Target
    method: str
    packed: bytes
    error: str | None = None
    trace: str | None = None

    @classmethod
    def from_item(cls, item: tuple[str, bytes], codec: Codec) -> Sent:
        """Decode a stored message, but not its arguments."""
        id, (name, key, node), method, packed, error = codec.unpack_stored(item[1])
        return cls(int(item[0].partition(":")[2], 16), id, (name, key, node), method, packed, error)

    def to_value(self, codec: Codec) -> bytes:
        """Return the value of its item."""
        return codec.pack([self.id, self.target, self.method, self.packed, self.error])

    def key(self, prefix: str) -> str:
        """Return the key of its item."""
        return _key(prefix, self.number)

    def describe(self) -> dict[str, Any]:
        """Return the fields that operators see."""
        return {
            "id": self.id,
            "target": display(*self.target[:2]),
            "method": self.method,
            "error": self.error,
            "is_put_aside": self.error is not None,
        }


def _key(prefix: str, number: int) -> str:
    return f"{prefix}{number:016x}"


def line_name(row: str, target: Name) -> str:
    """Return the name of a line's receipt. Two names can lead to one row, as those of an edited script's class do."""
    return hashlib.blake2b((row + row_id(*target)).encode(), digest_size=16).hexdigest()


def mark_key(number: int) -> str:
    """Return the key of the item that counts a message's lost tries."""
    return _key("!", number)


class _Line(OrderedDict[int, Sent]):
    """The committed messages that wait for one target, by number."""

    first = 0
    """The number of the message that the following five describe."""
    tries = 0
    """How often its handler has raised."""
    lost = 0
    """How often a node has ended during a try."""
    silent: str | None = None
    """The node that did not answer a try. If it leaves the cluster, that try was lost."""
    running_since: float | None = None
    """The monotonic time of the first call that it has outlasted."""
    error: str | None = None
    """Why the last attempt failed."""
    wary_until = 0
    """The number of the last message that is marked before it is tried."""
    singles = 0
    """How many more messages go alone, so that the one which ends a node is found."""
    pause: asyncio.Future[None] | None = None
    """Ends the backoff."""

    def turn_to(self, number: int, lost: int) -> None:
        """Make the fields describe another message."""
        self.first, self.tries, self.lost = number, 0, lost
        self.error = self.silent = self.running_since = None

    def trouble(self) -> str | None:
        """Return what holds up the line, if anything does."""
        if self.first not in self:
            return None
        if self.running_since is not None and len(self) > 1:
            return f"its handler has been waiting or running for {monotonic() - self.running_since:.0f} s"
        return self.error

    def batch(self) -> list[Sent]:
        batch: list[Sent] = []
        size = 0
        for sent in self.values():
            size += len(sent.packed)
            if batch and (self.singles or len(batch) == BATCH or size > BATCH_BYTES):
                break
            batch.append(sent)
        return batch


class Outbox(TurnParticipant):
    """The unsent messages of one activation.

    Attributes:
        aside: The messages that are put aside, by number.
    """

    def __init__(self, cell: TransactionalCell, items: RowItems, relay: Relay) -> None:
        """Start empty, and deliver nothing before `commit`."""
        self.aside: dict[int, Sent] = {}
        self._cell, self._items, self._relay = cell, items, relay
        self._stored: dict[int, Sent] = {}
        self._bytes = 0
        self._lines: dict[Name, _Line] = {}
        self._delivered: list[int] = []
        """The stored messages that have taken effect."""
        self._staged: dict[int, Sent | None] = {}
        """The running turn's changes; None removes a message."""
        self._added: dict[Name, int] = {}
        self._added_count = self._added_bytes = 0
        self._planned: dict[int, Sent | None] = {}
        self._marks: dict[int, int] = {}
        """The stored counts of lost tries, by number."""
        self._new_marks: dict[int, int] = {}
        """The counts that the next write stores; 0 deletes one."""
        self._planned_marks: dict[int, int] = {}
        self._marking = asyncio.Lock()
        self._last_loaded = 0
        self._is_closed = False
        self._last_id = int.from_bytes(os.urandom(11)) << 40
        """Ids are a random prefix and a counter: a system call for each would hand the GIL to the store's thread."""

    @property
    def has_garbage(self) -> bool:
        """Whether delivered messages wait to be deleted, or marks to be saved."""
        return bool(self._delivered or self._new_marks)

    @property
    def row(self) -> str:
        """The name of the sender's row."""
        return self._cell.row.name

    @property
    def waiting(self) -> int:
        """The number of messages that wait for their targets."""
        return len(self._stored) - len(self._delivered) - len(self.aside)

    def troubles(self) -> Iterator[dict[str, Any]]:
        """Describe the messages that are put aside, and the first of each line that is held up."""
        actor = self._cell.name
        for sent in self.aside.values():
            yield sent.describe() | {"actor": actor, "tries": TRIES, "waiting": 0}
        for line in self._lines.values():
            if (error := line.trouble()) is not None:
                held = {"actor": actor, "error": error, "tries": line.tries, "waiting": len(line)}
                yield line[line.first].describe() | held

    # ---- the activation ----------------------------------------------------------------------------

    async def load(self) -> None:
        """Read the stored messages, as a plan for `commit`."""
        extent, codec = self._items.committed[OUTBOX], self._cell.store.codec
        async for item in self._items.between(extent.prefix, extent.bound, extent.largest):
            sent = Sent.from_item(item, codec)
            self._planned[sent.number] = sent
        if len(self._planned) != extent.size:
            raise self._cell.failure(
                f"its row has {extent.size} unsent messages, but its items hold {len(self._planned)}. Unless another "
                f"activation was changing them, restore the store"
            )
        self._last_loaded = max(self._planned)
        async for key, count in self._items.between("!", '"', extent.largest, 4):
            self._marks[int(key[1:], 16)] = decode(count)
        self._new_marks = dict.fromkeys(self._marks.keys() - self._planned.keys(), 0)  # left by an earlier release

    def withdraw_marks(self) -> None:
        """Do not count the tries that are under way as lost: the activation ends in good order."""
        for line in self._lines.values():
            self._mark(line.first, line.lost)

    def close(self) -> None:
        """End with the activation. Each line still delivers what it can without waiting."""
        survived = self._relay.survived
        for line in () if self._is_closed else self._lines.values():
            if line.first in line and (line.first in self._marks or line.first in self._new_marks):
                survived[line[line.first].id] = line.lost
                if len(survived) > RECENT:
                    survived.popitem(last=False)
        self._is_closed = True
        self._relay.outboxes.pop(self, None)

    # ---- the transaction ---------------------------------------------------------------------------

    def send(self, method: Callable[..., Any], args: tuple[Any, ...], kwargs: dict[str, Any]) -> None:
        """Add a message to the next write; see `Context.send`."""
        cell = self._cell
        owner: Any = getattr(method, "__self__", None)
        if owner is cell.actor and (own := own_message(cell.kind.actor, cell.actor, method)) is not None:
            method = getattr(cell.me, own.name)
        ref, message, args, kwargs = resolve_call(method, args, kwargs, "context.send")
        cannot_send = f"{cell.name} cannot send {display(ref._type_name, ref._key)}.{message.name}"

        def refusal(why: object) -> str:
            return f"{cannot_send}: {why}"

        if not (self._stored or self._staged or cell.store.is_readable(cell.row.name)):  # no node could wake the sender
            raise TypeError(refusal("the sender's key is too long for that; use a digest of it"))
        packed = pack_call(ref, message, args, kwargs, cell.store.codec, cannot_send)
        limit = cell.store.max_state_bytes
        if len(packed) > limit:
            size = f"its arguments take {len(packed)} bytes, and NodeConfig(max_state_bytes={limit}) is the most"
            raise cell.failure(refusal(f"{size}; send their location instead, or raise it"))
        target = self._relay.stored_name(ref), plain_key(ref._key), ref._node
        if (why := self._why_full(target[:2], len(packed))) is not None:
            what = refusal(f"{why}. `ringcast state unsent` shows what holds them up; try again later")
            raise MailboxFull(what, certainty=NOT_SENT, actor=cell.name, node=cell.host.node_id)
        self._last_id += 1
        trace = None if cell.host.tracer is None else cell.host.tracer.field()
        self._add(f"{self._last_id:032x}", target, message.name, packed, trace)

    def cancel(self, message: Message) -> int:
        """Have the runs begin cancelled that the actor has ordered from its own handler. Return their number."""
        cell, count = self._cell, 0
        me, messages = (self._relay.stored_name(cell.me), plain_key(cell.key)), cell.kind.actor.messages
        handled = self._items.last_received(line_name(self.row, me))
        for sent in [*(self._stored[number] for number in self._lines.get(me, ())), *self._staged.values()]:
            if sent is not None and sent.target[:2] == me and sent.number > handled:
                known, id = messages.get(sent.method), sent.id.removesuffix(_CANCELLED)
                if known and known.function is message.function and self._staged.get(sent.number, sent) is sent:
                    self._staged[sent.number] = sent._replace(id=id + _CANCELLED)
                    count += 1
        return count

    def is_cancelled(self, delivery: DeliveryAttempt) -> bool:
        """Return whether a message comes from this outbox, and `cancel` has reached it."""
        sent = self._stored.get(delivery.number)
        return sent is not None and sent.id == delivery.message_id.removesuffix(_CANCELLED) + _CANCELLED

    def _why_full(self, target: Name, size: int) -> str | None:
        room = 1 if ActivationContext(self._cell).message_id is None else HEADROOM  # only sent messages, not ticks
        if (count := len(self._lines.get(target, ())) + self._added.get(target, 0)) >= LINE_MAX * room:
            return f"its outbox is full, with {count} messages for that target"
        count = len(self._stored) + self._added_count
        if count >= MESSAGES_MAX * room or (count and self._bytes + self._added_bytes + size > BYTES_MAX * room):
            return f"its outbox is full, with {count} messages of {self._bytes + self._added_bytes} bytes"
        return None

    def _add(self, id: str, target: Target, method: str, packed: bytes, trace: str | None) -> None:
        number = self._cell.row.version << _COUNT_BITS | self._added_count
        self._staged[number] = Sent(number, id, target, method, packed, None, trace)
        self._added[target[:2]] = self._added.get(target[:2], 0) + 1
        self._added_count += 1
        self._added_bytes += len(packed)

    async def resolve(self, ids: Collection[str] | None, *, is_retry: bool) -> tuple[list[str], str | None]:
        """Retry or drop messages that are put aside, by default all. Return their ids, or why that was not saved.

        A waiting message can be dropped by its id too. An attempt that is under way may still deliver it.
        """
        chosen: list[Sent] = []

        async def stage() -> None:
            delivered, among = set(self._delivered), self.aside if is_retry or ids is None else self._stored
            chosen.extend(one for one in among.values() if ids is None or one.id in ids)
            chosen[:] = sorted(one for one in chosen if one.number not in delivered)
            for sent in chosen:
                self._staged[sent.number] = None
                if is_retry:
                    self._add(sent.id, sent.target, sent.method, sent.packed, sent.trace)

        error = await self._run(stage)
        return ([sent.id for sent in chosen], None) if error is None else ([], f"{self._cell.name}: {error}")

    async def _run(self, stage: Callable[[], Awaitable[None]]) -> str | None:
        """Change the outbox in a turn of its own; return why that failed."""

        async def checked() -> None:
            if self._is_closed:  # the cell has gone on to another activation
                raise self._cell.failure("its activation has ended; try again")
            await stage()

        return await self._cell.maintenance.run(checked)

    def holds(self, ids: Collection[str] | None) -> bool:
        """Return whether `resolve` may find anything."""
        return bool(self.aside) if ids is None else any(sent.id in ids for sent in self._stored.values())

    def prepare(self) -> bool:
        """Return whether the running turn has changed anything."""
        return bool(self._staged)

    def may_share(self, has_new_state: bool) -> bool:
        """Return True."""
        return True

    def add_to(self, write: Write, state: bytes) -> Write:
        """Put the turn's changes, and the deletion of what was delivered, into the row's items."""
        self._plan()
        return write

    def _plan(self) -> None:
        self._planned = planned = self._staged | dict.fromkeys(self._delivered)
        if self._marks or self._new_marks:
            gone = (number for number in planned if number in self._marks or number in self._new_marks)
            self._planned_marks = self._new_marks | dict.fromkeys(gone, 0)
            for number, lost in self._planned_marks.items():
                self._items.changes[mark_key(number)] = encode(lost) if lost else None
        if not planned:
            return
        items, codec = self._items, self._cell.store.codec
        prefix, _, _, largest = items.committed.get(OUTBOX) or items.extents.get(OUTBOX) or Extent.new(MESSAGES)
        count = len(self._stored)
        for number, sent in planned.items():
            value = items.changes[_key(prefix, number)] = None if sent is None else sent.to_value(codec)
            count += (sent is not None) - (number in self._stored)
            largest = max(largest, len(value or b""))
        items.resize(OUTBOX, Extent(prefix, 0, count, largest))

    def commit(self) -> None:
        """Record that the last plan was written, and deliver the new messages."""
        planned = self._planned
        for number, lost in self._planned_marks.items():
            wanted = 0 if number in planned else self._new_marks.get(number, self._marks.get(number, 0))
            self._new_marks.pop(number, None)
            self._marks.pop(number, None)
            if lost:
                self._marks[number] = lost
            if wanted != lost:  # it has changed during the write
                self._new_marks[number] = wanted
        self.roll_back()
        if not planned:
            return
        for number, sent in planned.items():
            if sent is not None and sent.error is None and number in self._stored:  # cancelled; it keeps its place
                self._stored[number] = sent
                continue
            if (old := self._stored.pop(number, None)) is not None:
                self._bytes -= len(old.packed)
                self.aside.pop(number, None)
                self._new_marks.pop(number, None)
                if (line := self._lines.get(old.target[:2])) is not None:
                    line.pop(number, None)
                    if number == line.first and line.pause is not None and not line.pause.done():
                        line.pause.set_result(None)
            if sent is not None:
                self._keep(sent)
        self._delivered = [number for number in self._delivered if number in self._stored]
        if self._stored and not self._is_closed:
            self._relay.outboxes[self] = None
        else:
            self._relay.outboxes.pop(self, None)

    start = commit  # begins to deliver what was loaded

    def _keep(self, sent: Sent) -> None:
        self._stored[sent.number] = sent
        self._bytes += len(sent.packed)
        if sent.error is not None:
            self.aside[sent.number] = sent
            return
        if (line := self._lines.get(name := sent.target[:2])) is None:
            line = self._lines[name] = _Line()
            self._cell.host.background(self._deliver(name, line))
        line[sent.number] = sent
        if sent.number <= self._last_loaded:
            line.wary_until = sent.number

    def roll_back(self) -> None:
        """Forget the changes since the last write."""
        self._planned, self._planned_marks = {}, {}
        if self._staged:
            self._staged, self._added = {}, {}
            self._added_count = self._added_bytes = 0

    def draft(self) -> Any:
        """Return a copy of the changes since the last write, for `restore`."""
        counts = dict(self._added), self._added_count, self._added_bytes
        return dict(self._staged), counts, self._planned, self._planned_marks

    def restore(self, draft: Any) -> None:
        """Replace the changes since the last write by a `draft`, or by none."""
        staged, counts, self._planned, self._planned_marks = draft or cast("Any", ({}, ({}, 0, 0), {}, {}))
        added, self._added_count, self._added_bytes = counts
        self._staged, self._added = dict(staged), dict(added)

    def subtract(self, draft: Any) -> None:
        """Forget the messages of a `draft`, which were written."""
        self._staged = {number: sent for number, sent in self._staged.items() if draft[0].get(number, 0) is not sent}
        self._planned, self._planned_marks = {}, {}
        if not self._staged:
            self.restore(None)

    # ---- delivering --------------------------------------------------------------------------------

    async def _deliver(self, name: Name, line: _Line) -> None:
        cell, host = self._cell, self._cell.host
        row = cell.row.name
        sender = line_name(row, name)
        pauses, refusals = delays(_FIRST_PAUSE, _LONGEST_PAUSE, host.rng), 0
        while line:
            self._turn_to(line, next(iter(line)))
            if line.silent is not None and line.silent not in host.kinds.members:
                line.silent, line.lost, line.singles = None, line.lost + 1, BATCH
            how = Try.NO_MORE if line.lost >= LOST_TRIES else Try.LAST if line.tries >= TRIES - 1 else Try.AGAIN
            is_wary = (line.lost or line.first <= line.wary_until) and refusals < WARY_CALLS * (1 + line.lost)
            if is_wary and how is not Try.NO_MORE and not await self._save_mark(line):
                if self._is_closed:
                    break
                await self._pause(line, next(pauses))
                continue
            if line.first not in line:  # it was dropped meanwhile
                continue
            if self._is_closed and how is Try.NO_MORE:
                break
            batch, view, began = line.batch(), host.view_number, monotonic()
            how = Try.AGAIN if self._is_closed else how
            origin = row, self._items.committed[OUTBOX].prefix
            report = await self._relay.send(origin, sender, batch, how, is_again=line.error is not None)
            self._note_delivered(line, batch[: report.done])
            if report.done:
                pauses, refusals = delays(_FIRST_PAUSE, _LONGEST_PAUSE, host.rng), 0
            if report.outcome is Outcome.GOES_ON:
                line.running_since = None if report.done else line.running_since or began
                continue
            if self._is_closed:
                break
            sent, refusals = batch[report.done], refusals + (report.outcome is Outcome.WAITS)
            self._turn_to(line, sent.number)
            self._note_failure(line, sent, report)
            if self._mark(sent.number, line.lost):
                cell.maintenance.check_soon()
            if report.outcome is Outcome.FAILED:
                await self._pause(line, cell.kind.actor.options.supervision.backoff.delay(line.tries, host.rng))
            elif report.outcome is Outcome.WAITS or not await self._put_aside(sent, line.error or ""):
                if view == host.view_number:
                    await host.wait_for_view(next(pauses))
                if view != host.view_number:
                    pauses = delays(_FIRST_PAUSE, _LONGEST_PAUSE, host.rng)
        del self._lines[name]

    def _turn_to(self, line: _Line, number: int) -> None:
        if number != line.first:
            marked, sent = self._marks.get(number, 0), line.get(number)
            line.turn_to(number, min(marked, self._relay.survived.pop(sent.id, marked)) if marked and sent else 0)
            line.singles = BATCH if line.lost else line.singles

    def _mark(self, number: int, lost: int) -> bool:
        """Have the next write store a message's lost tries. Return whether that is still to be done."""
        if number in self._stored and lost != self._new_marks.get(number, self._marks.get(number, 0)):
            self._new_marks[number] = lost
        return number in self._new_marks

    async def _save_mark(self, line: _Line) -> bool:
        """Save the next try as lost, in one write with those of other lines. Return whether that succeeded."""

        async def stage() -> None:
            self._cell.require_transaction("a mark").has_changed |= self.has_garbage

        if line.lost and line.error is None and line.running_since is None:
            # Messages that only shared a crash drift apart, and get through before this one ends the node again.
            await self._pause(line, self._cell.host.rng.uniform(0, 0.25 * 2**line.lost))
        if self._is_closed:
            return False
        if not self._mark(line.first, line.lost + 1):
            return True
        async with self._marking:
            return line.first not in self._new_marks or await self._run(stage) is None

    async def _pause(self, line: _Line, seconds: float) -> None:
        """Wait for some seconds, or until the first message is dropped."""
        if line.first in line:
            line.pause = self._cell.host.loop.create_future()
            with contextlib.suppress(TimeoutError):
                await asyncio.wait_for(line.pause, seconds)

    def _note_delivered(self, line: _Line, delivered: list[Sent]) -> None:
        line.singles = max(line.singles - len(delivered), 0)
        for sent in delivered:
            if line.pop(sent.number, None) is not None:  # unless it was dropped meanwhile
                self._delivered.append(sent.number)
                self._relay.delivered += 1
        if delivered and not self._is_closed:
            self._cell.maintenance.check_soon()

    def _note_failure(self, line: _Line, sent: Sent, report: Report) -> None:
        is_news = report.why and (report.outcome is Outcome.FAILED or line.error is None)
        line.tries += report.outcome is Outcome.FAILED
        line.silent, line.running_since = report.silent or line.silent, None
        if line.lost >= LOST_TRIES:
            line.error = (
                f"its node, or that of its sender, has ended during {line.lost} tries: does it crash the process?"
            )
        line.error = report.why or line.error or "its handler has raised, on every try of an earlier activation"
        if is_news and report.outcome is not Outcome.GIVEN_UP:
            log = self._cell.host.log
            (log.warning if report.outcome is Outcome.FAILED else log.info)(
                "a sent message has not taken effect, and is delivered again", **self._fields(sent, line.error)
            )

    async def _put_aside(self, sent: Sent, error: str) -> bool:
        """Save that a message is put aside, and return whether that succeeded."""

        async def stage() -> None:
            if sent.number in self._stored:  # unless it was dropped meanwhile
                self._stage_put_aside(sent._replace(error=error))

        if await self._run(stage) is not None:
            return False
        advice = f"`ringcast state retry {sent.id}` delivers it again, and `ringcast state drop` removes it"
        self._cell.host.log.error("a sent message is put aside", **self._fields(sent, error), advice=advice)
        return True

    def _stage_put_aside(self, sent: Sent) -> None:
        self._staged[sent.number] = sent

    def _fields(self, sent: Sent, error: str) -> dict[str, str]:
        target = display(*sent.target[:2])
        return {"actor": self._cell.name, "target": target, "method": sent.method, "id": sent.id, "error": error}


def resolve_call(
    method: Callable[..., Any], args: tuple[Any, ...], kwargs: dict[str, Any], verb: str
) -> tuple[ActorRef, Message, tuple[Any, ...], dict[str, Any]]:
    """Return the target, message and arguments that a call to send stands for. `verb` names the caller in errors."""
    owner: Any = getattr(method, "__self__", None)
    if hasattr(owner.__class__, "_as_message"):  # a queue or a topic, which has an actor behind it
        method, args = owner._as_message(method.__name__, *args, **kwargs)
        kwargs = {}
    return *message_parts(method, verb), args, kwargs


def pack_call(
    ref: ActorRef, message: Message, args: tuple[Any, ...], kwargs: dict[str, Any], codec: Codec, refusal: str
) -> bytes:
    """Return `Sent.packed` for a call. Raise `TypeError` or `CodecError`, whose text begins with `refusal`."""
    if (why := _why_unfit(ref, message, args, kwargs)) is not None:
        raise TypeError(f"{refusal}: {why}")
    try:
        return codec.pack([list(args), kwargs, ref._key])
    except CodecError:
        raise CodecError(f"{refusal}: {codec.explain_arguments(args, kwargs)}") from None


def _why_unfit(ref: ActorRef, message: Message, args: tuple[Any, ...], kwargs: dict[str, Any]) -> str | None:
    """Return why a message could never be delivered, if that is so."""
    if message.streams:
        return "it streams its reply, which nobody would read"
    if ref._type_name == POOL:
        return "a pool is not one target; send to a queue that its workers serve"
    if ref._options is not None and ref._options.idempotency_key is not None:
        return "a sent message needs no idempotency key; its handler has context.message_id"
    return None if message.function is None else why_not_bound(message.function, len(args), *kwargs)
