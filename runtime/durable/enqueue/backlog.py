"""`EnqueuedBacklog`: shows operators the enqueued messages that are only in the store, and retries or drops them.

These are the messages that are put aside, those for a class that no node hosts, and those behind a full channel. There
may be millions, so the owner keeps only their numbers and a sample, which it refreshes every few seconds.
"""

import math
import time
from collections.abc import AsyncIterator, Collection
from dataclasses import dataclass, field
from typing import Any

from ringcast._timing.clock import monotonic
from ringcast.errors import NOT_SENT, StoreError

from ...stores.enqueued_items import (
    AFTER_ALL,
    PUT_ASIDE,
    ROW,
    WAITING,
    after_class,
    id_in,
    sent_at,
    waiting_key,
)
from ..outbox.channel import TRIES
from ..outbox.message import OutboxMessage
from .messages import describe, is_readable, prefix_for
from .row import PAGE_BYTES, EnqueuedRow

REFRESH = 2.0
"""The least seconds between two surveys."""

IDLE_FACTOR = 20
"""The least pause after a survey, as a multiple of its duration. Counting a large backlog is slow."""

SAMPLE, SAMPLE_FOR_OPERATOR = 20, 1000
"""The messages of each kind that a survey describes: for the status, and for ``ringcast state unsent``."""

CLASSES_MAX = 50
"""The most classes whose waiting messages one survey looks at."""

PAGE, KEYS_PAGE = 256, 5000
"""The items in one read with their values, and without."""


@dataclass
class BacklogSurvey:
    """What the store held at the last look.

    Attributes:
        waiting, put_aside: The numbers of messages.
        waiting_ids: The ids of some that wait.
        by_class: For each hosted class, how many wait, and the monotonic time when the oldest of a sample was sent.
        troubles: Descriptions of some that are put aside or cannot be delivered, as `Outbox.describe_stuck` gives them.
    """

    waiting: int = 0
    put_aside: int = 0
    waiting_ids: list[str] = field(default_factory=list[str])
    troubles: list[dict[str, Any]] = field(default_factory=list[dict[str, Any]])
    by_class: dict[str, tuple[int, float]] = field(default_factory=dict[str, tuple[int, float]])


def _age_of_oldest(ids: list[str]) -> float:
    """Return the seconds since the oldest of some messages was sent, or 0 for none."""
    now = time.time()
    return max([0.0, *(now - (sent_at(id) or now) for id in ids)])


