"""Idempotency keys: a retried call gets the first reply, and the handler does not run again.

Each activation caches its last `REMEMBERED_MAX` replies; a durable actor also stores them with its state. The first
call runs with an `IdempotentCall` as its reply target, and duplicates that arrive meanwhile wait for it. Exceptions are
not cached.

Clients choose both keys and actors, so their replies have a second limit. These replies are cached in encoded form and
counted in bytes per credential and node. Above `CLIENT_BYTES_MAX` that credential's oldest reply is evicted, whichever
actor holds it. So one client cannot use up the bytes of another.

A caller is *dismissed* if it must no longer get the reply that it waits for. A parameter `once` holds an idempotency
key.
"""

import weakref
from collections import OrderedDict
from collections.abc import Callable
from typing import TYPE_CHECKING, Any, cast

from ringcast._error_phrases import KEY_REUSED
from ringcast._timing.clock import monotonic
from ringcast.errors import NOT_SENT, CallError, CodecError, WrongArguments

from ....actors.patience import AUTOMATIC_KEY, FIRST_ATTEMPT
from ....actors.turn import STEP_ASK
from .envelope import ClientReplyTarget, Envelope, ReplyTarget, Sealer
from .retried_arguments import is_retry

if TYPE_CHECKING:
    from ...codec.codec import Codec
    from ..cell import Cell

REPLY_TTL = 24 * 3600.0
"""Seconds that a reply is remembered."""

REMEMBERED_MAX = 4096
"""Replies that one activation remembers."""

EVICTION_CHECKS = 16
"""The most entries that one call examines to make room. Later calls continue from there."""

CLIENT_BYTES_MAX = 16 << 20
"""Bytes of replies that one node remembers for the clients of one credential; the latest stays in any case."""

OTHER_ARGUMENTS = (
    f"this {KEY_REUSED} with other arguments. Only a different request takes a new key. If this is a retry "
    "whose arguments a release has changed, the first call counts, and a new key would run it twice"
)

_ENTRY_OVERHEAD = 1000
"""Estimated bytes of overhead per cached reply: its key and its bookkeeping."""

type ReplyCache = OrderedDict[tuple[str, str], IdempotentCall]
"""The keyed calls of one activation by handler name and idempotency key, oldest reply first."""


def apply_key(cell: Cell, envelope: Envelope, once: str | None, codec: Codec) -> bool:
    """Look up an ask's idempotency key `once` in its actor's cache, before the ask is queued.

    For the first call with a key, the envelope's reply target is replaced by an `IdempotentCall`, which caches the
    reply.

    Returns:
        Whether the ask is a duplicate. It then gets its answer from the first call, and must not be queued.
    """
    reply_to = envelope.reply_to
    if reply_to is None or (once is None and type(reply_to) is not IdempotentCall):
        return False
    if cell.remembered is None:
        cell.remembered = OrderedDict()
    cache = cell.remembered
    if once is None:  # the call got its reply target in the mailbox of an earlier cell, and is being redelivered
        cast("IdempotentCall", reply_to).move_to(cache)
        return False

    is_first_attempt = once.startswith(AUTOMATIC_KEY) and once.endswith(FIRST_ATTEMPT)
    if is_first_attempt:
        once = once.removesuffix(FIRST_ATTEMPT)
    cache_key = (envelope.message.name, once)
    # A digest is enough to tell a retry from a reused key, and a client's arguments may be large.
    digest = codec.digest([list(envelope.args), envelope.kwargs or {}])
    first_call = cache.get(cache_key)
    if first_call is not None and first_call.expires > monotonic():
        first_call.join(digest, envelope, cell.name, codec)
        return True
    make_room(cache)
    first_call = IdempotentCall(cache, cache_key, digest, reply_to, envelope.number, codec.copy)
    first_call.is_first_attempt = is_first_attempt
    cache[cache_key] = first_call
    envelope.reply_to = first_call
    return False


def other_arguments(key: str) -> str:
    """Return why a call is refused whose key was first used with other arguments."""
    if not key.startswith(AUTOMATIC_KEY):
        return OTHER_ARGUMENTS
    return (
        "the calling handler runs again, because the machine with the store was away, and has made this call before "
        "with other arguments. That call counts: check the actor's state before you call it again"
    )


def make_room(cache: ReplyCache) -> None:
    """Evict the oldest replies to make room for one more. A call that has not ended moves to the back instead."""
    for _ in range(EVICTION_CHECKS):
        if len(cache) < REMEMBERED_MAX:
            return
        cache_key, oldest = cache.popitem(last=False)
        if not oldest.is_done:
            cache[cache_key] = oldest


def forget_replies(cache: ReplyCache | None) -> None:
    """Forget the replies of an activation that ends. The keys of waiting calls stay, for the next activation."""
    if cache:
        waiting = [(cache_key, call) for cache_key, call in cache.items() if not call.is_done]
        cache.clear()
        cache.update(waiting)


