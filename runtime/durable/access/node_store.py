"""A node's access to its store, and the polling for due reminders.

A configured store is opened when the node starts. The default store, a file, is opened once a durable class is hosted
or used. Every `POLL_INTERVAL` seconds the node queries the rows whose reminders are due soon, and activates the actors
that it owns when they are due. If two nodes both consider themselves the owner, the claim decides. An active actor
fires its own reminders.
"""

from __future__ import annotations

import asyncio
import contextlib
import functools
import json
import os
import random
import time
from collections.abc import AsyncIterator, Awaitable, Callable, Sequence
from contextvars import Context
from dataclasses import replace
from itertools import chain
from typing import TYPE_CHECKING, Any, cast

from ringcast.clock import monotonic
from ringcast.delays import delays
from ringcast.errors import NOT_SENT, ConfigError, StoreError
from ringcast.logger import get_logger

from ....actors.actor import ActorType, actor_type, imported_type, imported_types
from ....actors.durable import DurableActor
from ....actors.props import unsubscripted
from ....actors.ref import ActorRef, is_spawned
from ....discovery.partitions.groups import BUILT_IN
from ...flow.slices import UPDATE, Job, run_to_end
from ...stores import (
    Claim,
    Claimed,
    IndexStore,
    ItemStore,
    Store,
    Told,
    Write,
    Written,
    commit,
    with_indexes,
    with_items,
    with_listing,
    with_removal,
)
from ...stores.opting_in import not_own
from ...stores.plain_writes import fitted
from ..indexes.stamps import stamped_owner
from ..outbox.relay import Post
from ..reminders.alarms import Alarms
from ..rows.class_names import by_value_class, stored_name
from ..rows.former_rows import AS_MEMBER, AS_TEXT, FormerKeys, RowMarks, as_released
from ..rows.row_format import RowFormat
from ..rows.row_items import AFTER_PARKED, AT_ONCE, PARKED
from ..rows.row_names import actor_of_row, row_id, row_prefix, tuple_key
from ..rows.state_format import StateForm
from ..runs.parents import Parents
from ..runs.unsaved_steps import UnsavedSteps
from .claim_line import ClaimLine
from .date_mark import DateMark
from .save_line import SaveLine
from .store_failures import StoreFailures

if TYPE_CHECKING:
    from ....actors.stored import Stored
    from ...activation.host import Host
    from ...activation.kinds import Kind
    from ...codec.codec import Codec
    from ...transport.verbs import Request
    from ..durable_cell import DurableCell
    from ..indexes.entries import Entries
    from ..indexes.node_indexes import NodeIndexes
    from ..inspection.orphans import Orphans
    from ..retention.collector import Collector
    from ..retention.expiry import Expiry
    from .store_use import Use
    from .store_user import StoreUser

POLL_INTERVAL = 5.0
"""Seconds between polls for reminders that are due soon."""

LOOKAHEAD = 12.0
"""Seconds that a poll looks ahead. It exceeds `POLL_INTERVAL`, so that a late poll delays no reminder."""

PAGE = 500
"""Rows per query when polling for reminders or listing keys."""

PRUNE_INTERVAL = 3600.0
"""Seconds between deletions of expired replies."""

FIRST_PRUNE = 10.0, 60.0
"""The range of seconds from a node's start to its first deletion. A process may live for much less than an hour."""

ITEMS_RETRY = 600.0
"""Seconds before a store that could not read items is tried again for pages of reminders."""

_PROBE_ROW = '["ringcast:probe"]'

_FIRST_WAIT, _LONGEST_WAIT = 0.1, 2.0

_ClassOf = Callable[[str], ActorType | None]


