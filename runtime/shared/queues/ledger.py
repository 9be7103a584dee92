"""The protocol between the owner of a queue or log, and the nodes that produce and consume. It reads no clock.

A node has one `Request` in flight at a time, with everything that has accumulated since the last one. The owner commits
it in one write. The owner stores an `Account` for each incarnation of a node, which makes requests safe to repeat, also
to a new owner:

* Puts are numbered, so each is added once.
* A request lists what its node holds. Anything else on the account was released or in a lost reply, and is requeued.
* A result counts only if the message is on the sender's account. The account ends when the view drops the incarnation,
  so a late result changes nothing. There is no visibility timeout: a member may hold a message indefinitely.
* A node may close its account if all its requests were answered, so that none can arrive late or be repeated.

Nodes of the release before read the same requests and records, and accept no further fields in them. What is
new therefore goes into records of its own, into the head, or into `Ledger.operations`.

Every ledger's head may have these fields:

===========  ========================================================================
``clock``    `Ledger.now` at the last write
``shift``    the seconds by which that clock is ahead of the wall clock
``expires``  when the next record expires
``leaving``  the ids of the accounts whose nodes have announced a graceful shutdown
===========  ========================================================================
"""

import math
from abc import ABC, abstractmethod
from collections.abc import Awaitable, Callable, Collection
from dataclasses import dataclass, field
from typing import TYPE_CHECKING, Any, NamedTuple, cast

import msgpack

if TYPE_CHECKING:
    from ..items import Items

encode: Callable[[Any], bytes] = cast("Any", msgpack).packb
decode: Callable[[bytes], Any] = cast("Any", msgpack).unpackb

ConsumerGroup = Any
"""For a queue, the consumers' limit on tries (int). For a log, a cursor's name (str), or an offset to read (int)."""

BATCH_SIZE = 512
"""The most puts in one request, and the most grants for one group in a reply."""

BATCH_BYTES = 1 << 20
"""The bytes of values at which a request or a reply is full."""

OWNERSHIP_CHECK_INTERVAL = 4.0
"""Seconds without a write after which an owner checks whether a node outside its view has written the row."""

SHIFT_MIN = 60.0
"""Seconds by which a ledger's clock must be ahead of the wall clock for the difference to be stored."""

CLOCK_TOLERANCE = 5.0
"""Seconds by which correctly set clocks may differ."""

POSTPONED = "postponed: "
"""The prefix of `FailedTry.error` if the item was not tried at all. The stored record has no field for this."""

_ACCOUNT_PREFIX = "z"
"""The key prefix of accounts. They sort last, so that loading them reads nothing else."""


class FailedTry(NamedTuple):
    """Why a message was not handled, and the seconds to wait before it is delivered again."""

    error: str
    backoff: float


class Request(NamedTuple):
    """A node's batch of operations for the owner.

    Attributes:
        number: Increases with each request of the node.
        is_retry: Whether an earlier request is unanswered, and may still arrive.
        puts: The number and the entry of each put, in order.
        results: The key of each finished grant, with None for success, or else the fields of a `FailedTry`.
        held: The keys of the grants that the node holds, including those in `results`.
        wants: Each group with its number of waiting consumers.
    """

    number: int
    is_retry: bool
    puts: list[tuple[int, Any]]
    results: list[tuple[str, tuple[str, float] | None]]
    held: list[str]
    wants: list[tuple[ConsumerGroup, int]]


class Grant(NamedTuple):
    """The messages that are handed to one consumer.

    Attributes:
        key: Identifies the held message. Empty if no result is expected, as from a subscriber without a cursor.
        values: The encoded values; exactly one if there is a key.
        tries: The failed tries so far.
        missed: The number of messages before these that expired unread.
    """

    key: str
    values: list[bytes]
    tries: int = 0
    missed: int = 0


class Response(NamedTuple):
    """The owner's reply to a `Request`.

    Attributes:
        last_put: The puts up to this number are stored. Later ones were refused, because the queue is full.
        grants: Each grant with the group that it is for.
        wait: Seconds until a stored message, such as a delayed one, may be due for the node's remaining consumers.
    """

    last_put: int
    grants: list[tuple[ConsumerGroup, Grant]]
    wait: float


@dataclass(slots=True)
class Account:
    """What a ledger stores about one incarnation of a node.

    Attributes:
        last_request: The number of its latest request, by which older ones are recognized.
        last_put: The number of its latest stored put, by which repeated ones are recognized.
        held: The key of each grant that it holds, with the group to which it was granted.
    """

    last_request: int = 0
    last_put: int = 0
    held: dict[str, ConsumerGroup] = field(default_factory=dict[str, ConsumerGroup])


