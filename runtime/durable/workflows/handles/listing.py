"""`RunIndex`: lists the runs of a class across its actors, and removes the ended ones that have expired.

A run's entry changes in the write that changes its status; see `names`. Release 0.3 changes runs without their entries,
so each page is checked against the runs themselves.
"""

from __future__ import annotations

import asyncio
import contextlib
import zlib
from collections import defaultdict, deque
from collections.abc import AsyncIterator, Sequence
from contextvars import Context
from dataclasses import dataclass
from typing import TYPE_CHECKING, Any, cast, get_args

from ringcast.errors import ConfigError, StoreError

from .....actors.actor import ActorType, actor_type
from .....actors.props import unsubscripted
from .....actors.ref import is_spawned
from .....actors.run_handle import RunStatus
from ....stores import with_removal
from ...access import scan
from ...indexes.entries import index_id
from ...indexes.keys import END, brief, cursor_of, key_of_cursor
from ...rows.class_names import stored_name
from ...rows.row_names import actor_of_row
from ..history.archive import ArchivedRun, remove_all, remove_ended
from ..history.format import decode_header
from ..history.keys import EXPIRIES, IndexEntry, digest, id_of, kept_item, listed_after, read_expiry
from ..history.records import RunHeader
from ..history.status import status_of

if TYPE_CHECKING:
    from ....activation.host import Host
    from ....stores import RemovingStore
    from ...access.node_store import NodeStore

STATUSES: tuple[RunStatus, ...] = get_args(RunStatus)

PAGE = 200

SEARCHED = 2000
"""The entries that one request searches for an id."""

REMOVED_AT_ONCE = 8

GRACE = 60.0
"""Seconds after its expiry for which a run is not removed, so that no node whose date is behind still uses it."""

Entry = tuple[IndexEntry, str]
"""An entry, and the row of its run."""


@dataclass(frozen=True, slots=True)
class FoundRun:
    """One result of `Node.runs`. ``RunHandle(getattr(node.ref(cls, key), method), id)`` is its handle.

    Attributes:
        key: The key of its actor.
        method: The name of its handler.
        id: The idempotency key of its call, or else `unique_id`.
        unique_id: The random text that logs show. It also serves as an id, where two clients have used one key.
        status: Its status as of its last save.
        began: The Unix time of its start.
        ended: That of its end, if it has ended and is not put aside.
        error: The exception that has ended it, as text.
        cursor: Pass it as ``after=`` to continue behind this result.
    """

    key: Any
    method: str
    id: str
    unique_id: str
    status: RunStatus
    began: float
    ended: float | None
    error: str | None
    cursor: str