def callers_of(envelope: Envelope) -> list[tuple[ReplyTarget, int]]:
    """Return the reply target and the number of each call that waits for a message's reply, duplicates included."""
    reply_to = envelope.reply_to
    if isinstance(reply_to, IdempotentCall):
        return reply_to.waiting()
    return [] if reply_to is None else [(reply_to, envelope.number)]


def automatic_call_of(cache: ReplyCache, reply_to: ReplyTarget, number: int) -> IdempotentCall | None:
    """Return the call with an automatic key for which only this caller waits, if there is one."""
    for (_, key), call in cache.items():
        if key.startswith(AUTOMATIC_KEY) and call.waiting() == [(reply_to, number)]:
            return call
    return None


def is_step_ask(envelope: Envelope) -> bool:
    """Return whether an ask is a step of a workflow. Its key alone finds its call, whatever the arguments are now."""
    # The chain usually lists the turns that wait for an ask. A step's has one entry, with `STEP_ASK` as its class.
    if len(envelope.chain) != 1:
        return False
    class_name, _, _, _ = envelope.chain[0]
    return class_name == STEP_ASK


class IdempotentCall:
    """The single execution of a call with an idempotency key. As the turn's reply target, it answers all duplicates.

    Attributes:
        key: The idempotency key.
        arguments: The digest of the first call's arguments.
        peer: The id of the first caller's node.
        is_done: Whether the handler has returned, so that duplicates are answered at once.
        is_first_attempt: Whether the key is automatic, and certainly has no stored reply yet.
        expires: The monotonic time after which the key counts as unused.
    """

    __slots__ = (
        "__weakref__",
        "_cache",
        "_cache_key",
        "_copy",
        "_dismissed",
        "_nested_calls",
        "_value",
        "_waiting",
        "arguments",
        "expires",
        "is_done",
        "is_first_attempt",
        "key",
        "peer",
    )

    def __init__(
        self,
        cache: ReplyCache,
        cache_key: tuple[str, str],
        arguments: bytes,
        reply_to: ReplyTarget,
        number: int,
        copy: Callable[[Any], Any],
    ) -> None:
        """Register the first caller.

        Args:
            cache: The cache of the activation.
            cache_key: The handler's name and the idempotency key.
            arguments: The digest of the call's arguments, which tells a retry from a reused key.
            reply_to: The first caller's reply target.
            number: The first caller's call number.
            copy: Copies the reply, so that the actor cannot change it afterwards.
        """
        self._cache = cache
        self._cache_key = cache_key
        _, self.key = cache_key
        self.arguments = _arguments_digest(arguments, reply_to)
        self.peer = reply_to.peer
        self.is_done = False
        self.is_first_attempt = False
        self._nested_calls: dict[str, int] | None = None
        self.expires = monotonic() + REPLY_TTL
        self._value: Any = None
        self._waiting = [(reply_to, number)]
        self._dismissed: list[tuple[ReplyTarget, int]] = []
        self._copy = copy

    def move_to(self, cache: ReplyCache) -> None:
        """Enter a call that has not run yet into the cache of the activation that takes it over."""
        self._cache = cache
        cache.setdefault(self._cache_key, self)
        self.is_first_attempt = False  # A later attempt may have overtaken it.

    def count_nested_call(self, callee: str) -> int:
        """Count a call that the handler makes, and return how many it has made to that callee, this one included."""
        if self._nested_calls is None:
            self._nested_calls = {}
        count = self._nested_calls[callee] = self._nested_calls.get(callee, 0) + 1
        return count

    def forget(self) -> None:
        """Remove this call from the cache, unless a later call has taken its key."""
        if self._cache.get(self._cache_key) is self:
            del self._cache[self._cache_key]

    # ---- the callers -----------------------------------------------------------------------------

    def join(self, arguments: bytes, envelope: Envelope, actor: str, codec: Codec) -> None:
        """Answer a duplicate from memory, or have it wait for the first call. Refuse it if its arguments differ.

        Args:
            arguments: The digest of the duplicate's arguments.
            envelope: The duplicate.
            actor: The actor's name, for the error.
            codec: The node's codec.
        """
        reply_to = envelope.reply_to
        number = envelope.number
        assert reply_to is not None, "only an ask has a key"
        is_same_call = (
            _arguments_digest(arguments, reply_to) == self.arguments
            or is_step_ask(envelope)
            or is_retry(self.arguments, envelope, codec)  # a deployment has added fields with defaults
        )
        if not is_same_call:
            method = envelope.message.name
            what = f"{actor}.{method}: {other_arguments(self.key)}"
            reply_to.fail(number, WrongArguments(what, certainty=NOT_SENT, actor=actor, method=method))
        elif self.is_done:
            self._answer(reply_to, number, self._value)
        else:
            self._waiting.append((reply_to, number))

    @property
    def first(self) -> ReplyTarget | None:
        """The reply target of the first caller; None once the call has finished."""
        if not self._waiting:
            return None
        reply_to, _ = self._waiting[0]
        return reply_to

    def waiting(self) -> list[tuple[ReplyTarget, int]]:
        """Return the reply target and the call number of each caller that still wants the reply."""
        return [caller for caller in self._waiting if caller not in self._dismissed]

    def dismiss(self, reply_to: ReplyTarget, number: int) -> None:
        """Exclude a waiting caller from the reply. `first` is not affected."""
        self._dismissed.append((reply_to, number))

    # ---- as a reply target -----------------------------------------------------------------------

    def reply(self, number: int, value: Any) -> None:
        """Cache the reply and send it to all waiting callers."""
        self.is_done = True
        if self._cache_key in self._cache:
            self._cache.move_to_end(self._cache_key)
        first = self.first
        try:
            if isinstance(first, ClientReplyTarget):
                value = _SealedReply(first.seals.seal(value))
                self._value = value
                _client_replies_of(first).add(self, len(value) + _ENTRY_OVERHEAD)
            elif self.key.startswith(AUTOMATIC_KEY):  # Hardly any is repeated, and the store has what that needs.
                self.forget()
            else:
                self._value = self._copy(value)
        except CodecError:
            self.forget()  # the reply cannot be encoded; each reply target reports that below
        callers = self.waiting()
        self._waiting = []
        for reply_to, call_number in callers:
            self._answer(reply_to, call_number, value)

    def _answer(self, reply_to: ReplyTarget, number: int, value: Any) -> None:
        """Send a reply to one caller. One that was encoded for a client can only go to a client."""
        if not isinstance(value, _SealedReply):
            reply_to.reply(number, value)
        elif isinstance(reply_to, ClientReplyTarget):
            reply_to.inner.reply(number, bytes(value))
        else:  # a member used a key with the prefix of client keys
            reply_to.fail(
                number,
                CallError(
                    "this idempotency key is a client's, and a member cannot reuse it: choose another key",
                    certainty=NOT_SENT,
                ),
            )

    def fail(self, number: int, error: BaseException) -> None:
        """Send the error to all waiting callers, and free the key, so that a retry runs the handler again."""
        self.forget()
        callers = self.waiting()
        self._waiting = []
        for reply_to, call_number in callers:
            reply_to.fail(call_number, error)

    def item(self, number: int, value: Any) -> None:
        """Raise `AssertionError`: streams cannot have idempotency keys."""
        raise AssertionError("a stream takes no idempotency key")

    def end(self, number: int) -> None:
        """Raise `AssertionError`: streams cannot have idempotency keys."""
        raise AssertionError("a stream takes no idempotency key")


