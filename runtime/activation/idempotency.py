"""Idempotency keys: a retry of a call gets the first reply, and the handler does not run again.

Remembered per activation (a durable actor remembers with its state). The first call runs with a
`Remembered` as its sink; duplicates that arrive meanwhile wait for it. Exceptions are not
remembered. There is an end to what an activation remembers: of more than `REMEMBERED_MAX` replies the
oldest is forgotten.

Clients choose keys, too, and which actors to send them to. What is remembered for them is kept as it was sent,
sealed, and counted in bytes for each credential: of more than `CLIENT_BYTES_MAX` on one node the oldest is
forgotten, whichever actor's it is. So no client makes a node forget what it remembers for another one's.
"""

from __future__ import annotations

from collections.abc import Callable
from time import monotonic
from typing import Any
from weakref import WeakKeyDictionary, ref

from ringcast.errors import NOT_SENT, CallError, CodecError

from .envelope import ClientSink, Sealer, Sink

KEEP = 24 * 3600.0
"""Seconds that a reply is remembered."""

REMEMBERED_MAX = 4096
"""Replies that one activation remembers."""

CLIENT_BYTES_MAX = 16 << 20
"""Bytes of replies that one node remembers for the clients of one credential; the latest is kept in any case."""

_AROUND = 1000
"""Bytes that a reply takes beside its own: its key, and what stands for it."""


class _Sealed(bytes):
    """A reply to a client as it travels."""


class _Kept:
    """The replies that one node remembers for clients of one name, the oldest first."""

    def __init__(self) -> None:
        self._size = 0
        self._sizes: dict[ref[Remembered], int] = {}

    def add(self, one: Remembered, size: int) -> None:
        """Count one, and have the oldest forgotten as long as they are too many bytes."""
        self._sizes[ref(one, self._remove)] = size
        self._size += size
        while self._size > CLIENT_BYTES_MAX and len(self._sizes) > 1:
            oldest = next(iter(self._sizes))
            if (found := oldest()) is not None:
                found.forget()
            self._remove(oldest)

    def _remove(self, one: ref[Remembered]) -> None:
        """Count one no more: it was forgotten, or its activation has ended."""
        self._size -= self._sizes.pop(one, 0)


_of_clients: WeakKeyDictionary[Sealer, dict[str, _Kept]] = WeakKeyDictionary()
"""By node, which each has its own seals, and by the credential's name."""


class Remembered:
    """The one run of a call with an idempotency key; a `Sink` for its answer."""

    __slots__ = (
        "__weakref__",
        "_dismissed",
        "_keep",
        "_value",
        "_waiting",
        "arguments",
        "expires",
        "forget",
        "is_done",
        "key",
        "peer",
    )

    def __init__(
        self,
        key: str,
        arguments: bytes,
        sink: Sink,
        number: int,
        keep: Callable[[Any], Any],
        forget: Callable[[], object],
    ) -> None:
        """Run for the first caller, a digest of whose arguments is kept to tell a retry from a mistake.

        Args:
            key: The idempotency key.
            arguments: The digest of the first caller's.
            sink: Where the first caller's answer goes.
            number: The first caller's call.
            keep: Returns a copy of the reply, which the actor cannot change afterwards.
            forget: Removes the key.
        """
        self.key = key
        self.arguments = _as_they_came(arguments, sink)
        self.peer = sink.peer
        self.is_done = False
        self.expires = monotonic() + KEEP
        self._value: Any = None
        self._waiting = [(sink, number)]
        self._dismissed: list[tuple[Sink, int]] = []
        self._keep = keep
        self.forget = forget

    def join(self, arguments: bytes, sink: Sink, number: int, actor: str, method: str) -> None:
        """Answer a duplicate from memory, or have it wait for the first."""
        if _as_they_came(arguments, sink) != self.arguments:
            what = f"{actor}.{method}: this idempotency key was used with other arguments; take a new key"
            sink.fail(number, CallError(what, certainty=NOT_SENT, actor=actor, method=method))
        elif self.is_done:
            self._answer(sink, number, self._value)
        else:
            self._waiting.append((sink, number))

    @property
    def first(self) -> Sink | None:
        """Who asked first, and has the handler run; None once it is done."""
        return self._waiting[0][0] if self._waiting else None

    def waiting(self) -> list[tuple[Sink, int]]:
        """Return who waits for the answer, and under which number."""
        return [one for one in self._waiting if one not in self._dismissed]

    def dismiss(self, sink: Sink, number: int) -> None:
        """Give no answer to one who waits; it stays known who has asked first."""
        self._dismissed.append((sink, number))

    def reply(self, number: int, value: Any) -> None:
        """Remember the reply, and answer all who wait for it."""
        self.is_done = True
        first = self.first
        try:
            if isinstance(first, ClientSink):
                self._value = value = _Sealed(first.seals.seal(value))
                names = _of_clients.setdefault(first.seals, {})
                names.setdefault(first.caller.name, _Kept()).add(self, len(value) + _AROUND)
            else:
                self._value = self._keep(value)
        except CodecError:
            self.forget()  # it cannot travel, as those who wait for it are told below
        waiting, self._waiting = self.waiting(), []
        for sink, waiter in waiting:
            self._answer(sink, waiter, value)

    def _answer(self, sink: Sink, number: int, value: Any) -> None:
        if not isinstance(value, _Sealed):
            sink.reply(number, value)
        elif isinstance(sink, ClientSink):
            sink.inner.reply(number, bytes(value))
        else:  # a key that begins as those of clients do
            sink.fail(number, CallError("this idempotency key is a client's; take another one", certainty=NOT_SENT))

    def fail(self, number: int, error: BaseException) -> None:
        """Forget the key, and give the error to all who wait."""
        self.forget()
        waiting, self._waiting = self.waiting(), []
        for sink, waiter in waiting:
            sink.fail(waiter, error)

    def item(self, number: int, value: Any) -> None:
        """Refuse: a stream has no one reply to remember."""
        raise AssertionError("a stream takes no idempotency key")

    def end(self, number: int) -> None:
        """Refuse: see `item`."""
        raise AssertionError("a stream takes no idempotency key")


def make_room(remembered: dict[tuple[str, str], Remembered]) -> None:
    """Forget the oldest replies, so that one more may be remembered; calls that still run are kept."""
    while len(remembered) >= REMEMBERED_MAX:
        oldest = next((place for place, one in remembered.items() if one.is_done), None)
        if oldest is None:
            return
        del remembered[oldest]


def _as_they_came(arguments: bytes, sink: Sink) -> bytes:
    """Return the digest that tells a retry from a mistake: a client's is of what it has sent."""
    return sink.arguments or arguments if isinstance(sink, ClientSink) else arguments
