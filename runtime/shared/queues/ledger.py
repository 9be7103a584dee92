"""The protocol between the owner of a queue or a topic's log, and the nodes that put and take. It reads no clock.

A node has one `Request` under way at a time, with everything that has gathered since the last one. The owner commits
it in one write. The owner stores an `Account` for each incarnation of a node, which makes requests safe to repeat, also
to a new owner:

* Puts are numbered, so each is added once.
* A request lists what its node holds. Anything else on the account was in a lost reply, and goes back.
* A result counts only if the item is on the sender's account. The account ends when the view drops the incarnation,
  so a late result changes nothing. Time alone takes nothing away.
* A node may close its account if all its requests were answered, so that none can arrive late or be repeated.

Takers ask within a *lane*: a queue's lane is the taker's number of tries, and a log's is a cursor or a position.

Owners and nodes of earlier releases read the same requests and items, and accept no further fields in them. What is new
therefore goes into items of its own, into the head, or into `Ledger.operations`.
"""

from __future__ import annotations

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

Lane = Any

BATCH, BATCH_BYTES = 512, 1 << 20
"""The number of values, and of their bytes, at which a request or a reply is full."""

_ACCOUNT = "z"
"""The key prefix of accounts. They sort last, so that loading them reads nothing else."""

CHECK = 4.0
"""Seconds without a write after which an owner looks whether a node outside its view has written the row."""

SHIFT_MIN, CLOCKS_APART = 60.0, 5.0
"""Seconds that a ledger's clock must lead the wall clock for that to be stored. Right clocks differ by less."""

POSTPONED = "postponed: "
"""How the error of a result begins if the taker has not tried the item. That is not counted as a try."""


class Request(NamedTuple):
    """A node's batch of operations for the owner.

    Attributes:
        number: Grows with each request of the node.
        is_retry: Whether an earlier request is unanswered, and may still arrive.
        puts: The number and the entry of each put, in order.
        results: The key of each finished taking, with None if it is done, or else its error and backoff in seconds.
        held: The keys of the takings that the node has, including those in `results`.
        wants: Each lane with its number of waiting takers.
    """

    number: int
    is_retry: bool
    puts: list[tuple[int, Any]]
    results: list[tuple[str, tuple[str, float] | None]]
    held: list[str]
    wants: list[tuple[Lane, int]]


class Grant(NamedTuple):
    """The entries handed to one consumer.

    Attributes:
        key: Names the taking. Empty if nothing is held, as for a reader without a cursor.
        values: The encoded values; exactly one if something is held.
        tries: The failed tries so far.
        missed: The messages before these that expired unread.
    """

    key: str
    values: list[bytes]
    tries: int = 0
    missed: int = 0


class Response(NamedTuple):
    """The owner's reply to a `Request`.

    Attributes:
        last_put: The puts up to this number are stored. Later ones found no room.
        grants: Each grant with its lane.
        wait: Seconds until time alone may give the node's remaining takers something.
    """

    last_put: int
    grants: list[tuple[Lane, Grant]]
    wait: float


@dataclass(slots=True)
class Account:
    """A node's latest request and put, and the lane of each key that it holds."""

    number: int = 0
    last_put: int = 0
    held: dict[str, Lane] = field(default_factory=dict[str, Lane])