class RunIndex:
    """One node's access to the entries of runs."""

    def __init__(self, host: Host, store: NodeStore) -> None:
        """Work on a node's store."""
        self._host, self._store = host, store
        self._ids: dict[ActorType, str | None] = {}

    def id_of(self, actor: ActorType) -> str | None:
        """Return the id under which a class's entries are items; None if the open store keeps no indexes."""
        if actor not in self._ids:
            self._ids[actor] = None
            with contextlib.suppress(ConfigError):
                self._store.index_store()
                self._ids[actor] = index_id(stored_name(actor))
        return self._ids[actor]

    # ---- listing ---------------------------------------------------------------------------------

    def runs(self, cls: type[Any], status: object, after: object, limit: object) -> AsyncIterator[FoundRun]:
        """See `Node.runs`. Wrong arguments raise at once."""
        actor = actor_type(unsubscripted(cls))
        what = f"runs({actor.cls.__qualname__}"
        if not actor.cls.__is_durable__:
            raise TypeError(f"{what}): only a DurableActor has runs")
        if status is not None and status not in STATUSES:
            raise ValueError(f"{what}, status={brief(status)}): it takes None, or one of {', '.join(STATUSES)}")
        if limit is not None and (not isinstance(limit, int) or limit < 0):
            raise ValueError(f"{what}, limit={brief(limit)}): it takes a whole number, at least 0, or None")
        if (place := END if after is None else key_of_cursor(after, _salt(actor))) is None:
            raise ValueError(f"{what}, after={brief(after)}): that is not a cursor of this class's runs")
        return self.behind(actor, None if status is None else str(status), place.removesuffix(END), limit)

    async def behind(
        self, actor: ActorType, status: str | None, place: str, left: int | None
    ) -> AsyncIterator[FoundRun]:
        """Yield at most `left` runs behind a `IndexEntry.place`."""
        try:
            await self._store.index_store_for(actor)
            entries = self._entries(actor, STATUSES if status is None else [status], place, min(left or PAGE, PAGE))
            last = None
            while left != 0 and (page := await _taken(entries, min(left or PAGE, PAGE))):
                for found in await self._checked(actor, page):
                    if status in (None, found.status) and found.unique_id != last:  # it may have changed its entry
                        last, left = found.unique_id, left and left - 1
                        yield found
        except StoreError as error:
            error.is_transient = True
            raise

    async def search(self, actor: ActorType, id: str, place: str) -> tuple[list[FoundRun], str | None]:
        """Return the runs with an id or a unique id among some behind a place, and the place to go on from, if any."""
        await self._store.index_store_for(actor)
        page, wanted = await _taken(self._entries(actor, STATUSES, place, SEARCHED), SEARCHED), digest(id, 8)
        likely = [(listed, row) for listed, row in page if listed.id_digest == wanted or listed.unique_id == id]
        found = {
            one.unique_id: one for one in await self._checked(actor, likely[:PAGE]) if id in (one.id, one.unique_id)
        }
        return list(found.values()), page[-1][0].place if len(page) == SEARCHED else None

    async def _entries(self, actor: ActorType, statuses: Sequence[str], place: str, size: int) -> AsyncIterator[Entry]:
        """Yield the entries of some statuses behind a place, in the order of their places."""
        afters = {status: listed_after(status, place) for status in statuses}
        pages: dict[str, deque[Entry]] = {status: deque() for status in statuses}

        async def read(status: str) -> None:
            items = await self._store.items(index_id(stored_name(actor)), afters.pop(status), size)
            page = [(IndexEntry.read(key), row.decode()) for key, row in items]
            pages[status] += [(listed, row) for listed, row in page if listed is not None and listed.status == status]
            if len(pages[status]) == size:
                afters[status] = items[-1][0]

        while True:
            if empty := [status for status in afters if not pages[status]]:
                await Context().run(asyncio.gather, *map(read, empty))  # the tasks must not belong to a running turn
            if (first := min(filter(None, pages.values()), key=lambda page: page[0][0].place, default=None)) is None:
                return
            yield first.popleft()

    async def _checked(self, actor: ActorType, page: list[Entry]) -> list[FoundRun]:
        """Return the runs of some entries as they are stored now."""
        by_row: defaultdict[str, list[str]] = defaultdict(list)
        for listed, row in page:
            if (named := actor_of_row(row)) is not None and not is_spawned(named[1]):
                by_row[row] += [
                    kept_item(listed.unique_id),
                    *([listed.extent + listed.unique_id] if listed.extent else []),
                ]
        reads = (self._store.find_items(row, items) for row, items in by_row.items())
        stored = dict(zip(by_row, await Context().run(asyncio.gather, *reads), strict=True)) if by_row else {}
        keys = dict(zip(by_row, await self._store.keys_in(actor, list(by_row)), strict=True))
        runs: list[FoundRun] = []
        salt, now = _salt(actor), self._host.dates.earliest()
        for listed, row in page:
            if row in stored and (found := _condition(listed, stored[row], now)) is not None:
                header, status, ended = found
                id, cursor = listed.unique_id, cursor_of(listed.place + END, salt)
                described = cast("RunStatus", status), header.began, ended, header.error, cursor
                runs.append(FoundRun(keys[row], header.method, id_of(id, header.key), id, *described))
        await self._remove_stale(
            actor, [(one, row) for one, row in page if one.extent and _is_gone(one, stored.get(row))]
        )
        return runs

    # ---- removing --------------------------------------------------------------------------------

    async def _remove_stale(self, actor: ActorType, stale: list[Entry]) -> None:
        """Remove the entries of runs that release 0.3 has ended, or each listing would read them again."""
        index = index_id(stored_name(actor))
        if stale:
            with contextlib.suppress(ConfigError, StoreError):
                store = with_removal(self._store.item_store())
                await store.remove_items([(index, listed.entry, row.encode()) for listed, row in stale])

    async def forget(self, row: str, header: bytes | None) -> bool:
        """See `archive.remove_all`."""
        named = actor_of_row(row)  # an actor whose key is too long has no runs
        return named is not None and await remove_all(self._store, index_id(named[0]), row, header)

    async def sweep(self, store: RemovingStore) -> None:
        """Remove the expired runs of the actors that this node owns."""
        try:
            for actor in sorted({*self._store.hosted, *self._ids}, key=lambda actor: actor.name):
                if actor.verbs and not self._store.is_other and (index := self.id_of(actor)) is not None:
                    await self._sweep(store, actor, index)
        except StoreError as error:
            self._host.log.info("the removal of expired runs is put off", error=str(error))

    async def _sweep(self, store: RemovingStore, actor: ActorType, index: str) -> None:
        host, kind = self._host, self._host.kinds.of(actor)
        before = host.dates.earliest() - GRACE

        def is_own(row: str) -> bool:
            key = (actor_of_row(row) or ("", row))[1]
            return is_spawned(key) or host.kinds.owner_or_none(kind, key) == host.node_id

        async def remove(entry: str, row: str, expires: int, listed: IndexEntry) -> None:
            found = await self._store.find_items(row, [kept_item(id := listed.unique_id)])
            if not found:  # release 0.3 has erased its actor, whose key both entries still hold
                await store.remove_items([(index, one, row.encode()) for one in (listed.entry, entry)])
            elif (ended := ArchivedRun.read(id, found[kept_item(id)])).expires == expires:
                await remove_ended(self._store, store, index, row, ended, found[kept_item(id)])
            else:
                await store.remove_items([(index, entry, row.encode())])

        async for page in scan.items(self._store, index, EXPIRIES, REMOVED_AT_ONCE * len(host.kinds.members)):
            due = [(key, row.decode(), *at) for key, row in page if (at := read_expiry(key)) and at[0] < before]
            await asyncio.gather(*(remove(*one) for one in due if is_own(one[1])))
            if len(due) < len(page):
                return


async def _taken(entries: AsyncIterator[Entry], count: int) -> list[Entry]:
    page: list[Entry] = []
    while len(page) < count and (entry := await anext(entries, None)) is not None:
        page.append(entry)
    return page


def _is_gone(listed: IndexEntry, items: dict[str, bytes] | None) -> bool:
    return items is not None and items.keys().isdisjoint(
        (listed.extent + listed.unique_id, kept_item(listed.unique_id))
    )


def _condition(listed: IndexEntry, items: dict[str, bytes], now: float) -> tuple[RunHeader, str, float | None] | None:
    """Return the head, the status and the end of an entry's run, given its items; None if it is gone."""
    id = listed.unique_id
    if (value := items.get(listed.extent + id)) is not None:
        try:
            header = decode_header(value)
        except ValueError:
            header = RunHeader("?", 0.0)
        return (
            header,
            status_of(header, has_begun=listed.status != "queued", fits=listed.status != "blocked").value,
            None,
        )
    if (value := items.get(kept_item(id))) is not None and (ended := ArchivedRun.read(id, value)).expires > now:
        return ended.header, ended.status, ended.ended
    return None


def _salt(actor: ActorType) -> int:
    return zlib.crc32(f"runs of {stored_name(actor)}".encode())
