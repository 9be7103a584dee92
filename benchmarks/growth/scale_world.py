"""The simulated membership cluster of `scale`. It counts traffic and checks no invariants.

It is based on the property tests, and needs the test dependencies.
"""

from collections import Counter

from ringcast.discovery.member import View
from ringcast.discovery.messages.codec import MembershipCodec, Rejected
from ringcast.discovery.messages.membership import Exchange, MembershipPacket
from ringcast.discovery.profile import LOCAL
from ringcast.discovery.swim.gossip import GossipQueue
from tests.unit.properties.test_swim_cluster import Host, Network

__all__ = ["Counted"]

GENERATION = "5" * 32


class CachingCodec(MembershipCodec):
    """Caches the packing and unpacking of broadcasts, which are most of a large cluster's traffic."""

    packed: tuple[MembershipPacket | None, bytes] = (None, b"")
    unpacked: tuple[bytes, MembershipPacket | Rejected | None] = (b"", None)

    def encode(self, envelope: MembershipPacket) -> bytes:
        last, data = self.packed
        if last is None or any(
            getattr(last, part) is not getattr(envelope, part) for part in ("sender", "message", "claims")
        ):
            data = super().encode(envelope)
            self.packed = envelope, data
        return data

    def decode(self, data: bytes) -> MembershipPacket | Rejected:
        last, envelope = self.unpacked
        if envelope is None or last != data:
            envelope = super().decode(data)
            self.unpacked = data, envelope
        return envelope


class Counted(Network):
    """Simulated hosts whose traffic is counted.

    Attributes:
        sent: The number of messages, by sender.
        size: The total bytes.
    """

    def __init__(self, seed: int) -> None:
        super().__init__(seed)
        self.sent: Counter[str] = Counter()
        self.size = 0
        self._codec = CachingCodec("test")
        self._is_placed = False

    def start(self, name: str, *args: object, **options: object) -> Host:
        host = super().start(name, *args, **options)  # type: ignore[arg-type]
        if self._is_placed:
            host.participant._handoff._tell = lambda now: []  # type: ignore[method-assign]
        return host

    def place(self, nodes: int) -> None:
        """Start nodes that already share a view and know one another."""
        self._is_placed = True
        hosts = [self.start(str(number), has_discovery=True) for number in range(nodes)]
        members = tuple(sorted((host.participant.me for host in hosts), key=lambda member: member.seniority))
        view = View(GENERATION, 2, members, round(LOCAL.lease * 1000))
        claims = tuple(host.participant.sender for host in hosts)
        for host in hosts:
            one = host.participant
            news = MembershipPacket(claims[0] if host is not hosts[0] else claims[1], Exchange(False), claims)
            self.perform(host, one.receive(news, self.now, by_tcp=True))
            one._swim._queue = GossipQueue()
            entered = one._agreement._enter((view,), self.now)
            self.perform(host, one._route(one._agreement._conclude(entered, self.now), self.now))
            self._wake(host)
        for host in hosts:
            for other in hosts:
                if other is not host:
                    self._answered(host, other, other.participant.me.identity)

    def _carry(self, host: Host, address: str, data: bytes, by_tcp: bool) -> None:
        self.sent[host.name] += 1
        self.size += len(data)
        super()._carry(host, address, data, by_tcp)

    def _check_owners(self, host: Host) -> None:
        pass

    def _packed(self, envelope: MembershipPacket) -> bytes:
        return self._codec.encode(envelope)
