"""`LenderLine`: carries a borrower's requests to the lender in batches, and repeats those that get no answer.

Before its first batch to each incarnation of a lender, the borrower *meets* it. That checks that the lender is not
limited, that its file is the one that was opened, and that the file has this node's last claims and writes. The lender
then also registers as a user of the borrower's rows, so that another cluster on its machine is refused them.
"""

import asyncio
import math
from collections import OrderedDict
from collections.abc import Awaitable, Callable, Mapping
from itertools import batched
from typing import Any, Final

from ringcast._timing.clock import monotonic
from ringcast._timing.delays import delays
from ringcast.errors import MAYBE_EXECUTED, NOT_SENT, CallError, Certainty, CodecError, StoreError

from .....actors.patience import Patiently, is_patient
from .....discovery.member import Identity, Member
from ....routing.node_calls import FIRST_RETRY, LAST_RETRY, NodeCalls
from ....stores.group_commit import Batcher
from ....stores.interfaces import FLOOR, Row, replaced_error, rolled_back_error
from ....transport import rpc
from . import wire
from .lenders import Lenders, name_of

ANSWER_TIMEOUT: Final = 30.0
"""Seconds for the lender's answer. That is longer than SQLite waits for another process's transaction."""

PRUNE_TIMEOUT: Final = 3600.0
"""The same for a request that works through the whole store."""

BATCHES_AT_ONCE: Final = 2
"""With two, the borrower works on one batch while the lender commits the other."""

BATCH_MAX: Final = 512

KNOWN: Final = 500
"""The number of rows whose versions show a rollback. One is too few, because another node's claim raises it again."""

ROW_ID_BYTES: Final = 4096
"""More than the bytes of any row's id."""


class NoAnswerFromLender(StoreError):
    """A request or its answer was lost. Its certainty says whether the lender may have got it."""