class Ledger(ABC):
    """An owner's decisions, made as changes to its `Items`. After an error it must be discarded and loaded anew."""

    def __init__(self, items: Items) -> None:
        self.items = items
        self.head = items.head
        self.accounts: dict[str, Account] = {}
        self.now: float = self.head.get("clock", 0.0)
        """Unix time, shifted so that it neither goes back nor stands still with the wall clock; see `_move_clock`."""
        self.operations: dict[str, Callable[..., Awaitable[Any]]] = {
            "close": self._close,
            "leaving": self._note_leaving,
        }
        """What `Session.operate` can ask for, by name."""
        self.step = 0.0
        """The seconds by which the last `advance` has changed the stored shift."""
        self._is_new = True
        self._stored_accounts: set[str] = set()
        self._checked = math.inf
        self._checked_version: int | None = None

    @property
    def expires(self) -> float:
        """When the next stored thing expires."""
        return float(self.head.get("expires", math.inf))

    async def load(self) -> None:
        """Read the accounts."""
        self.accounts = await self._read_accounts()
        self._stored_accounts = set(self.accounts)

    async def _read_accounts(self) -> dict[str, Account]:
        return {key[1:]: Account(*decode(value)) async for page in self.items.pages(_ACCOUNT) for key, value in page}

    async def advance(self, now: float, members: Collection[str] | None, elapsed: float = 0.0) -> None:
        """Follow the clock and the view: delete a page of what has expired, and take back what lost nodes held.

        Args:
            now: The Unix time.
            members: The senders of the view, or None to leave all accounts as they are.
            elapsed: The seconds since the last call, by a clock that is never set.
        """
        self._move_clock(now, elapsed)
        if self.expires <= self.now:
            self.head["expires"] = await self._expire()
        if members is None:
            return
        await self._check_ownership()
        leaving: list[str] = self.head.pop("leaving", [])
        for sender in [sender for sender in self.accounts if sender not in members]:
            self.items.set(_ACCOUNT + sender, None)
            self._stored_accounts.discard(sender)
            held = self.accounts.pop(sender).held
            error = f"node {sender.rpartition(' ')[0]} was lost while it held this"
            for key, lane in held.items():
                if sender in leaving:
                    await self._give_back(key, lane, None)
                else:
                    await self._lose(key, lane, error, is_alone=len(held) == 1)
        if leaving := [sender for sender in leaving if sender in members]:
            self.head["leaving"] = leaving

    def _move_clock(self, wall_time: float, elapsed: float) -> None:
        """Move the clock on by the time that has passed, or to the wall clock if that is later.

        The clock's lead is its *shift*. A large one is stored, so that the next owner counts the time in between.
        That owner drops it if its wall clock has reached the stored clock: the wall clock that was behind was the wrong
        one then, and adding the shift would delete what has not expired. To tell the two apart, the stored clock is
        kept recent.
        """
        stored: float = self.head.get("shift", 0.0)
        is_shifted = self._is_new and wall_time < self.now - CLOCKS_APART
        self.now = max(self.now + elapsed, wall_time + stored if is_shifted else wall_time)
        self._is_new = False
        shift = self.now - wall_time if self.now - wall_time > SHIFT_MIN else 0.0
        self.step = shift - stored if abs(shift - stored) > CLOCKS_APART else 0.0
        if self.step or (shift and self.now - self.head.get("clock", 0.0) > shift / 2):
            self.head["shift"] = shift
            self.items.set(_ACCOUNT, None)  # forces a write

    async def _check_ownership(self) -> None:
        """Force a write if another owner has changed the accounts. Only a write is fenced, and so reloads the row."""
        if self.now - self._checked > CHECK:
            version = await self.items.version()  # which costs no request for each ledger
            may_differ = version is None or version != self._checked_version
            if may_differ and (await self._read_accounts()).keys() != self._stored_accounts:
                self.items.set(_ACCOUNT, None)
            self._checked = self.now
            self._checked_version = version
        self._checked = min(self._checked, self.now)

    async def _note_leaving(self, sender: str) -> None:
        """Have whatever a node still holds at its end go back without counting a try."""
        self.head["leaving"] = sorted({*self.head.get("leaving", ()), sender})

    async def _close(self, sender: str, number: int) -> None:
        """Remove a node's account, unless it holds something or was used after the node drew `number`."""
        if (account := self.accounts.get(sender)) is not None and account.number < number and not account.held:
            del self.accounts[sender]
            self._stored_accounts.discard(sender)
            self.items.set(_ACCOUNT + sender, None)

    async def commit(self) -> None:
        """Write the changes."""
        if self.items.changes:
            self.head["clock"] = self._checked = self.now
            await self.items.commit()

    async def add(self, entry: Any) -> bool:
        """Add an entry that no account numbers, and return whether there was room."""
        return bool(await self._add([entry]))

    async def exchange(self, sender: str, request: Request) -> Response | None:
        """Apply a member's request. Return None if a later one has overtaken it."""
        account = self.accounts.setdefault(sender, Account())
        if request.number <= account.number:
            return None
        account.number = request.number
        before = account.last_put, list(account.held)
        await self._record_results(account, request)
        puts = [put for put in request.puts if put[0] > account.last_put]
        if puts and (added := await self._add([entry for _, entry in puts])):
            account.last_put = puts[added - 1][0]
        grants = await self._grant(account, request.wants)
        if request.is_retry or self.items.changes or before != (account.last_put, list(account.held)):
            self._save_account(sender)
            self.head["clock"] = self.now
        due = min((self.due(lane, account.held) for lane, _ in request.wants), default=math.inf)
        return Response(account.last_put, grants, due - self.now)

    def _save_account(self, sender: str) -> None:
        account = self.accounts[sender]
        self.items.set(_ACCOUNT + sender, encode([account.number, account.last_put, account.held]))
        self._stored_accounts.add(sender)

    def _revoke(self, keys: Collection[str]) -> None:
        """Take keys off the accounts, so that their holders' results change nothing."""
        for sender, account in self.accounts.items():
            if revoked := [key for key in keys if key in account.held]:
                for key in revoked:
                    del account.held[key]
                self._save_account(sender)

    async def _record_results(self, account: Account, request: Request) -> None:
        for key, failure in request.results:
            if key in account.held:
                lane = account.held.pop(key)
                await (self._done(key, lane) if failure is None else self._give_back(key, lane, failure))
        for key in sorted(account.held.keys() - request.held):
            await self._give_back(key, account.held.pop(key), None)

    async def _grant(self, account: Account, wants: list[tuple[Lane, int]]) -> list[tuple[Lane, Grant]]:
        grants: list[tuple[Lane, Grant]] = []
        size = 0
        for lane, count in wants:
            for _ in range(min(count, BATCH)):
                if size >= BATCH_BYTES or (grant := await self._take(lane, account.held)) is None:
                    break
                if grant.key:
                    account.held[grant.key] = lane
                grants.append((lane, grant))
                size += sum(map(len, grant.values))
        return grants

    def has_room(self, entry: Any) -> bool:
        """Return whether a put would be accepted now."""
        return True

    @abstractmethod
    def due(self, lane: Lane, held: Collection[str] = ()) -> float:
        """Return when the lane may have something for a node that holds `held`. It may be too early, never late."""

    @abstractmethod
    async def command(self, command: str, argument: Any) -> Any:
        """Carry out an operation other than putting and taking."""

    @abstractmethod
    async def _add(self, entries: list[Any]) -> int:
        """Add entries until there is no room; return how many were accepted."""

    @abstractmethod
    async def _take(self, lane: Lane, held: Collection[str]) -> Grant | None:
        """Return what the lane's next taker gets, if anything, on a node that holds `held`."""

    @abstractmethod
    async def _done(self, key: str, lane: Lane) -> None:
        """Finish a taking."""

    @abstractmethod
    async def _give_back(self, key: str, lane: Lane, failure: tuple[str, float] | None) -> None:
        """Undo a taking. With a `failure`, the try is counted."""

    async def _lose(self, key: str, lane: Lane, error: str, *, is_alone: bool) -> None:
        """Undo a taking of a lost node. `is_alone` says that the node held nothing else of this ledger."""
        await self._give_back(key, lane, (error, 0.0))

    @abstractmethod
    async def _expire(self) -> float:
        """Delete up to a page of what has expired, and return the new value of `expires`."""