def _arguments_digest(arguments: bytes, reply_to: ReplyTarget) -> bytes:
    """Return the digest by which a call is compared: for a client that of the bytes it sent, otherwise `arguments`."""
    if isinstance(reply_to, ClientReplyTarget) and reply_to.arguments:
        return reply_to.arguments
    return arguments


# ---- the limit for clients -----------------------------------------------------------------------


class _SealedReply(bytes):
    """A reply in the encoded form that a client receives."""


class _ClientReplies:
    """Counts the bytes of the replies that one node caches for one credential, across all actors.

    It refers to the calls weakly. So a reply stops counting by itself when its actor evicts it or ends.
    """

    def __init__(self) -> None:
        self._total = 0
        self._sizes: dict[weakref.ref[IdempotentCall], int] = {}
        """The bytes of each reply, oldest first."""

    def add(self, call: IdempotentCall, size: int) -> None:
        """Count a reply, and evict the oldest replies while the total exceeds the limit."""
        self._sizes[weakref.ref(call, self._remove)] = size
        self._total += size
        while self._total > CLIENT_BYTES_MAX and len(self._sizes) > 1:
            oldest = next(iter(self._sizes))
            oldest_call = oldest()
            if oldest_call is not None:
                oldest_call.forget()
            self._remove(oldest)

    def _remove(self, call: weakref.ref[IdempotentCall]) -> None:
        """Stop counting a reply that was evicted, or whose activation has ended."""
        self._total -= self._sizes.pop(call, 0)


_client_replies: weakref.WeakKeyDictionary[Sealer, dict[str, _ClientReplies]] = weakref.WeakKeyDictionary()
"""By node (each node has its own sealer), and then by the name of the credential."""


def _client_replies_of(reply_to: ClientReplyTarget) -> _ClientReplies:
    """Return the count for the credential of a client's call, on the node that runs the call."""
    by_credential = _client_replies.setdefault(reply_to.seals, {})
    return by_credential.setdefault(reply_to.caller.name, _ClientReplies())