class LenderLine:
    """The connection of one borrower to whichever member lends the store.

    Attributes:
        store_id: The id of the store, once a lender has been met.
        batches: Sends packed requests. It makes one attempt, and only to a lender that `is_ready`.
    """

    def __init__(self, lenders: Lenders, node_calls: NodeCalls, *, patience: float, max_message_bytes: int) -> None:
        """Create the line. A request waits `patience` seconds for the lender, unless its code `is_patient`."""
        self.store_id = ""
        self._versions = OrderedDict[str, int]()
        """The versions that this node's last claims and writes have given their rows. The newest is last."""
        self._is_open = False
        self._lenders = lenders
        self._node_calls = node_calls
        self._patience = patience
        self._part_bytes = wire.part_bytes(max_message_bytes)
        self._uses: dict[str, bool] = {}
        """The names of the rows that this node uses, each with whether only one cluster can use them."""
        self._met: Identity | None = None
        self._meeting = asyncio.Lock()
        self._last_silence = -math.inf
        """The monotonic time at which the lender last failed to answer."""
        self._rollback = ""
        """The evidence that the store has lost writes, after which it stays refused."""
        self.batches: Batcher[bytes, Any] = Batcher(
            self._send, at_once=BATCHES_AT_ONCE, most=BATCH_MAX, size=len, most_bytes=self._part_bytes
        )

    @property
    def is_ready(self) -> bool:
        """Whether the line is open, there is a lender, and it has been met."""
        lender = self._lenders.current
        return self._is_open and lender is not None and lender.identity == self._met

    @property
    def is_away(self) -> bool:
        """Whether the cluster has had a lender, and has none now."""
        return self._lenders.is_away

    @property
    def last_absence(self) -> float:
        """The latest monotonic time at which the lender was away, or did not answer."""
        return monotonic() if self.is_away else max(self._last_silence, self._lenders.changed_at)

    async def open(self) -> str:
        """Meet the lender, and return the store's id."""
        self._is_open = True
        await self.use_rows({})
        return self.store_id

    async def close(self) -> None:
        """Refuse further requests, and wait for those that are queued."""
        self._is_open = False
        await self.batches.end()

    def note_version(self, id: str, version: int) -> None:
        """Remember the version that a committed claim or write has given a row."""
        self._versions[id] = version
        self._versions.move_to_end(id)
        if len(self._versions) > KNOWN:
            self._versions.popitem(last=False)

    async def wait_for_lender(self) -> None:
        """Return once a lender is a member; see `Lenders.wait` for errors."""
        await self._lenders.wait(self._deadline())

    async def wait_for_answer(self) -> None:
        """Return once the lender has answered a request, however long that takes; see `ask` for errors."""
        with Patiently():
            await self.wait_for_lender()
            if self._is_open:
                await self.ask(wire.pack_request("read_row_starts", ([FLOOR], "", 0), {}))

    def _deadline(self) -> float:
        return math.inf if is_patient() else monotonic() + self._patience

    async def use_rows(self, uses: Mapping[str, bool]) -> None:
        """Have this lender and each later one register for rows. Raise `StoreError` if another cluster uses them."""

        async def register(lender: Member) -> None:
            await self._call(lender, rpc.BORROW_STORE(self.store_id, dict(uses)))
            self._uses.update(uses)

        await self._repeat(register)

    async def ask(self, request: bytes, *, is_write: bool = False) -> Any:
        """Return the result of a request. A write is repeated only if it certainly has not arrived.

        Raises:
            NoAnswerFromLender: If a write may have arrived (MAYBE_EXECUTED), or the lender does not answer in time.
            StoreError: If the store has refused the request, or the lender stays away.
        """
        return await self._repeat(lambda lender: self.batches.ask(request), is_write=is_write)

    async def ask_alone(self, request: bytes) -> Any:
        """Like `ask`, for a request that may take minutes, and would hold up the others of its batch."""
        return await self._repeat(lambda lender: self._exchange_one(lender, request, PRUNE_TIMEOUT))

    async def _repeat(self, attempt: Callable[[Member], Awaitable[Any]], *, is_write: bool = False) -> Any:
        deadline = self._deadline()
        pauses = delays(FIRST_RETRY, LAST_RETRY)
        while self._is_open:
            lender = await self._lenders.wait(deadline)
            has_begun = False
            try:
                if lender.identity != self._met:
                    await self._meet(lender, deadline)
                has_begun = True
                return await attempt(lender)
            except NoAnswerFromLender as error:
                if is_write and has_begun and error.certainty is not NOT_SENT:
                    raise
                if monotonic() >= deadline:
                    raise StoreError(error.args[0], certainty=NOT_SENT) from error
            await self._lenders.pause(next(pauses))
        raise StoreError("the borrowed store is not open: use it only while its node is running", certainty=NOT_SENT)

    # ---- meeting a lender ------------------------------------------------------------------------

    async def _meet(self, lender: Member, deadline: float) -> None:
        async with self._meeting:
            if lender.identity == self._met:
                return
            if self._rollback:
                raise rolled_back_error(f"the SQLite store of {name_of(lender)}", self._rollback)
            if monotonic() > deadline or lender is not self._lenders.current:  # after the attempts of other requests
                raise _no_answer(lender, "it has not been reached yet", NOT_SENT)

            try:
                store_id = await self._call(lender, rpc.BORROW_STORE(self.store_id, dict(self._uses)))
            finally:  # Only a connection shows a member's rights. Not even the error of a limited one is believed.
                self._require_full_rights(lender)
            self._lenders.confirm()
            if self.store_id not in ("", store_id):
                raise replaced_error(f"the SQLite store of {name_of(lender)}", store_id, self.store_id)
            self.store_id = store_id
            await self._require_known_versions(lender)
            self._met = lender.identity

    def _require_full_rights(self, lender: Member) -> None:
        if self._node_calls.peers.is_limited(lender.id):
            self._lenders.reject(lender)
            raise _no_answer(lender, "it is limited, and may not lend a store", NOT_SENT)

    async def _require_known_versions(self, lender: Member) -> None:
        """Refuse a file that was replaced by an older copy of itself, whose id is the same."""
        known = dict(self._versions)
        for ids in batched(known, max(self._part_bytes // ROW_ID_BYTES, 1), strict=False):
            request = wire.pack_request("read_row_starts", ([*ids, FLOOR], "", 0), {})
            rows = [Row(*fields) for fields in await self._exchange_one(lender, request, ANSWER_TIMEOUT)]
            versions = {row.id: row.ver for row in rows}
            for id in ids:
                found = versions.get(id, versions.get(FLOOR, 0))  # The floor covers the rows that were removed.
                if found < known[id]:
                    self._rollback = f"{id} has version {found}, and had {known[id]}"
                    raise rolled_back_error(f"the SQLite store of {name_of(lender)}", self._rollback)

    # ---- one attempt -----------------------------------------------------------------------------

    async def _send(self, requests: list[bytes]) -> list[Any]:
        lender = self._lenders.current
        if lender is None or lender.identity != self._met:  # The view has changed while the requests were queued.
            raise NoAnswerFromLender(self._lenders.absence, certainty=NOT_SENT)
        return await self._exchange(lender, requests, ANSWER_TIMEOUT)

    async def _exchange_one(self, lender: Member, request: bytes, seconds: float) -> Any:
        [result] = await self._exchange(lender, [request], seconds)
        if isinstance(result, StoreError):
            raise result
        return result

    async def _exchange(self, lender: Member, requests: list[bytes], seconds: float) -> list[Any]:
        """Return a result or a `StoreError` for each request."""
        part, ticket = await self._call(lender, rpc.USE_STORE(self.store_id, requests, self._part_bytes), seconds)
        parts = [part]
        while ticket:
            try:
                part, ticket = await self._call(lender, rpc.REST_OF_ANSWER(ticket, self._part_bytes))
            except StoreError as error:  # The requests have been carried out, whatever became of this call.
                raise NoAnswerFromLender(error.args[0], certainty=MAYBE_EXECUTED) from error
            parts.append(part)
        answers: list[wire.Answer] = wire.unpack(b"".join(parts))
        return [result if failure is None else wire.error_from(failure, name_of(lender)) for result, failure in answers]

    async def _call(self, lender: Member, request: rpc.RpcRequest[Any], seconds: float = ANSWER_TIMEOUT) -> Any:
        try:
            return await self._node_calls.call(lender.id, request, seconds=seconds)
        except CallError as error:
            self._last_silence = monotonic()
            raise _no_answer(lender, error.args[0], error.certainty) from error
        except CodecError as error:  # The request is too large. An answer never is.
            what = f"the SQLite store of {name_of(lender)} cannot be sent the request: {error.args[0]}"
            raise StoreError(what, certainty=NOT_SENT) from error


def _no_answer(lender: Member, why: str, certainty: Certainty) -> NoAnswerFromLender:
    what = f"{name_of(lender)}, which has the cluster's SQLite store, does not answer: {why}"
    return NoAnswerFromLender(what, certainty=certainty)
