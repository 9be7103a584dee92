"""Authenticated encryption of datagrams: without the cluster's key they cannot be read, forged or replayed.

A sealed datagram is a plaintext header and an AES-256-GCM ciphertext. The tag authenticates both:

    version (1)  key id (4)  start (16)  counter (8)  |  ciphertext  tag (16)

* A *start* identifies one startup of a node: the wall-clock time in milliseconds (6 bytes) and 10 random bytes. The
  random bytes make a start unique; the time only orders the starts.
* Each start has its own key, HKDF-SHA256(gossip key, salt=start). The counter is the nonce. It keeps counting when the
  gossip key changes, so no nonce is reused.
* The recipient's id and incarnation are authenticated but not sent. No other node accepts the datagram, nor does the
  same node after a restart.
* Within one incarnation, a replay `ReplayWindow` per sender accepts each datagram once.

Unauthenticated data is not decoded and leaves no state. The key for an unknown start is derived and tried, and is kept
with a new window only if it opens the datagram.

At most `STARTS_MAX` windows are kept, and only holders of the gossip key can add one. At the limit, the least recently
used window is evicted. To prevent replays after an eviction, the latest start ever evicted is kept as the *floor*: a
start without a window is accepted only if it is later than the floor, as new nodes are. A live node can fall below the
floor if more than `STARTS_MAX` senders are active or its clock was far behind. Its datagrams are then rejected, and it
is probed over TCP.

Gossip keys may change at any time (`use`): the first key seals, and all keys open. The windows are kept, so removing a
key and adding it again does not allow replays.

References:
    NIST SP 800-38D (GCM), section 8.2.1 (deterministic nonces). RFC 5869 (HKDF).
"""

import enum
import struct
from collections import OrderedDict
from collections.abc import Sequence

from cryptography.exceptions import InvalidTag
from cryptography.hazmat.primitives.ciphers.aead import AESGCM
from cryptography.hazmat.primitives.hashes import SHA256
from cryptography.hazmat.primitives.kdf.hkdf import HKDF

VERSION = 1
STARTS_MAX = 4096
"""How many senders' windows are kept, at three kilobytes each."""

START_RANDOM_BYTES = 10
_CLOCK_BYTES = 6
_START_BYTES = _CLOCK_BYTES + START_RANDOM_BYTES
_KEY_ID_BYTES = 4
_KEY_BYTES = 32
_TAG_BYTES = 16

_HEADER = struct.Struct(f">B{_KEY_ID_BYTES}s{_START_BYTES}sQ")
_NONCE = struct.Struct(">4xQ")
_INCARNATION = struct.Struct(">Q")
_COUNTERS = 1 << 64

OVERHEAD_BYTES_MAX = _HEADER.size + _TAG_BYTES
"""How many bytes the seal adds to a datagram."""


WINDOW_SIZE = 1024
"""How far a datagram may lag behind the newest one, counted in the sender's datagrams to all recipients."""

_MASK = (1 << WINDOW_SIZE) - 1


class Unopened(enum.Enum):
    """Why a datagram was not opened."""

    UNSEALED = "not sealed for this incarnation of this node, or damaged"
    FOREIGN_KEY = "sealed with a key that is not among those in use"
    REPLAYED = "opened before, or too old to tell"


class _Sender:
    """The receiver's state for one start of another node: derived keys by gossip key id, and the replay window."""

    __slots__ = ("keys", "window")

    def __init__(self) -> None:
        self.keys: dict[bytes, AESGCM] = {}
        self.window = ReplayWindow()


