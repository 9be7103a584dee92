"""Idempotency keys: a retried call gets the first reply, and the handler does not run again.

Each activation caches its last `REMEMBERED_MAX` replies; a durable actor also stores them with its state. The first
call runs with a `IdempotentCall` as its sink, and duplicates that arrive meanwhile wait for it. Exceptions are not
cached.

Clients choose both keys and actors, so their replies have a second limit. These replies are cached in encoded form and
counted in bytes per credential and node. Above `CLIENT_BYTES_MAX` that credential's oldest reply is evicted, whichever
actor holds it. So one client cannot use up the bytes of another.
"""

from __future__ import annotations

from collections import OrderedDict
from collections.abc import Callable
from typing import TYPE_CHECKING, Any, cast
from weakref import WeakKeyDictionary, ref

from ringcast.clock import monotonic
from ringcast.errors import NOT_SENT, CallError, CodecError, WrongArguments

from ....actors.turn import STEP_ASK
from .envelope import ClientSink, Envelope, Sealer, Sink
from .retried_arguments import is_retry

if TYPE_CHECKING:
    from ...codec.codec import Codec
    from ..cell import Cell

REPLY_TTL = 24 * 3600.0
"""Seconds that a reply is remembered."""

REMEMBERED_MAX = 4096
"""Replies that one activation remembers."""

EVICTION_CHECKS = 16
"""The most keys that one call looks at to make room. Later calls continue from there."""

CLIENT_BYTES_MAX = 16 << 20
"""Bytes of replies that one node remembers for the clients of one credential; the latest is kept in any case."""

OTHER_ARGUMENTS = (
    "this idempotency key was used with other arguments. Only a different request takes a new key. If this is a retry "
    "whose arguments a release has changed, the first call counts, and a new key would run it twice"
)

_ENTRY_OVERHEAD = 1000
"""Estimated bytes of overhead per cached reply: its key and its bookkeeping."""


class _Sealed(bytes):
    """An encoded reply to a client."""


class _ClientReplies:
    """The replies that one node caches for one credential, oldest first."""

    def __init__(self) -> None:
        self._size = 0
        self._sizes: dict[ref[IdempotentCall], int] = {}

    def add(self, one: IdempotentCall, size: int) -> None:
        """Count a reply, and evict the oldest replies while the total exceeds the limit."""
        self._sizes[ref(one, self._remove)] = size
        self._size += size
        while self._size > CLIENT_BYTES_MAX and len(self._sizes) > 1:
            oldest = next(iter(self._sizes))
            if (found := oldest()) is not None:
                found.forget()
            self._remove(oldest)

    def _remove(self, one: ref[IdempotentCall]) -> None:
        """Stop counting a reply that was evicted, or whose activation has ended."""
        self._size -= self._sizes.pop(one, 0)


_of_clients: WeakKeyDictionary[Sealer, dict[str, _ClientReplies]] = WeakKeyDictionary()
"""The cached replies by node (each node has its own sealer), then by credential name."""