class NodeStore:
    """Opens a node's store, and performs the claims and writes of its durable actors."""

    def __init__(
        self,
        host: Host,
        codec: Codec,
        store: Store | Callable[[], Store],
        *,
        max_state_bytes: int,
        patience: float,
        start_patience: float,
        user: Callable[[], StoreUser] | None = None,
    ) -> None:
        """Set up access to the store without opening it.

        Args:
            host: The node's activations.
            codec: Encodes states; it must not allow pickle.
            store: The configured store, or a factory for the default store.
            max_state_bytes: The maximum size of an encoded state.
            patience: Seconds allowed for determining the outcome of a write.
            start_patience: Seconds to wait for a configured store when the node starts.
            user: Describes this node to other users of the store; None disables the check for other clusters.
        """
        self.codec = codec
        self.max_state_bytes = max_state_bytes
        self.store_id: str | None = None
        """The id of the store, once it has been opened."""
        self.begin: Callable[[Write, Told[Written]], None] | None = None
        """Starts a write without a task, if the store is a `PromptStore`. The caller reports the outcome."""
        self.on_opened: Callable[[str], None] = lambda store_id: None
        """Called with the id of the opened store, or with "" if it is not the cluster's store."""
        self.failures = StoreFailures(lambda: self.successes)
        self.alarms = Alarms(host)
        self.alarms.diverts = self._diverts
        self.collector: Collector | None = None
        """Removes empty rows and receipts, once a store that allows it is open."""
        self._spans: dict[ActorType, float | None] = {}
        self._suspect_until = 0.0
        """Until the next poll has ended: the due time up to which rows may have been planned at a wrong date."""
        self._date_mark = DateMark(host.dates, host.node_id)
        host.dates.listen(self._on_step)
        self.claims = ClaimLine()
        self.saves = SaveLine(host)
        self.post = Post(host, self)
        self.parents = Parents(host, self)
        self.unsaved_steps = UnsavedSteps()
        self.held_rows: dict[str, asyncio.Event] = {}
        """Rows that no activation may claim until their event is set; see `admin`."""
        self.call: Callable[[str, Request[Any]], Awaitable[Any]]
        """Calls another node; set by the node."""
        self.index_patience = 0.0
        """Seconds for which a query waits until its index is whole; set by the node."""
        self._indexes: NodeIndexes | None = None
        self._unindexed: set[ActorType] = set()
        self._host = host
        self._made: Store | None = None if callable(store) else fitted(store)
        self._make = store if callable(store) else None
        self._read_replies: Callable[[str, Sequence[str], float], Awaitable[Sequence[bytes | None]]] | None = None
        self._is_named = not callable(store)
        self._patience = patience
        self._start_patience = start_patience
        self._opening = asyncio.Lock()
        self._user = user
        self._uses: dict[str, Use | None] = {}
        """This node's registrations, by the class's row name. No row of any other class has been accessed."""
        self._keeping: list[asyncio.Task[None]] = []
        """The tasks that maintain the registrations."""
        self._hosted: frozenset[str] = frozenset()
        self.is_other = False
        """Whether the store is not that of the cluster."""
        self._no_items_until = 0.0
        self._forms: dict[ActorType, tuple[str, RowFormat]] = {}
        self._value_formats: dict[Stored[Any], Any] = {}
        self._former_keys = FormerKeys()
        self._searched: set[ActorType] = set()
        """The classes that were passed to `find_former_names`."""
        self._look_again = asyncio.Event()
        self._log = get_logger("ringcast").bind(node=host.node_id)
        self._counts = {"state_claims": 0, "state_saves": 0, "state_replays": 0, "state_fenced": 0}

    # ---- the store ---------------------------------------------------------------------------------

    async def start(self, hosted: frozenset[str]) -> None:
        """Open a configured store, or the default store if a durable class is hosted and so may have reminders.

        Args:
            hosted: The names of the classes that this node hosts.

        Raises:
            StoreError: If a configured store is not available within `start_patience` seconds.
        """
        self._hosted = hosted
        if not self._is_named:
            if _durable(hosted):
                await self._open_quietly()
            return
        end = monotonic() + self._start_patience
        for wait in delays(_FIRST_WAIT, _LONGEST_WAIT):
            try:
                await self.opened()
                return
            except StoreError as error:
                if monotonic() + wait > end:
                    what = f"node {self._host.node_id} did not start, because its store is"
                    from .store_use import is_refusal

                    if is_refusal(error):
                        raise StoreError(f"{what} not its own: {error.args[0]}", certainty=NOT_SENT) from error
                    if isinstance(error.__cause__, PermissionError):
                        raise StoreError(f"{what} closed to it: {error.args[0]}", certainty=NOT_SENT) from error
                    raise StoreError(
                        f"{what} not there: {error.args[0]}. Check its address, and that the server runs and has "
                        f"that database. To wait for it, set NodeConfig(store_start_timeout=…)",
                        certainty=NOT_SENT,
                    ) from error
                self._log.warning("the store is not there yet", error=str(error))
            await asyncio.sleep(wait)

    def look(self, hosted: frozenset[str]) -> None:
        """Open the default store in the background, if a durable class is hosted: its actors may have reminders."""
        self._hosted = hosted
        if self.store_id is None and _durable(hosted):
            self._host.background(self._open_quietly())
        self._follow_indexes()
        self._follow_spans()

    @property
    def if_open(self) -> Store | None:
        """The configured store, once it is open. None for one that a function makes when it is first needed."""
        return self._made if self._is_named and self.store_id is not None else None

    async def _open_quietly(self) -> None:
        try:
            await self.opened()
        except (StoreError, ConfigError) as error:
            self._log.warning("durable actors cannot run here", error=str(error))

    async def opened(self) -> Store:
        """Return the store, opening it if necessary."""
        async with self._opening:
            if self._made is None:
                assert self._make is not None
                self._made = fitted(self._make())
            if self.store_id is None:
                store_id = await self._made.open()
                await self._begin_uses(self._made)
                self.store_id = store_id
                self.begin = getattr(self._made, "begin", None)
                self._read_replies = None if not_own(self._made, ["replies"]) else cast("Any", self._made).replies
                is_new = getattr(self._made, "is_new", None)
                self._log.info("the store is open", store=self._made.name, id=self.store_id, new=is_new)
                self._check()
                self._begin_collecting(self._made)
                self._host.background(self._watch_reminders(self._made))
                self._follow_indexes()
                self._follow_spans()
            return self._made

    async def _begin_uses(self, store: Store) -> None:
        """Register as a user of the hosted classes' rows, and close the store if that fails."""
        names = {_row_name(actor) for actor in _durable(self._hosted)}
        try:
            # Concurrently, because each registration may wait for a liveness probe to time out.
            found = await asyncio.gather(*(self._use_rows(store, name) for name in names), return_exceptions=True)
            for error in found:
                if error is not None:
                    raise error
        except BaseException:
            await self._end_uses()
            await store.close()
            raise

    async def _use_rows(self, store: Store, name: str, *, is_exclusive: bool = False) -> None:
        """Register as a user of one class's rows.

        Raises:
            StoreError: If another cluster uses them.
        """
        from .store_use import begin_use  # imported late: a node without a store never needs it

        if (describe := self._user) is None:
            return

        def user() -> StoreUser:
            members = frozenset(self._host.kinds.members)
            described = describe().for_rows_of(name, is_store_named=self._is_named, members=members)
            return replace(described, is_exclusive=is_exclusive)

        use = self._uses[name] = await begin_use(store, user)
        if use is not None:
            self._keeping.append(self._host.background(use.keep()))

    async def _end_uses(self) -> None:
        for task in self._keeping:
            task.cancel()
        self._keeping.clear()
        uses, self._uses = self._uses, {}
        await asyncio.gather(*(use.leave() for use in uses.values() if use is not None))

    def _check(self) -> None:
        """Compare the store's id with the cluster's, and report the result to `on_opened`."""
        view = self._host.kinds.view
        theirs = view.store if view is not None else ""
        is_other = self.store_id is not None and theirs not in ("", self.store_id)
        if is_other and not self.is_other:
            self._log.error("durable actors cannot run here", error=self._mismatch_message(theirs))
        self.is_other = is_other
        if self.store_id is not None:
            self.on_opened("" if is_other else self.store_id)

    def _mismatch_message(self, theirs: str) -> str:
        from ....discovery.messages.agreement import other_store  # already imported by the membership

        name = self._made.name if self._made is not None else "none"
        return f"node {self._host.node_id} has {name}: {other_store(self.store_id or '', theirs)}"

    async def stop(self) -> None:
        """Close the store."""
        self.alarms.stop()
        if self.collector is not None:
            await self.collector.finish()
        await self._end_uses()
        if self._made is not None:
            await self._made.close()

    async def register(self, name: str) -> None:
        """Register as a user of the rows of shared objects that `name` stands for; see `_store_for` for errors."""
        await self._store_for(name, is_exclusive=True)

    async def _store_for(self, name: str | None, *, is_exclusive: bool = False) -> Store:
        """Open the store for a class's rows. Raise `StoreError` if it is not this cluster's, or another uses them."""
        store = self._made if self.store_id is not None and self._made is not None else await self.opened()
        if self.is_other and (of_cluster := self._host.kinds.view) is not None:
            raise StoreError(self._mismatch_message(of_cluster.store), certainty=NOT_SENT)
        if self._user is not None and name is not None and name not in self._uses:  # imported after the start
            async with self._opening:
                if name not in self._uses:
                    await self._use_rows(store, name, is_exclusive=is_exclusive)
        return store

    async def keys(self, cls: type[Any]) -> AsyncIterator[Any]:
        """See `Node.keys`."""
        actor = actor_type(unsubscripted(cls))
        if not actor.cls.__is_durable__:
            raise TypeError(f"keys({actor.cls.__qualname__}): only a DurableActor has stored keys")
        name, too_long = _row_name(actor), 0
        store = await self._store_for(None if name.startswith(BUILT_IN) else name)
        async for page in with_listing(store).ids(row_prefix(name), PAGE):
            for found in map(actor_of_row, page):
                if found is None:
                    too_long += 1
                elif not is_spawned(found[1]):
                    yield await self._key_of(store, name, found[1])
        if too_long:
            self._log.warning("keys that are stored as digests cannot be listed", actor_class=name, count=too_long)

    async def _key_of(self, store: Store, name: str, written: Any) -> Any:
        """Return the key of the actor whose row is named by the key `written`."""
        if not self._former_keys.may_be_former(written):
            return written
        is_text = await RowMarks(store, self._host.node_id).of(row_id(name, written)) == AS_TEXT
        return written if is_text else self._former_keys.now(written)

    async def claim(self, actor: ActorType, row: str, lineage: str, view: int) -> Claimed | None:
        """Call `Store.claim`; see `_store_for` for further errors."""
        name = self._known(actor)[0]
        store = await self._store_for(None if name.startswith(BUILT_IN) else name)  # shared objects call `register`
        entries = self.entries_of(actor)
        owner = self._host.node_id if entries is None else stamped_owner(self._host.node_id, entries.stamp)
        with self.failures:
            claimed = await store.claim(Claim(row, lineage, view, owner))
        self.failures.conflicts += claimed is None
        self._counts["state_claims" if claimed is not None else "state_fenced"] += 1
        return claimed

    async def claim_actor(
        self, actor: ActorType, key: Any, lineage: str, view: int, *, marks_row: bool = True
    ) -> tuple[str, Claimed | None]:
        """Claim an actor's row, and return its name too. That is a former name if only such a row was ever written.

        With `marks_row`, a row whose name could stand for two keys becomes this actor's; see `RowMarks`.
        """
        row = self.row_of(actor, key)
        claimed = await self.claim(actor, row, lineage, view)
        if claimed is None or actor.name.startswith(BUILT_IN):
            return row, claimed
        assert self._made is not None, "a claim has opened the store"
        marks = RowMarks(self._made, self._host.node_id)
        is_text = marks_row and self._former_keys.may_be_former(key) and not self._has_old_members
        if is_text and await marks.settle(row, AS_TEXT) == AS_MEMBER:
            self._warn_of_two_keys(row, key, self._former_keys.now(key))
        fresh = row, claimed
        for former in () if claimed.schema else self._former_keys.of(actor.cls, key):
            former_row = self.row_of(actor, former)
            if await marks.of(former_row) == AS_TEXT:  # before the claim, which would fence that actor
                continue
            found = await self.claim(actor, former_row, lineage, view)
            if found is None:
                return former_row, None
            if found.schema and (not marks_row or await marks.settle(former_row, AS_MEMBER) == AS_MEMBER):
                return former_row, found
            if not found.schema and self._has_old_members and former == as_released(key):  # where they would look
                fresh = former_row, found
        return fresh

    def _warn_of_two_keys(self, row: str, text: Any, value: Any) -> None:
        self._log.warning(
            "two keys open one row, which was taken for that of an enum member in release 0.1",
            row=row,
            keys=f"{text!r} and {value!r}",
            advice=f"call this actor only as {value!r}, and give any other a new key",
        )

    async def write(self, write: Write, first: Awaitable[Written] | None = None) -> None:
        """Write a row and wait until it is committed; see `commit`."""
        assert self._made is not None, "a claim has opened the store"
        try:
            await commit(self._made, write, self._patience, first)
        except StoreError as error:
            self.failures.add(error)
            self._counts["state_fenced"] += 1
            raise
        self._counts["state_saves"] += 1

    def saved(self) -> None:
        """Count a committed write that was started with `begin`."""
        self._counts["state_saves"] += 1

    async def reply(self, row: str, key: str) -> bytes | None:
        """See `Store.reply`."""
        assert self._made is not None, "a claim has opened the store"
        found = await self._made.reply(row, key, self._host.dates.earliest())
        self._counts["state_replays"] += found is not None
        return found

    async def replies(self, row: str, keys: Sequence[str]) -> dict[str, bytes | None]:
        """Return what `reply` would for each key. A store with the method ``replies`` is asked only once."""
        store, now = self._made, self._host.dates.earliest()
        assert store is not None, "a claim has opened the store"
        found: Sequence[bytes | None]
        if self._read_replies is not None:
            found = await self._read_replies(row, keys, now)
        else:  # the tasks must not belong to the running turn
            found = await Context().run(asyncio.gather, *(store.reply(row, key, now) for key in keys))
        self._counts["state_replays"] += len(found) - found.count(None)
        return dict(zip(keys, found, strict=True))

    def item_store(self) -> ItemStore:
        """Return the store, to read the items of a claimed row; see `with_items`."""
        assert self._made is not None, "a claim has opened the store"
        return with_items(self._made)

    async def items(self, row: str, after: str, limit: int) -> list[tuple[str, bytes]]:
        """See `ItemStore.items`."""
        with self.failures:
            return await self.item_store().items(row, after, limit)

    async def find_items(self, row: str, keys: Sequence[str]) -> dict[str, bytes]:
        """See `ItemStore.find_items`."""
        with self.failures:
            return await self.item_store().find_items(row, keys)

    @property
    def _has_old_members(self) -> bool:
        """Whether a member may run release 0.1, which announces no features."""
        return not all(member.features for member in self._host.kinds.members.values())

    async def allows_reminder_pages(self, row: str) -> bool:
        """Return whether the store keeps items, and no member is of release 0.1, which could not read them."""
        if monotonic() < self._no_items_until or self._has_old_members:
            return False
        try:
            await self.item_store().items(row, None, 1)
        except (StoreError, ConfigError) as error:
            self._no_items_until = monotonic() + ITEMS_RETRY
            self._log.warning("each save of an actor writes all its reminders", row=row, error=str(error))
            return False
        return True

    @property
    def successes(self) -> int:
        """The number of claims and saves that have succeeded."""
        return self._counts["state_claims"] + self._counts["state_saves"]

    def stats(self) -> dict[str, int | float]:
        """Return counts, by name."""
        return {**self._counts, **self.post.stats()}

    # ---- indexes -----------------------------------------------------------------------------------

    @property
    def indexes(self) -> NodeIndexes:
        """The indexes of this node's classes. A node that has none and makes no query never imports their code."""
        if self._indexes is None:
            from ..indexes.node_indexes import NodeIndexes

            self._indexes = NodeIndexes(self._host, self, self.index_patience)
        return self._indexes

    def _follow_indexes(self) -> None:
        """Have the indexes of the hosted classes built, once the store is open."""
        for actor in _durable(self._hosted) if self.store_id is not None else ():
            if _has_indexes(actor):
                self.entries_of(self._host.kinds.named(actor.name).actor)

    def entries_of(self, actor: ActorType) -> Entries | None:
        """Return what keeps a class's index entries; None if it has no index, or the open store can keep none."""
        if _has_indexes(actor):
            try:
                self.index_store()
                return self.indexes.of(actor).entries
            except ConfigError as error:  # its actors work, and a query says what the store lacks
                if actor not in self._unindexed:
                    self._unindexed.add(actor)
                    self._log.warning("the indexes of a class are not kept", actor_class=actor.name, error=str(error))
        elif self._indexes is not None:
            self._indexes.forget(actor)
        return None

    def index_store(self) -> IndexStore:
        """Return the open store; see `with_indexes`."""
        assert self._made is not None, "a claim has opened the store"
        return with_indexes(self._made)

    async def index_store_for(self, actor: ActorType) -> IndexStore:
        """Open the store to read a class's rows; see `_store_for` and `with_indexes` for errors."""
        return with_indexes(await self._store_for(self._known(actor)[0]))

    async def answer_query(self, class_name: str, method: str, key: Any, args: list[Any], may_all: bool) -> Any:
        """Answer a client's `find`, `count` or `read`; see `indexes.for_clients`."""
        from ..indexes.for_clients import answer

        return await answer(self.indexes, class_name, method, key, args, may_all)

    def unfinished_indexes(self) -> list[str]:
        """Describe the indexes that are not whole."""
        return [] if self._indexes is None else self._indexes.unfinished()

    async def keys_in(self, actor: ActorType, rows: Sequence[str]) -> list[Any]:
        """Return the keys of the actors whose rows have these names, none of which holds a digest."""
        name, store, may_be_former = self._known(actor)[0], self.index_store(), self._former_keys.may_be_former
        named = json.loads(f"[{','.join(rows)}]")  # one parse for all
        keys = (
            key if type(key) in (str, int) else tuple_key(row)[1] for row, (_, key) in zip(rows, named, strict=True)
        )
        return [await self._key_of(store, name, key) if may_be_former(key) else key for key in keys]

    async def rows_of(self, actor: ActorType, key: Any) -> list[str]:
        """Return the names that an actor's row may have. As for `claim_actor`, the first that was written counts."""
        marks = RowMarks(self.index_store(), self._host.node_id)
        former = (self.row_of(actor, one) for one in self._former_keys.of(actor.cls, key))
        return [self.row_of(actor, key), *[row for row in former if await marks.of(row) != AS_TEXT]]

    # ---- the end of data ---------------------------------------------------------------------------

    def _begin_collecting(self, store: Store) -> None:
        from ..retention.collector import Collector

        try:
            self.collector = Collector(self._host, self, with_removal(store))
        except ConfigError as error:
            is_withheld = hasattr(store, "remove_rows")  # an earlier release used it, wherever it came from
            log = self._log.warning if is_withheld else self._log.info
            log("rows of deleted actors and receipts are kept", reason=str(error))

    @functools.cached_property
    def expiry(self) -> Expiry:
        """Deletes the states that have expired."""
        from ..retention.expiry import Expiry

        expiry = Expiry(self._host, self)
        self.alarms.is_diverted = lambda: expiry.is_busy
        return expiry

    def span_of(self, actor: ActorType) -> float | None:
        """Return a class's ``expire_after`` in seconds; None if it has none, or the open store cannot serve it."""
        if (span := getattr(actor.cls, "__expire_after__", None)) is None:
            return None
        if actor not in self._spans:
            try:
                self.index_store()
            except ConfigError as error:
                self._log.error("expire_after has no effect", actor_class=actor.name, error=str(error))
                span = None
            self._spans[actor] = span
        return self._spans[actor]

    def _diverts(self, kind: Kind, key: Any) -> bool:
        if self.store_id is None or self.span_of(kind.actor) is None:
            return False
        self.expiry.look(kind, key)
        return True

    def _follow_spans(self) -> None:
        """Have the rows of the hosted classes with ``expire_after`` checked for their age."""
        host = self._host
        if self.store_id is not None and host.kinds.view is not None and host.ended is None:
            for actor in _durable(self._hosted):
                if getattr(actor.cls, "__expire_after__", None) and not host.is_leaving:
                    kind = host.kinds.named(actor.name)
                    if self.span_of(kind.actor) is not None:
                        self.expiry.walk(kind)

    async def erase(self, ref: ActorRef) -> bool:
        """See `Node.erase`."""
        from ..retention.erasure import erase

        return await erase(self._host, self, ref)

    async def answer_erase(self, class_name: str, key: Any, blob: bytes | None) -> tuple[bool, str]:
        """Erase an actor that this node owns; see `Erasure.answer`."""
        from ..retention.erasure import Erasure

        return await Erasure(self._host, self, self._host.kinds.learn(class_name, blob), key).answer()

    def kind_of_rows(self, name: str) -> Kind | None:
        """Return the durable class that has this name in rows, if this node hosts it."""
        actor = self._actor(name)
        return kind if actor is not None and (kind := self._host.kinds.of(actor)).is_here else None

    def has_former_names(self, actor: ActorType, key: Any) -> bool:
        """Return whether release 0.1 may have stored an actor under another name."""
        return not actor.name.startswith(BUILT_IN) and bool(self._former_keys.of(actor.cls, key))

    # ---- names and forms ---------------------------------------------------------------------------

    def row_of(self, actor: ActorType, key: Any) -> str:
        """Return the name of an actor's row."""
        return row_id(self._known(actor)[0], key)

    def is_readable(self, row: str) -> bool:
        """Return whether the actor's key can be recovered from a row's name."""
        return actor_of_row(row) is not None

    def form_of(self, actor: ActorType) -> RowFormat:
        """Return the format of a class's rows."""
        return self._known(actor)[1]

    def value_format(self, declared: Stored[Any]) -> Any:
        """Return the `ValueFormat` of a stored collection, which is that of a shared dict."""
        found = self._value_formats.get(declared)
        if found is None:
            options = f"the stored {declared.name!r}", declared.of, declared.schema, declared.migrate
            found = self._value_formats[declared] = self._host.shared.open("value_format", *options)
        return found

    def find_former_names(self, actor: ActorType) -> None:
        """Search once for rows that a class has left under another name. Called when an actor finds no state."""
        if actor not in self._searched and self._made is not None and not getattr(self._made, "is_new", False):
            self._searched.add(actor)
            self._host.background(self._orphans.find_former_names(self._made, actor.cls))

    @functools.cached_property
    def _orphans(self) -> Orphans:
        from ..inspection.orphans import Orphans

        return Orphans(self._host)

    def _known(self, actor: ActorType) -> tuple[str, RowFormat]:
        known = self._forms.get(actor)
        if known is None:
            cls: Any = actor.cls
            if actor.options.name is None:
                self._log.warning(
                    "a durable class without name=: when it or its module is renamed, its rows are not found any more",
                    actor_class=f"{cls.__module__}:{cls.__qualname__}",
                    advice=f"to keep its rows, give it the class keyword name={_row_name(actor)!r}",
                )
            known = self._forms[actor] = (
                _row_name(actor),
                RowFormat(self.codec, StateForm(cls.__state_type__, cls.schema)),
            )
        return known

    # ---- reminders ---------------------------------------------------------------------------------

    def view_changed(self) -> None:
        """Poll for the reminders of newly owned actors, and check the store against the new view."""
        self._date_mark.view_changed()
        self.parents.view_changed()
        self.post.forget_idle_runs()
        self._look_again.set()
        self._check()
        if self._indexes is not None:
            self._indexes.view_changed()
        self._follow_spans()
        if self.collector is not None:
            self.collector.resume()

    def _on_step(self, fall: float) -> None:
        """Mark the step in the store at once."""
        self._suspect(fall)
        self._look_again.set()

    def _suspect(self, fall: float) -> None:
        """After a step back, wake the actors whose reminders may repeat within the step, and so need a restart."""
        if fall:
            self._suspect_until = max(self._suspect_until, time.time() + 2 * fall + LOOKAHEAD)
            self._look_again.set()

    def expect(self, kind: Kind, key: Any, due: float) -> None:
        """Activate an actor at the Unix time `due`, if this node still owns it then.

        Times more than `LOOKAHEAD` seconds away are left to a later poll.
        """
        if due - time.time() <= LOOKAHEAD and not is_spawned(key):
            self.alarms.activate_at(due, kind, key)

    async def _watch_reminders(self, store: Store) -> None:
        """Poll for due reminders and delete expired replies, until cancelled."""
        prune_at = monotonic() + random.Random(self._host.node_id).uniform(*FIRST_PRUNE)
        while True:
            self._look_again.clear()
            if self.failures.loss == "replaced":
                await self._look_for_return(store)
            try:
                await self._date_mark.update(store)
            except StoreError as error:
                self._log.warning("a step of the date could not be noted in the store", error=str(error))
            try:
                await self._look_for_due(store)
                if monotonic() > prune_at:
                    prune_at = monotonic() + PRUNE_INTERVAL
                    self._host.background(self._prune(store))  # it may take minutes, and must not delay reminders
            except StoreError as error:
                self._log.warning("the query for due reminders failed", error=str(error))
            with contextlib.suppress(TimeoutError):
                async with asyncio.timeout(POLL_INTERVAL):
                    await self._look_again.wait()

    async def _look_for_return(self, store: Store) -> None:
        """Find out whether a store that was replaced is back. A node that is not ready gets no call that would."""
        with contextlib.suppress(StoreError):
            await store.claim(Claim(_PROBE_ROW, os.urandom(16).hex(), 0, self._host.node_id))
            self._counts["state_claims"] += 1

    async def _prune(self, store: Store) -> None:
        try:
            await store.prune(self._host.dates.earliest())
        except StoreError as error:
            self._log.warning("expired replies could not be deleted", error=str(error))
        if self.collector is not None:
            await self.collector.walk()

    async def _look_for_due(self, store: Store) -> None:
        class_of = functools.cache(self._actor)
        last, is_first = None if self.parents.must_poll() else AFTER_PARKED, True
        before = max(time.time() + LOOKAHEAD, self._suspect_until)
        while True:
            page = await store.due(before, last, PAGE)
            if is_first and (len(page) < PAGE or page[-1][0] != PARKED):
                is_first = False
                self._suspect(self._date_mark.read(page))
            doubtful: list[tuple[float, str, Any]] = []
            await run_to_end(self._expect_each(page, class_of, doubtful))
            for due, name, written in doubtful:
                self._expect_if_idle(due, name, await self._key_of(store, name, written), class_of)
            if len(page) < PAGE:
                if self._suspect_until <= before:
                    self._suspect_until = 0.0
                return
            last = page[-1]

    def _expect_each(
        self, page: list[tuple[float, str]], class_of: _ClassOf, doubtful: list[tuple[float, str, Any]]
    ) -> Job:
        """Expect the reminders of some rows. Add those to `doubtful` whose key only the row's mark can tell."""
        for due, row in page:
            yield UPDATE
            if (found := actor_of_row(row)) is None or is_spawned(found[1]):
                continue
            if self._former_keys.may_be_former(found[1]):
                doubtful.append((due, *found))
            else:
                self._expect_if_idle(due, *found, class_of)

    def _expect_if_idle(self, due: float, name: str, key: Any, class_of: _ClassOf) -> None:
        if (actor := class_of(name)) is None:
            if due < time.time():
                self._orphans.report_overdue(name, key, is_reminder=due > AT_ONCE)
            return
        kinds = self._host.kinds
        kind = kinds.of(actor)
        cell = kind.cells.get(key)
        is_active = cell is not None and cell.actor is not None and not cell.life.is_ending
        if is_active and due != AT_ONCE and self.span_of(actor) is not None:  # an actor may expire while it is read
            is_active = bool(cast("DurableCell", cell).reminders.known)
        if cell is None and (aside := self.post.runs.get((kind, key))) is not None and aside.due is not None:
            due = aside.due
        if not is_active and kinds.owner_or_none(kind, key) == self._host.node_id:
            self.expect(kind, key, min(due, time.time()) if due <= self._suspect_until else due)

    def _actor(self, row_name: str) -> ActorType | None:
        """Return the imported durable class with this row name, if any."""
        self._host.kinds.built_in_class(row_name)  # imports it, if it is one of ringcast's own
        for actor in chain([imported_type(row_name)], self._forms):  # only the forms have classes sent by value
            if actor is not None and actor.cls.__is_durable__ and _row_name(actor) == row_name:
                return actor
        actor = by_value_class(row_name)
        return actor if actor is not None and actor.cls.__is_durable__ else None


def _durable(hosted: frozenset[str]) -> list[ActorType]:
    """Return the durable classes among those of these names."""
    return [actor for actor in imported_types(lambda cls: cls.__is_durable__) if actor.name in hosted]


def _has_indexes(actor: ActorType) -> bool:
    return bool(getattr(actor.cls, "__indexes__", ()))


def _row_name(actor: ActorType) -> str:
    """Return the class name used in rows. For a class sent by value it omits the digest, which edits change."""
    assert issubclass(actor.cls, DurableActor)
    return stored_name(actor)
