"""`StoreLending`: answers the requests of borrowers from this node's own store.

Requests arrive in batches. All of a batch are begun in one tick of the loop, so that they share a commit.
"""

import asyncio
import itertools
from collections.abc import Callable, Mapping, Sequence
from functools import partial
from typing import TYPE_CHECKING, Any, Final, cast

from ringcast.errors import MAYBE_EXECUTED, NOT_SENT, StoreError, Unreachable

from ....stores.address import StoreKind, kind_of
from ....stores.interfaces import Claim, Store, Written, replaced_error
from ....stores.item_ranges import ItemRange
from ....stores.opting_in import not_own
from ....transport import rpc
from . import wire

if TYPE_CHECKING:
    from ....activation.host import Host
    from ....routing.node_calls import NodeCalls
    from ..node_store import NodeStore

KEEP_PARTS: Final = 60.0
"""Seconds for which the rest of a long answer waits for its borrower's next request."""

_PLAIN_METHODS: Final = frozenset(
    {
        "count_entries",
        "create_view",
        "due",
        "entries",
        "entry_sizes",
        "find_items",
        "has_json",
        "heads",
        "items",
        "leftovers",
        "prune",
        "read_row_starts",
        "read_rows",
        "remove_items",
        "remove_rows",
        "reply",
        "reply_keys",
    }
)
"""The methods whose arguments and results travel as they are."""


def can_lend(store: object) -> bool:
    """Return whether a store is a SQLite file. An application's wrapper of one must have all its methods."""
    is_file = not callable(store) and kind_of(getattr(store, "name", "")) is StoreKind.SQLITE
    return is_file and not not_own(store, [*_PLAIN_METHODS, "small_ranges"])


class StoreLending:
    """The lender's side. Only members with full rights can reach it, because limited nodes and clients make no RPCs."""

    def __init__(self, host: Host, node_store: NodeStore, node_calls: NodeCalls, max_message_bytes: int) -> None:
        """Begin to answer borrowers."""
        self._host = host
        self._node_store = node_store
        self._part_bytes = wire.part_bytes(max_message_bytes)
        self._tickets = itertools.count(1)
        self._rests: dict[int, tuple[memoryview, asyncio.TimerHandle]] = {}
        """What remains to be fetched of each long answer, and the timer that drops it."""
        node_calls.serve(rpc.BORROW_STORE, self._lend)
        node_calls.serve(rpc.USE_STORE, self._answer)
        node_calls.serve(rpc.REST_OF_ANSWER, self._rest)

    async def _lend(self, store_id: str, uses: Mapping[str, bool]) -> str:
        """Return the store's id. Unless the borrower has opened another, register as a user of its rows."""
        own_id = self._node_store.store_id or ""
        if store_id in ("", own_id):
            await self._node_store.register_for_borrower(uses)
        return own_id

    async def _answer(self, store_id: str, requests: list[bytes], part_bytes: int) -> tuple[bytes, int]:
        """Carry out requests. Return the first part of their answers, and a ticket for the next part or 0."""
        store = self._node_store.if_open
        own_id = self._node_store.store_id or ""
        assert store is not None, "a node opens its configured store before it joins"
        if store_id == own_id:
            answers = await self._answers_of(store, requests)
        else:  # A raised error would arrive without its mark of a lost store.
            answers = [(None, wire.failure_of(replaced_error(store.name, own_id, store_id)))] * len(requests)
        return self._next_part(memoryview(wire.pack(answers)), part_bytes)

    async def _answers_of(self, store: Store, requests: list[bytes]) -> list[wire.Answer]:
        batch = _AnswerBatch(len(requests))
        begin_write = self._node_store.begin
        for place, request in enumerate(requests):
            method, args, options = wire.unpack(request)
            if method == "write" and begin_write is not None:  # Most requests are writes, and this saves a task.
                begin_write(wire.write_from(args), partial(batch.set_written, place))
            else:
                self._host.background(_carry_out(store, method, args, options, partial(batch.set, place)))
        await batch.is_complete.wait()
        return batch.answers

    async def _rest(self, ticket: int, part_bytes: int) -> tuple[bytes, int]:
        """Return the next part of a long answer, and a ticket for the one after it or 0."""
        if ticket not in self._rests:
            what = f"node {self._host.node_id} has dropped the rest of an answer, which was not fetched in time"
            raise Unreachable(what, certainty=MAYBE_EXECUTED)
        rest, timer = self._rests.pop(ticket)
        timer.cancel()
        return self._next_part(rest, part_bytes)

    def _next_part(self, answers: memoryview, part_bytes: int) -> tuple[bytes, int]:
        size = min(part_bytes, self._part_bytes)
        if len(answers) <= size:
            return bytes(answers), 0
        ticket = next(self._tickets)
        self._rests[ticket] = answers[size:], self._host.loop.call_later(KEEP_PARTS, self._rests.pop, ticket)
        return bytes(answers[:size]), ticket


class _AnswerBatch:
    """Collects the answers to the requests of one message, in their order."""

    def __init__(self, count: int) -> None:
        self.answers: list[wire.Answer] = [(None, None)] * count
        self.is_complete = asyncio.Event()
        self._missing = count

    def set(self, place: int, result: object, error: Exception | None) -> None:
        self.answers[place] = result, None if error is None else wire.failure_of(error)
        self._missing -= 1
        if not self._missing:
            self.is_complete.set()

    def set_written(self, place: int, written: Written | None, error: Exception | None) -> None:
        self.set(place, written and _fields_of(written), error)


async def _carry_out(
    store: Store,
    method: str,
    args: Sequence[Any],
    options: Mapping[str, Any],
    tell: Callable[[object, Exception | None], None],
) -> None:
    try:
        result = await _result_of(store, method, args, options)
    except Exception as error:  # The other requests of the batch still need their answers.
        tell(None, error)
    else:
        tell(result, None)


async def _result_of(store: Store, method: str, args: Sequence[Any], options: Mapping[str, Any]) -> object:
    if method == "claim":
        claimed = await store.claim(Claim(*args))
        return claimed and (claimed.ver, claimed.schema, claimed.payload)
    if method == "write":
        return _fields_of(await store.write(wire.write_from(args)))
    if method == "small_ranges":
        return await cast("Any", store).small_ranges([ItemRange(*fields) for fields in args])
    if method not in _PLAIN_METHODS:
        raise StoreError(f"the store has no method {method}: run the same release on all nodes", certainty=NOT_SENT)
    return await getattr(store, method)(*args, **options)


def _fields_of(written: Written) -> tuple[str, str]:
    return written.outcome.value, written.why
