"""`BorrowedStore`: the store of a node that uses the SQLite file of another member."""

from collections.abc import AsyncIterator, Sequence
from functools import partial
from typing import TYPE_CHECKING, Any, Final

from ringcast.errors import NOT_SENT, StoreError

from ....stores.interfaces import COMMITTED, Claim, Claimed, Entry, Head, Outcome, Row, Told, Write, Written
from ....stores.item_ranges import ItemRange, RangeItems
from . import wire
from .lender_line import LenderLine, NoAnswerFromLender
from .lenders import Lenders

if TYPE_CHECKING:
    from ....activation.host import Host
    from ....config import NodeConfig
    from ....routing.node_calls import NodeCalls

PATIENCE: Final = 0.8
"""The share of ``ask_timeout`` for which a request waits for the lender. Its caller then learns who is missing."""


class BorrowedStore:
    """A `RemovingStore` and `PromptStore`, with all the optional methods that `SQLiteStore` has for rows."""

    name = "the SQLite store of another member"

    def __init__(self, host: Host, node_calls: NodeCalls, config: NodeConfig) -> None:
        """Create the store. It can be opened once its node is a member."""
        self.lenders = Lenders(host)
        self.line = LenderLine(
            self.lenders,
            node_calls,
            patience=max(PATIENCE * config.ask_timeout, config.store_timeout),
            max_message_bytes=config.max_message_bytes,
        )
        self._host = host

    async def open(self) -> str:
        """See `Store`. Raise `ConfigError` if the cluster has never had a lender."""
        return await self.line.open()

    async def close(self) -> None:
        """See `Store`. The file stays open, because it is the lender's."""
        await self.line.close()

    async def _ask(self, method: str, *args: object, **options: object) -> Any:
        return await self.line.ask(wire.pack_request(method, args, options))

    # ---- claims and writes -----------------------------------------------------------------------

    async def claim(self, claim: Claim) -> Claimed | None:
        fields = await self._ask("claim", claim.id, claim.lineage, claim.view, claim.owner)
        if fields is None:
            return None
        claimed = Claimed(*fields)
        self.line.note_version(claim.id, claimed.ver)
        return claimed

    async def write(self, write: Write) -> Written:
        try:
            return self._written(write, await self.line.ask(_packed(write), is_write=True))
        except StoreError as error:
            if error.certainty is NOT_SENT:
                raise
            return Written(Outcome.UNKNOWN, error.args[0])

    def begin(self, write: Write, told: Told[Written], /) -> None:
        """See `PromptStore`. Only a write that has to wait for the lender gets a task."""
        if self.line.is_ready:
            self.line.batches.begin(_packed(write), partial(self._on_answer, write, told))
        else:
            self._host.background(self._write_and_tell(write, told))

    def _on_answer(self, write: Write, told: Told[Written], result: Any, error: Exception | None, /) -> None:
        if error is None:
            told(self._written(write, result), None)
        elif not isinstance(error, StoreError) or error.certainty is not NOT_SENT:
            told(Written(Outcome.UNKNOWN, str(error)), None)
        elif isinstance(error, NoAnswerFromLender) and self._host.ended is None:
            self._host.background(self._write_and_tell(write, told))
        else:
            told(None, error)

    async def _write_and_tell(self, write: Write, told: Told[Written]) -> None:
        try:
            written = await self.write(write)
        except StoreError as error:
            told(None, error)
        else:
            told(written, None)

    def _written(self, write: Write, fields: tuple[str, str]) -> Written:
        outcome, why = fields
        if outcome != Outcome.COMMITTED.value:
            return Written(Outcome(outcome), why and f"on {self.lenders.last_name}, {why}")
        self.line.note_version(write.id, write.ver + 1)
        return COMMITTED

    # ---- replies, reminders and items ------------------------------------------------------------

    async def reply(self, id: str, key: str, now: float) -> bytes | None:
        found: bytes | None = await self._ask("reply", id, key, now)
        return found

    async def reply_keys(self, id: str, now: float, after: str | None) -> tuple[list[str], str | None]:
        keys, following = await self._ask("reply_keys", id, now, after)
        return list(keys), following

    async def due(self, before: float, after: tuple[float, str] | None, limit: int) -> list[tuple[float, str]]:
        return list(await self._ask("due", before, after, limit))

    async def prune(self, now: float) -> int:
        return int(await self.line.ask_alone(wire.pack_request("prune", (now,), {})))

    async def items(self, id: str, after: str | None, limit: int) -> list[tuple[str, bytes]]:
        return list(await self._ask("items", id, after, limit))

    async def find_items(self, id: str, keys: Sequence[str]) -> dict[str, bytes]:
        return dict(await self._ask("find_items", id, list(keys)))

    async def small_ranges(self, ranges: Sequence[ItemRange]) -> list[RangeItems]:
        return [None if items is None else list(items) for items in await self._ask("small_ranges", *ranges)]

    # ---- reading rows without a claim ------------------------------------------------------------

    async def read_rows(self, ids: Sequence[str], item: str) -> list[Row]:
        return [Row(*fields) for fields in await self._ask("read_rows", list(ids), item)]

    async def read_row_starts(self, ids: Sequence[str], item: str, size: int) -> list[Row]:
        return [Row(*fields) for fields in await self._ask("read_row_starts", list(ids), item, size)]

    async def heads(self, prefix: str, after: str | None) -> tuple[list[Head], str | None]:
        heads, following = await self._ask("heads", prefix, after)
        return list(heads), following

    async def entries(self, id: str, low: str, high: str, limit: int, *, reverse: bool) -> list[Entry]:
        return list(await self._ask("entries", id, low, high, limit, reverse=reverse))

    async def entry_sizes(self, id: str, low: str, high: str, limit: int, *, reverse: bool, enough: int) -> list[int]:
        return list(await self._ask("entry_sizes", id, low, high, limit, reverse=reverse, enough=enough))

    async def count_entries(self, id: str, low: str, high: str) -> int:
        return int(await self._ask("count_entries", id, low, high))

    async def ids(self, prefix: str, limit: int = 1000) -> AsyncIterator[list[str]]:
        after = None
        while True:
            heads, after = await self.heads(prefix, after)
            ids = [id for id, _, _, _, size in heads if size]
            if unclear := [id for id, _, _, _, size in heads if not size]:  # An empty state is not a missing one.
                ids += [row.id for row in await self.read_rows(unclear, "") if row.payload is not None]
            for start in range(0, len(ids), limit):
                yield ids[start : start + limit]
            if after is None:
                return

    # ---- views and removal -----------------------------------------------------------------------

    async def create_view(self, name: str, prefix: str) -> None:
        await self._ask("create_view", name, prefix)

    async def has_json(self, prefix: str) -> bool:
        return bool(await self._ask("has_json", prefix))

    async def remove_rows(self, rows: Sequence[tuple[str, int]], *, with_replies: bool = False) -> list[str]:
        return list(await self._ask("remove_rows", list(rows), with_replies=with_replies))

    async def remove_items(self, items: Sequence[tuple[str, str, bytes]]) -> None:
        await self._ask("remove_items", list(items))

    async def leftovers(self, after: str | None) -> tuple[list[str], str | None]:
        ids, following = await self._ask("leftovers", after)
        return list(ids), following


def _packed(write: Write) -> bytes:
    return wire.pack_request("write", wire.fields_of_write(write), {})