class EnqueuedBacklog:
    """The enqueued messages outside the outbox, on the node that owns them.

    Attributes:
        survey: The result of the last look. It is empty on every other node.
    """

    def __init__(self, row: EnqueuedRow) -> None:
        self.survey = BacklogSurvey()
        self._row = row
        self._is_outdated = True
        self._next_refresh = -math.inf

    def forget(self) -> None:
        """Stop reporting, because another node owns the messages."""
        self.survey = BacklogSurvey()
        self._is_outdated = True

    def note_leftovers(self) -> None:
        """Note that a poll has left messages in the store."""
        self._is_outdated = True

    def note_nothing_waits(self) -> None:
        """Note that a poll has found no waiting message. After a slow survey, the next would show that only late."""
        if self.survey.waiting:
            put_aside = [trouble for trouble in self.survey.troubles if not trouble.get("is_stranded")]
            self.survey = BacklogSurvey(put_aside=self.survey.put_aside, troubles=put_aside)

    def oldest_seconds(self) -> float:
        """Return the age of the oldest message that is known to wait, in the outbox or in the store."""
        outbox = self._row.outbox
        ids = [*self.survey.waiting_ids, *(() if outbox is None else outbox.first_ids())]
        return _age_of_oldest(ids)

    # ---- looking ---------------------------------------------------------------------------------

    async def refresh_if_due(self) -> None:
        """Survey the store, unless it is known to hold nothing or the last survey is recent."""
        outbox = self._row.outbox
        if outbox is not None and outbox.has_put_aside:
            outbox.has_put_aside = False
            self._is_outdated = True
        may_differ = self._is_outdated or self.survey.waiting or self.survey.put_aside
        if may_differ and monotonic() >= self._next_refresh:
            await self.refresh(SAMPLE)

    async def refresh(self, sample: int = SAMPLE_FOR_OPERATOR) -> None:
        """Count the messages in the store, and describe up to `sample` of each kind."""
        began = monotonic()
        survey = BacklogSurvey(await self._count(WAITING), await self._count(PUT_ASIDE))
        if survey.put_aside:
            for message in await self._first_messages(PUT_ASIDE, sample):
                survey.troubles.append(describe(message.describe()) | {"tries": TRIES, "waiting": 0})
        if survey.waiting:
            await self._sample_waiting(survey, sample)
        self.survey = survey
        self._is_outdated = False
        self._next_refresh = monotonic() + max(REFRESH, IDLE_FACTOR * min(monotonic() - began, 1.0))

    async def _count(self, prefix: str) -> int:
        if not (await self._row.page(prefix, prefix, 1, 0)).keys:
            return 0
        return await self._row.store.index_store().count_entries(ROW, prefix, prefix + AFTER_ALL)

    async def _first_messages(self, prefix: str, limit: int) -> list[OutboxMessage]:
        """Return the first messages whose keys begin with `prefix`, without their arguments."""
        found: list[OutboxMessage] = []
        after = prefix
        for _ in range(1 + limit // SAMPLE):  # large messages make short pages, and must not make the survey slow
            messages = await self._row.messages_in(await self._row.page(prefix, after, min(PAGE, limit - len(found))))
            found += (message._replace(packed=b"") for _, message in messages)
            if not messages or len(found) >= limit:
                break
            after = messages[-1][0]
        return found

    async def _sample_waiting(self, survey: BacklogSurvey, sample: int) -> None:
        """Add some waiting messages of each class to a survey. Those that cannot be delivered are troubles."""
        after = WAITING
        for _ in range(CLASSES_MAX):
            page = await self._row.page(WAITING, after, 1)
            if not page.keys:
                return
            [(key, first)] = await self._row.messages_in(page)
            after = after_class(key)
            prefix = after.removesuffix(AFTER_ALL)
            if self._row.is_hosted(first):
                ids = [id_in(key) for key in (await self._row.page(prefix, prefix, PAGE, 0)).keys]
                survey.waiting_ids += ids
                count = len(ids) if len(ids) < PAGE else await self._count(prefix)
                survey.by_class[first.target[0]] = count, monotonic() - _age_of_oldest(ids)
                continue
            count = await self._count(prefix)
            for message in await self._first_messages(prefix, sample):
                why = message.error or f"no member of the cluster hosts a class named {message.target[0]!r}"
                fields = {"error": why, "is_put_aside": False, "is_stranded": True, "tries": 0, "waiting": count}
                survey.troubles.append(describe(message.describe()) | fields)
                survey.waiting_ids.append(message.id)

    # ---- retrying and dropping -------------------------------------------------------------------

    async def resolve(self, ids: Collection[str] | None, *, is_retry: bool) -> tuple[list[str], str | None]:
        """Retry or drop messages like `Outbox.resolve`. Return their ids, and why the rest could not be changed."""
        done: list[str] = []
        try:
            # The lock also keeps a retried message from failing again, and being found again, meanwhile.
            async with self._row.changing:
                await self._resolve(PUT_ASIDE, ids, done, is_retry=is_retry)
                if others := set(ids or ()).difference(done):
                    await self._resolve(WAITING, others, done, is_retry=is_retry)
            if done:
                await self.refresh(SAMPLE)
        except StoreError as error:
            return done, f"enqueued messages: {error}"
        return done, None

    async def _resolve(self, prefix: str, ids: Collection[str] | None, done: list[str], *, is_retry: bool) -> None:
        if not (await self._row.page(prefix, prefix, 1, 0)).keys:
            return
        outbox = await self._row.activate()
        async for chosen in self._chosen(prefix, ids, with_values=is_retry and prefix == PUT_ASIDE):
            changes: list[tuple[str, bytes | None]] = []
            if not is_retry:
                changes += ((key, None) for key in chosen)
            elif prefix == PUT_ASIDE:  # one that waits is tried again anyway
                changes += await self._requeued(chosen)
            if changes and (why := await outbox.write(tuple(changes))) is not None:
                raise StoreError(why, certainty=NOT_SENT)
            done += map(id_in, chosen)
            if ids is not None and set(ids).issubset(done):
                return

    async def _chosen(
        self, prefix: str, ids: Collection[str] | None, *, with_values: bool
    ) -> AsyncIterator[dict[str, OutboxMessage | None]]:
        """Yield, a page at a time, the keys of the messages that have these ids, and if wanted the messages."""
        after = prefix
        while True:
            items: list[tuple[str, OutboxMessage | None]]
            if with_values:
                items = [*await self._row.messages_in(await self._row.page(prefix, after, PAGE, PAGE_BYTES))]
            else:
                items = [(key, None) for key in (await self._row.page(prefix, after, KEYS_PAGE, 0)).keys]
            if not items:
                return
            after = items[-1][0]
            yield {key: message for key, message in items if ids is None or id_in(key) in ids}

    async def _requeued(self, chosen: dict[str, OutboxMessage | None]) -> list[tuple[str, bytes | None]]:
        """Return the changes that turn messages that are put aside into waiting ones, behind those that wait now."""
        changes: list[tuple[str, bytes | None]] = []
        clock = await self._row.items.microseconds() if chosen else 0
        for offset, (key, message) in enumerate(chosen.items()):
            if message is None or not is_readable(message):
                raise StoreError(
                    f"this release cannot read the message {id_in(key)}: upgrade ringcast on this node",
                    certainty=NOT_SENT,
                )
            new_key = waiting_key(prefix_for(message.target), clock + offset, message.id)
            changes += [(key, None), (new_key, message._replace(error=None).to_value(self._row.store.codec))]
        return changes