class IdempotentCall:
    """The single execution of a call with an idempotency key, and the `Sink` for its reply."""

    __slots__ = (
        "__weakref__",
        "_cache",
        "_dismissed",
        "_keep",
        "_place",
        "_value",
        "_waiting",
        "arguments",
        "expires",
        "is_done",
        "key",
        "peer",
    )

    def __init__(
        self,
        cache: OrderedDict[tuple[str, str], IdempotentCall],
        place: tuple[str, str],
        arguments: bytes,
        sink: Sink,
        number: int,
        keep: Callable[[Any], Any],
    ) -> None:
        """Register the first caller.

        Args:
            cache: The calls that the activation remembers, oldest reply first.
            place: The key in `cache`: the handler's name and the idempotency key.
            arguments: The digest of the call's arguments, which tells a retry from a reused key.
            sink: The first caller's sink.
            number: The first caller's call number.
            keep: Copies the reply, so that the actor cannot change it afterwards.
        """
        self._cache, self._place, self.key = cache, place, place[1]
        self.arguments = _arguments_digest(arguments, sink)
        self.peer = sink.peer
        self.is_done = False
        self.expires = monotonic() + REPLY_TTL
        self._value: Any = None
        self._waiting = [(sink, number)]
        self._dismissed: list[tuple[Sink, int]] = []
        self._keep = keep

    def move_to(self, cache: OrderedDict[tuple[str, str], IdempotentCall]) -> None:
        """Enter a call that has not run yet into the cache of the activation that takes it over."""
        self._cache = cache
        cache.setdefault(self._place, self)

    def forget(self) -> None:
        """Remove the key from the cache."""
        if self._cache.get(self._place) is self:
            del self._cache[self._place]

    def join(self, arguments: bytes, envelope: Envelope, actor: str, codec: Codec) -> None:
        """Answer a duplicate from memory, or have it wait for the first."""
        method, sink, number = envelope.message.name, envelope.sink, envelope.number
        assert sink is not None, "only an ask has a key"
        is_same = _arguments_digest(arguments, sink) == self.arguments or is_step_ask(envelope)
        if not is_same and not is_retry(self.arguments, envelope, codec):
            what = f"{actor}.{method}: {OTHER_ARGUMENTS}"
            sink.fail(number, WrongArguments(what, certainty=NOT_SENT, actor=actor, method=method))
        elif self.is_done:
            self._answer(sink, number, self._value)
        else:
            self._waiting.append((sink, number))

    @property
    def first(self) -> Sink | None:
        """The sink of the first caller; None once the call has finished."""
        return self._waiting[0][0] if self._waiting else None

    def waiting(self) -> list[tuple[Sink, int]]:
        """Return the sink and call number of each waiting caller."""
        return [one for one in self._waiting if one not in self._dismissed]

    def dismiss(self, sink: Sink, number: int) -> None:
        """Exclude a waiting caller from the reply. `first` is not affected."""
        self._dismissed.append((sink, number))

    def reply(self, number: int, value: Any) -> None:
        """Cache the reply and send it to all waiting callers."""
        self.is_done = True
        if self._place in self._cache:
            self._cache.move_to_end(self._place)
        first = self.first
        try:
            if isinstance(first, ClientSink):
                self._value = value = _Sealed(first.seals.seal(value))
                names = _of_clients.setdefault(first.seals, {})
                names.setdefault(first.caller.name, _ClientReplies()).add(self, len(value) + _ENTRY_OVERHEAD)
            else:
                self._value = self._keep(value)
        except CodecError:
            self.forget()  # the reply cannot be encoded; each sink reports that below
        waiting, self._waiting = self.waiting(), []
        for sink, waiter in waiting:
            self._answer(sink, waiter, value)

    def _answer(self, sink: Sink, number: int, value: Any) -> None:
        if not isinstance(value, _Sealed):
            sink.reply(number, value)
        elif isinstance(sink, ClientSink):
            sink.inner.reply(number, bytes(value))
        else:  # a member used a key with the prefix of client keys
            sink.fail(number, CallError("this idempotency key is a client's; take another one", certainty=NOT_SENT))

    def fail(self, number: int, error: BaseException) -> None:
        """Remove the key and send the error to all waiting callers."""
        self.forget()
        waiting, self._waiting = self.waiting(), []
        for sink, waiter in waiting:
            sink.fail(waiter, error)

    def item(self, number: int, value: Any) -> None:
        """Raise `AssertionError`: streams cannot have idempotency keys."""
        raise AssertionError("a stream takes no idempotency key")

    def end(self, number: int) -> None:
        """Raise `AssertionError`: streams cannot have idempotency keys."""
        raise AssertionError("a stream takes no idempotency key")


def is_step_ask(envelope: Envelope) -> bool:
    """Return whether an ask is a step of a run. Its key alone finds its call, whatever the arguments are now."""
    return len(envelope.chain) == 1 and envelope.chain[0][0] == STEP_ASK


def make_room(remembered: OrderedDict[tuple[str, str], IdempotentCall]) -> None:
    """Evict the oldest replies to make room for one more. Running calls are kept."""
    for _ in range(EVICTION_CHECKS):
        if len(remembered) < REMEMBERED_MAX:
            return
        place, oldest = remembered.popitem(last=False)
        if not oldest.is_done:
            remembered[place] = oldest


def forget_replies(remembered: OrderedDict[tuple[str, str], IdempotentCall] | None) -> None:
    """Forget the replies of an activation that ends. The keys of waiting calls stay, for the next activation."""
    if remembered:
        waiting = [(place, one) for place, one in remembered.items() if not one.is_done]
        remembered.clear()
        remembered.update(waiting)


def _arguments_digest(arguments: bytes, sink: Sink) -> bytes:
    """Return the digest of a call's arguments; for a client, the digest of the bytes that it sent."""
    return sink.arguments or arguments if isinstance(sink, ClientSink) else arguments


def apply_key(cell: Cell, envelope: Envelope, once: str | None, codec: Codec) -> bool:
    """Apply a call's idempotency key `once`; return whether an earlier call answers it, so that it must not run."""
    sink = envelope.sink
    if sink is None or (once is None and type(sink) is not IdempotentCall):
        return False
    if cell.remembered is None:
        cell.remembered = OrderedDict()
    remembered = cell.remembered
    if once is None:  # the call has waited in the mailbox of an earlier cell
        cast("IdempotentCall", sink).move_to(remembered)
        return False
    place = (envelope.message.name, once)
    # A digest is enough to tell a retry from a reused key, and a client's arguments may be large.
    arguments = codec.digest([list(envelope.args), envelope.kwargs or {}])
    known = remembered.get(place)
    if known is not None and known.expires > monotonic():
        known.join(arguments, envelope, cell.name, codec)
        return True
    make_room(remembered)
    envelope.sink = remembered[place] = IdempotentCall(remembered, place, arguments, sink, envelope.number, codec.copy)
    return False


def callers_of(envelope: Envelope) -> list[tuple[Sink, int]]:
    """Return the sink and the number of each call that waits for a message's reply."""
    if isinstance(sink := envelope.sink, IdempotentCall):
        return sink.waiting()
    return [] if sink is None else [(sink, envelope.number)]