def account_id_of(node_id: str, incarnation: int) -> str:
    """Return the id of a node's account. A node that was lost and has rejoined gets a new one."""
    return f"{node_id} {incarnation}"


def node_id_of(account_id: str) -> str:
    """Return the id of the node to which an account belongs."""
    node_id, _, _ = account_id.rpartition(" ")
    return node_id


class Ledger(ABC):
    """The state of one queue or log. This base class keeps the accounts and the clock; subclasses keep the messages.

    For each call that it gets, the owner runs `advance`, then the requested method, and then `commit`. After an error,
    the memory may differ from the store, so the ledger must be discarded and loaded again.

    Attributes:
        records: The stored records. Changes are buffered until `commit`, and reads see them.
        head: The counters, which are written whenever a record is.
        accounts: The accounts by their ids.
        now: The ledger's clock: Unix time that keeps running forward when the wall clock is set back.
        shift_change: The seconds by which the last `advance` changed that clock's stored lead over the wall clock.
        operations: What `LedgerSession.operate` can call. The names and arguments are part of the protocol.
    """

    def __init__(self, records: Items) -> None:
        self.records = records
        self.head = records.head
        self.accounts: dict[str, Account] = {}
        self.now: float = self.head.get("clock", 0.0)
        self.shift_change = 0.0
        self.operations: dict[str, Callable[..., Awaitable[Any]]] = {
            "close": self._close_account,
            "leaving": self._mark_leaving,
        }
        self._is_first_advance = True
        self._stored_account_ids: set[str] = set()
        """The accounts that have a record. One whose requests have changed nothing exists only in memory."""
        self._ownership_checked_at = math.inf
        """`now` at the last write or check of ownership. Infinite until the first."""
        self._checked_version: int | None = None
        """The row's version at the last check of ownership."""

    @property
    def next_expiry(self) -> float:
        """When the next record expires, by the ledger's clock. Infinite if none does."""
        return float(self.head.get("expires", math.inf))

    # ---- loading and writing ---------------------------------------------------------------------

    async def load(self) -> None:
        """Read the accounts, to continue where the previous owner stopped. Messages are read on demand."""
        self.accounts = await self._read_accounts()
        self._stored_account_ids = set(self.accounts)

    async def commit(self) -> None:
        """Write the changed records and the head atomically. Nothing is written if no record has changed."""
        if self.records.changes:
            self.head["clock"] = self.now
            self._ownership_checked_at = self.now  # the store rejects the write of a replaced owner
            await self.records.commit()

    def _force_write(self) -> None:
        """Make the next `commit` write even if no record has changed, by deleting a key that never exists."""
        self.records.set(_ACCOUNT_PREFIX, None)

    # ---- following the clock and the view --------------------------------------------------------

    async def advance(self, wall_time: float, members: Collection[str] | None, elapsed: float = 0.0) -> None:
        """Catch up before a request: move the clock, delete some expired records, and requeue what lost nodes held.

        Args:
            wall_time: The current Unix time.
            members: The account ids of the view's members, or None to leave all accounts as they are.
            elapsed: The seconds since the last call, by a monotonic clock.
        """
        self._advance_clock(wall_time, elapsed)
        if self.next_expiry <= self.now:
            self.head["expires"] = await self._delete_expired()
        if members is not None:
            await self._check_ownership()
            await self._remove_former_members(members)

    def _advance_clock(self, wall_time: float, elapsed: float) -> None:
        """Move `now` forward by `elapsed`, or to the wall clock if that is later.

        If the wall clock is set back, `now` therefore stays ahead of it, and delayed messages are not held up. That
        lead is the *shift*. A large one is stored, so that the next owner can count the time between the two owners.
        """
        stored_shift: float = self.head.get("shift", 0.0)
        # A new owner applies the shift only if its wall clock is still behind the stored clock. Otherwise the previous
        # owner's wall clock was the wrong one, and adding the shift would delete what has not expired.
        inherits_shift = self._is_first_advance and wall_time < self.now - CLOCK_TOLERANCE
        self._is_first_advance = False
        shifted_time = wall_time + stored_shift if inherits_shift else wall_time
        self.now = max(self.now + elapsed, shifted_time)

        lead = self.now - wall_time
        shift = lead if lead > SHIFT_MIN else 0.0
        has_shift_changed = abs(shift - stored_shift) > CLOCK_TOLERANCE
        self.shift_change = shift - stored_shift if has_shift_changed else 0.0

        # For the next owner to inherit the shift, the stored clock must be renewed before the wall clock reaches it.
        stored_clock_age = self.now - self.head.get("clock", 0.0)
        is_stored_clock_old = shift > 0 and stored_clock_age > shift / 2
        if has_shift_changed or is_stored_clock_old:
            self.head["shift"] = shift
            self._force_write()

    async def _check_ownership(self) -> None:
        """Every few seconds without a write, check whether a node outside the view has taken over the row.

        The store fences only writes, so an owner whose consumers just wait would never see that node's messages. If the
        stored accounts are not the expected ones, this forces a write, whose failure makes the owner reload the row.
        """
        if self.now - self._ownership_checked_at > OWNERSHIP_CHECK_INTERVAL:
            # The node reads the versions of all its rows in one request, which is cheaper than reading the accounts.
            version = await self.records.version()
            may_have_changed = version is None or version != self._checked_version
            if may_have_changed:
                stored_accounts = await self._read_accounts()
                if stored_accounts.keys() != self._stored_account_ids:
                    self._force_write()
            self._ownership_checked_at = self.now
            self._checked_version = version
        # The first call starts the interval.
        self._ownership_checked_at = min(self._ownership_checked_at, self.now)

    async def _remove_former_members(self, members: Collection[str]) -> None:
        """Delete the accounts whose ids are not in `members`, and requeue the messages that their nodes held."""
        leaving: list[str] = self.head.pop("leaving", [])
        former_members = [account_id for account_id in self.accounts if account_id not in members]
        for account_id in former_members:
            held = self.accounts[account_id].held
            self._delete_account(account_id)
            error = f"node {node_id_of(account_id)} was lost while it held this"
            for key, group in held.items():
                if account_id in leaving:  # A graceful shutdown must not use up a try.
                    await self._requeue(key, group, failure=None)
                else:
                    await self._requeue_lost(key, group, error, was_held_alone=len(held) == 1)
        still_leaving = [account_id for account_id in leaving if account_id in members]
        if still_leaving:
            self.head["leaving"] = still_leaving

    # ---- accounts --------------------------------------------------------------------------------

    async def _read_accounts(self) -> dict[str, Account]:
        """Read all stored accounts, and return them by id."""
        accounts: dict[str, Account] = {}
        async for page in self.records.pages(_ACCOUNT_PREFIX):
            for key, record in page:
                accounts[key.removeprefix(_ACCOUNT_PREFIX)] = Account(*decode(record))
        return accounts

    def _save_account(self, account_id: str) -> None:
        """Include an account in the next commit, so that it survives a change of owner."""
        account = self.accounts[account_id]
        record = encode([account.last_request, account.last_put, account.held])
        self.records.set(_ACCOUNT_PREFIX + account_id, record)
        self._stored_account_ids.add(account_id)

    def _delete_account(self, account_id: str) -> None:
        """Remove an account from memory, and from the store with the next commit."""
        del self.accounts[account_id]
        self._stored_account_ids.discard(account_id)
        self.records.set(_ACCOUNT_PREFIX + account_id, None)

    async def _mark_leaving(self, account_id: str) -> None:
        """Record that a node is shutting down gracefully, so that what it holds at its end is not charged a try."""
        leaving: list[str] = self.head.get("leaving", [])
        self.head["leaving"] = sorted({*leaving, account_id})

    async def _close_account(self, account_id: str, request_number: int) -> None:
        """Delete an idle account at its node's request, so that a deleted queue leaves no records behind."""
        account = self.accounts.get(account_id)
        if account is None or account.held:
            return
        if account.last_request < request_number:  # Otherwise the node has used the queue again since it asked.
            self._delete_account(account_id)

    def _revoke_grants(self, keys: Collection[str]) -> None:
        """Take deleted or skipped messages off all accounts, so that their consumers' results will be ignored."""
        for account_id, account in self.accounts.items():
            revoked = [key for key in keys if key in account.held]
            for key in revoked:
                del account.held[key]
            if revoked:
                self._save_account(account_id)

    # ---- requests --------------------------------------------------------------------------------

    async def add(self, entry: Any) -> bool:
        """Add an entry from `Context.send`, which prevents duplicates itself. Return False if the queue is full."""
        accepted = await self._add_entries([entry])
        return accepted > 0

    async def exchange(self, account_id: str, request: Request) -> Response | None:
        """Apply a node's request: record its results, add its puts, and grant messages to its waiting consumers.

        Returns:
            The reply, or None if the request is a duplicate or a later one has overtaken it.
        """
        account = self.accounts.setdefault(account_id, Account())
        if request.number <= account.last_request:
            return None
        account.last_request = request.number
        last_put_before = account.last_put
        held_before = list(account.held)

        await self._record_results(account, request)
        await self._add_puts(account, request.puts)
        grants = await self._grant_messages(account, request.wants)

        # A poll that changes nothing costs no write. But the number of a retry is always stored, so that the next owner
        # too rejects the earlier request if that arrives late.
        has_account_changed = account.last_put != last_put_before or list(account.held) != held_before
        if request.is_retry or self.records.changes or has_account_changed:
            self._save_account(account_id)
            self.head["clock"] = self.now

        due_times = [self.next_due(group, account.held) for group, _ in request.wants]
        wait = min(due_times, default=math.inf) - self.now
        return Response(account.last_put, grants, wait)

    async def _record_results(self, account: Account, request: Request) -> None:
        """Acknowledge or requeue each message that a node has finished, and requeue those that it does not hold."""
        for key, failure in request.results:
            if key not in account.held:  # The result is a repeat, or its grant was revoked.
                continue
            group = account.held.pop(key)
            if failure is None:
                await self._acknowledge(key, group)
            else:
                await self._requeue(key, group, FailedTry(*failure))
        # The node has released these, or never got the reply that granted them. Neither counts as a try.
        for key in sorted(account.held.keys() - request.held):
            group = account.held.pop(key)
            await self._requeue(key, group, failure=None)

    async def _add_puts(self, account: Account, puts: list[tuple[int, Any]]) -> None:
        """Add a request's numbered puts until the queue is full. Skip those that an earlier request has added."""
        new_puts = [(number, entry) for number, entry in puts if number > account.last_put]
        if not new_puts:
            return
        accepted = await self._add_entries([entry for _, entry in new_puts])
        if accepted:
            account.last_put, _ = new_puts[accepted - 1]

    async def _grant_messages(
        self, account: Account, wants: list[tuple[ConsumerGroup, int]]
    ) -> list[tuple[ConsumerGroup, Grant]]:
        """Make one grant for each of a node's waiting consumers, until nothing is due or the reply is full."""
        grants: list[tuple[ConsumerGroup, Grant]] = []
        reply_bytes = 0
        for group, consumer_count in wants:
            for _ in range(min(consumer_count, BATCH_SIZE)):
                if reply_bytes >= BATCH_BYTES:
                    return grants
                grant = await self._next_grant(group, account.held)
                if grant is None:
                    break
                if grant.key:  # A grant without a key expects no result, so nothing is held.
                    account.held[grant.key] = group
                grants.append((group, grant))
                reply_bytes += sum(map(len, grant.values))
        return grants

    # ---- what differs between queues and logs ----------------------------------------------------

    def has_room(self, entry: Any) -> bool:
        """Return whether a put of this entry would be accepted now. Only a queue can be full."""
        return True

    @abstractmethod
    def next_due(self, group: ConsumerGroup, held: Collection[str] = ()) -> float:
        """Return when a group should next ask for a message, on a node that holds the keys `held`.

        This reads nothing from the store, so the time may be too early, but never too late. Zero means at once, and
        infinity means not until the ledger changes.
        """

    @abstractmethod
    async def command(self, command: str, argument: Any) -> Any:
        """Run a command with one argument, such as counting. Add new ones to `operations` instead."""

    @abstractmethod
    async def _add_entries(self, entries: list[Any]) -> int:
        """Add entries in order until one finds no room, and return how many were accepted."""

    @abstractmethod
    async def _next_grant(self, group: ConsumerGroup, held: Collection[str]) -> Grant | None:
        """Hand out what a group's next consumer gets, on a node that holds the keys `held`. None if nothing is due."""

    @abstractmethod
    async def _acknowledge(self, key: str, group: ConsumerGroup) -> None:
        """Record that a held message was handled successfully, so that it is not delivered again."""

    @abstractmethod
    async def _requeue(self, key: str, group: ConsumerGroup, failure: FailedTry | None) -> None:
        """Make a held message available again. With a `failure`, count the try and apply its backoff."""

    async def _requeue_lost(self, key: str, group: ConsumerGroup, error: str, *, was_held_alone: bool) -> None:
        """Make a message that a lost node held available again, as a failed try without a backoff.

        `was_held_alone` says that the node held nothing else of this ledger. Queues use it to find what caused a crash.
        """
        await self._requeue(key, group, FailedTry(error, backoff=0.0))

    @abstractmethod
    async def _delete_expired(self) -> float:
        """Delete a limited number of expired records, and return the new value of `next_expiry`."""