class Seal:
    """Encrypts a node's outgoing datagrams, and verifies and decrypts incoming ones."""

    def __init__(self, keys: Sequence[tuple[bytes, bytes]], start: bytes) -> None:
        """Derive the sending key and start the counter at zero.

        Args:
            keys: Gossip keys, as pairs of id (4 bytes) and key (32 bytes); see `use`.
            start: The unique id of this startup; see `start_of`.

        Raises:
            ValueError: If there is no key, or a key, an id or the start has the wrong length.
        """
        if len(start) != _START_BYTES:
            raise ValueError(
                f"gossip cannot be encrypted: the id of this node's start takes {_START_BYTES} bytes, "
                f"not {len(start)}; report this as a bug in ringcast"
            )
        self._start = start
        self._counter = 0
        self._senders: OrderedDict[bytes, _Sender] = OrderedDict()
        self._floor = b""
        self.use(keys)

    def __len__(self) -> int:
        """Return how many starts have a window here."""
        return len(self._senders)

    def use(self, keys: Sequence[tuple[bytes, bytes]]) -> None:
        """Seal with the first of the keys and open with all of them, from now on.

        Raises:
            ValueError: If a key or an id has another length, or there is no key.
        """
        if not keys:
            raise ValueError(
                "gossip cannot be encrypted without at least one gossip key: check the node's secret or credential"
            )
        for key_id, key in keys:
            if len(key_id) != _KEY_ID_BYTES or len(key) != _KEY_BYTES:
                raise ValueError(
                    "the node's secret or credential is damaged: "
                    f"a gossip key takes an id of {_KEY_ID_BYTES} bytes and {_KEY_BYTES} bytes of key; "
                    "copy the file again"
                )
        self._keys = dict(keys)
        self._sealing_id = keys[0][0]
        self._sealing = _derived(keys[0][1], self._start)
        for sender in self._senders.values():
            sender.keys.clear()

    def seal(self, data: bytes, member_id: str, incarnation: int) -> bytes:
        """Return `data` sealed for one incarnation of a node, `OVERHEAD_BYTES_MAX` longer.

        Raises:
            OverflowError: After 2^64 datagrams, before a counter would be used again.
        """
        counter = self._counter
        if counter >= _COUNTERS:
            raise OverflowError("this node has sent 2^64 datagrams; it must be started anew (restarted) to send more")
        self._counter = counter + 1
        header = _HEADER.pack(VERSION, self._sealing_id, self._start, counter)
        return header + self._sealing.encrypt(
            _NONCE.pack(counter), data, _associated_data(header, member_id, incarnation)
        )

    def open(self, data: bytes, member_id: str, incarnation: int) -> bytes | Unopened:
        """Return the plaintext of a datagram for this recipient, or the reason for rejecting it. Never raises."""
        if len(data) < OVERHEAD_BYTES_MAX or data[0] != VERSION:
            return Unopened.UNSEALED
        header = data[: _HEADER.size]
        _, key_id, start, counter = _HEADER.unpack(header)
        material = self._keys.get(key_id)
        if material is None:
            return Unopened.FOREIGN_KEY
        sender = self._senders.get(start)
        if start <= self._floor if sender is None else not sender.window.is_new(counter):
            return Unopened.REPLAYED
        key = sender.keys.get(key_id) if sender is not None else None
        if key is None:
            key = _derived(material, start)
        try:
            opened = key.decrypt(
                _NONCE.pack(counter), data[_HEADER.size :], _associated_data(header, member_id, incarnation)
            )
        except InvalidTag:
            return Unopened.UNSEALED
        # The datagram is authentic, so state may now be kept for its sender.
        if sender is None:
            sender = self._senders[start] = self._new_sender()
        sender.keys[key_id] = key
        sender.window.mark(counter)
        self._senders.move_to_end(start)
        return opened

    def _new_sender(self) -> _Sender:
        """Create the state for a new sender, evicting the least recently active sender if the table is full."""
        if len(self._senders) >= STARTS_MAX:
            start, _ = self._senders.popitem(last=False)
            self._floor = max(self._floor, start)
        return _Sender()


def start_of(started_ms: int, drawn: bytes) -> bytes:
    """Return the unique id of one startup of a node.

    Args:
        started_ms: Wall-clock time in milliseconds; only used to order starts.
        drawn: `START_RANDOM_BYTES` fresh, cryptographically random bytes.
    """
    return started_ms.to_bytes(_CLOCK_BYTES, "big") + drawn


def _derived(key: bytes, start: bytes) -> AESGCM:
    return AESGCM(HKDF(algorithm=SHA256(), length=_KEY_BYTES, salt=start, info=b"ringcast datagram").derive(key))


def _associated_data(header: bytes, member_id: str, incarnation: int) -> bytes:
    """Return the associated data for GCM. It is unambiguous because only the last part varies in length."""
    return header + _INCARNATION.pack(incarnation) + member_id.encode()


class ReplayWindow:
    """Detects replayed datagrams, by a sliding window of the sequence numbers recently accepted from one sender.

    Datagrams are numbered, and the network may reorder or duplicate them. The window stores the highest accepted number
    and a bitmap of the accepted numbers below it. A number is new if it is above the highest, or inside the window and
    unmarked. Numbers older than the window cannot be checked and count as replays.

    References:
        RFC 4303 (IPsec ESP), section 3.4.3.
    """

    __slots__ = ("_highest", "_marks")

    def __init__(self) -> None:
        """Create an empty window, which accepts any first number."""
        self._highest = -1
        self._marks = 0

    def is_new(self, number: int) -> bool:
        """Return whether the number, at least 0, may be accepted; changes nothing."""
        behind = self._highest - number
        return behind < 0 or (behind < WINDOW_SIZE and not self._marks >> behind & 1)

    def mark(self, number: int) -> None:
        """Record a number. Call this only after `is_new` returned True and the datagram was authenticated."""
        ahead = number - self._highest
        if ahead <= 0:
            self._marks |= 1 << -ahead
            return
        # Avoid the shift for large jumps: shifting by 2^60 would exhaust memory.
        self._marks = (self._marks << ahead & _MASK if ahead < WINDOW_SIZE else 0) | 1
        self._highest = number
