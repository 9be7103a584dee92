"""Check that forged datagrams and zeroconf announcements have no effect, and measure their cost.

``python -m tests.faults.hostile.gossip`` runs it all; each function returns figures.

`gossip` sends two test nodes corrupted datagrams, then valid ones, then replays of those, also after the receiver has
restarted with the same id and port. `announcements` floods multicast DNS on the loopback with corrupted announcements
and with ones that carry the node's tag. The figures are the nodes' counters, and the CPU time and memory of this
process, which includes the sender.
"""

from __future__ import annotations

import asyncio
import gc
import os
import random
import socket
import struct
import time
from collections.abc import Sequence
from dataclasses import asdict, dataclass

from ringcast.discovery.features import HOLDS
from ringcast.discovery.lease_gate import Gate
from ringcast.discovery.member import Event, MemberLost, MemberSuspected
from ringcast.discovery.membership import Membership
from ringcast.discovery.messages.claims import MemberClaim
from ringcast.discovery.messages.codec import MembershipCodec
from ringcast.discovery.messages.membership import Ack, MembershipPacket
from ringcast.discovery.profile import LOCAL, Profile
from ringcast.discovery.sources.multicast import SERVICE_TYPE, Zeroconf
from ringcast.discovery.sources.source import Seeds, Source
from ringcast.discovery.transport.knock import TOKEN_BYTES, knock
from ringcast.discovery.transport.seal import START_RANDOM_BYTES, Seal, start_of
from ringcast.security.trust import Trust
from tests.members import LISTED

__all__ = ["AnnouncementFigures", "GossipFigures", "announcements", "gossip"]

REFUSALS = ("unsealed", "replayed", "foreign_key")
CLUSTER = "hostile"
MDNS = ("224.0.0.251", 5353)
LIMIT = 60.0
BATCH = 64
"""Datagrams on their way at a time: more would be lost in the socket's buffer, and prove nothing."""


@dataclass(frozen=True, slots=True)
class GossipFigures:
    """The results of sending datagrams to a node.

    Attributes:
        sent: The number of datagrams of each kind.
        damaged_accepted: Corrupted datagrams that were accepted.
        true_accepted: Valid datagrams that were accepted. As the control, this must be all of them.
        replayed_accepted: Replays that were accepted.
        restarted_accepted: Replays that were accepted after the node restarted.
        lost: Members that were suspected or lost meanwhile.
        damaged_us: CPU microseconds to send and refuse a corrupted datagram.
        true_us: CPU microseconds to send and accept a valid datagram.
        grown_mib: Growth of this process's peak memory.
    """

    sent: int
    damaged_accepted: int
    true_accepted: int
    replayed_accepted: int
    restarted_accepted: int
    lost: int
    damaged_us: float
    true_us: float
    grown_mib: float


@dataclass(frozen=True, slots=True)
class AnnouncementFigures:
    """The results of a flood of announcements.

    Attributes:
        sent: Announcements with the right tag and distinct addresses.
        damaged: Corrupted packets.
        seconds: The duration of the flood and of the observation after it.
        remembered: Announced addresses that the node still dials at the end.
        dialled: The node's connection attempts.
        found_after: Seconds until the node found a peer that started after the flood.
        busy: CPU time of this process, attacker included, divided by the elapsed time.
        grown_mib: Growth of this process's peak memory.
    """

    sent: int
    damaged: int
    seconds: float
    remembered: int
    dialled: int
    found_after: float
    busy: float
    grown_mib: float


class Victim:
    """A node's membership, and the events that it has reported."""

    def __init__(
        self,
        name: str,
        secret: bytes,
        sources: Sequence[Source] = (),
        listen: str = "127.0.0.1:0",
        tls: bool = True,
        profile: Profile = LOCAL,
    ) -> None:
        self._seal = seal_of(secret)
        self.lost = 0
        self.failures: list[BaseException] = []
        self.membership = Membership(
            features={HOLDS: LISTED},
            trust=Trust.found(secret, CLUSTER, tls=tls, node_id=name),
            listen=listen,
            advertise=None,
            labels={},
            hosts=frozenset(),
            hosts_by_value=False,
            discovery=sources,
            profile=profile,
            gate=Gate(),
            shares_of=lambda view, node_id: {},
            on_view=lambda view: None,
            on_event=self._on_event,
            on_connection=lambda connection, channel: connection.close(),
            on_failure=self.failures.append,
        )

    def _on_event(self, event: Event) -> None:
        self.lost += isinstance(event, MemberLost | MemberSuspected)

    @property
    def refused(self) -> int:
        driver = self.membership._driver
        assert driver is not None
        return sum(driver._counts[why] for why in REFUSALS)

    async def take(self, datagrams: Sequence[bytes]) -> int:
        """Send the datagrams at a pace that the node can read, and return how many it did not refuse."""
        host, port = self.membership.address.split(":")
        refused, driver = self.refused, self.membership._driver
        assert driver is not None
        with socket.socket(type=socket.SOCK_DGRAM) as udp:
            udp.connect((host, int(port)))
            for first in range(0, len(datagrams), BATCH):
                for datagram in datagrams[first : first + BATCH]:
                    udp.send(datagram)
                # A knock marks the batch's end. A count of datagrams would include those of the other member.
                token = os.urandom(TOKEN_BYTES)
                udp.send(self._seal.seal(knock(token), *self.membership.me.identity))
                async with asyncio.timeout(LIMIT):
                    while not driver.has_heard(token):  # noqa: ASYNC110 - state of another thread
                        await asyncio.sleep(0.0002)
        return len(datagrams) - (self.refused - refused)

    async def until_refused(self, count: int) -> None:
        async with asyncio.timeout(LIMIT):
            while self.refused < count:  # noqa: ASYNC110 - as above
                await asyncio.sleep(0.01)

    async def until_members(self, count: int) -> None:
        async with asyncio.timeout(LIMIT):
            while len(self.membership.view.members) != count:  # noqa: ASYNC110 - as above
                await asyncio.sleep(0.01)


def seal_of(secret: bytes) -> Seal:
    """Return the seal of a new sender that holds the secret."""
    start = start_of(time.time_ns() // 1_000_000, os.urandom(START_RANDOM_BYTES))
    return Seal(Trust.found(secret, CLUSTER).gossip_keys, start)


async def gossip(count: int, seed: int = 0, profile: Profile = LOCAL) -> GossipFigures:
    """Send `count` datagrams of each kind; see the module."""
    rng = random.Random(seed)
    secret = os.urandom(32)
    receiver = Victim("receiver", secret, profile=profile)
    await receiver.membership.start()
    other = Victim("other", secret, [Seeds([receiver.membership.address])], profile=profile)
    await other.membership.start()
    try:
        await receiver.until_members(2)
        address, me = receiver.membership.address, receiver.membership.me.identity
        # A member that says nothing of importance, many times, as an eavesdropper would record it.
        member = seal_of(secret)
        sender = other.membership.me
        said = MembershipCodec(CLUSTER).encode(
            MembershipPacket(MemberClaim(sender.id, sender.address, sender.incarnation), Ack(1 << 40))
        )
        true = [member.seal(said, *me) for _ in range(count)]
        damaged = [damage(rng, rng.choice(true)) for _ in range(count)]
        await receiver.take(damaged[:BATCH])
        memory = Memory()
        damaged_accepted, damaged_us = await timed(receiver, damaged)
        true_accepted, true_us = await timed(receiver, true)
        replayed_accepted = await receiver.take(true)
        grown = memory.grown_mib()
        lost = receiver.lost + other.lost
    finally:
        await other.membership.stop()
        await receiver.membership.stop()
    restarted = Victim("receiver", secret, listen=address)
    await restarted.membership.start()
    try:
        restarted_accepted = await restarted.take(true)
    finally:
        await restarted.membership.stop()
    failures = receiver.failures + other.failures + restarted.failures
    if failures:
        raise BaseExceptionGroup("a node has failed", failures)
    accepted = damaged_accepted, true_accepted, replayed_accepted, restarted_accepted
    return GossipFigures(count, *accepted, lost, damaged_us, true_us, grown)


async def timed(receiver: Victim, datagrams: Sequence[bytes]) -> tuple[int, float]:
    """Return the number of accepted datagrams, and the CPU microseconds per datagram."""
    began = time.process_time()
    accepted = await receiver.take(datagrams)
    return accepted, (time.process_time() - began) / len(datagrams) * 1e6


def damage(rng: random.Random, datagram: bytes) -> bytes:
    """Return the datagram with a random corruption."""
    wrong = bytearray(datagram)
    match rng.randrange(5):
        case 0:
            wrong[rng.randrange(len(wrong))] ^= 1 << rng.randrange(8)
        case 1:
            del wrong[rng.randrange(len(wrong)) :]
        case 2:
            wrong += rng.randbytes(rng.randrange(1, 1400))
        case 3:
            first = rng.randrange(len(wrong))
            wrong[first : first + 8] = bytes(byte ^ rng.randrange(1, 256) for byte in wrong[first : first + 8])
        case _:
            return rng.randbytes(rng.randrange(1400))
    return bytes(wrong)


async def announcements(count: int, damaged: int, watched: float, seed: int = 0) -> AnnouncementFigures:
    """Announce addresses with the node's tag, and send corrupted packets.

    Args:
        count: The number of addresses, announced as fast as the node reads them.
        damaged: The number of corrupted packets.
        watched: Seconds to observe the node afterwards.
        seed: The random seed.
    """
    rng = random.Random(seed)
    secret = os.urandom(32)
    [tag] = Trust.found(secret, CLUSTER).tags
    node = Victim("node", secret, [Zeroconf()])
    await node.membership.start()
    memory, began, worked = Memory(), time.monotonic(), time.process_time()
    try:
        with multicaster() as udp:
            for i in range(max(count, damaged)):
                packet = announcement(f"{rng.getrandbits(64):016x}-{tag}", f"127.{i % 250 + 1}.{i // 250 % 250}.1", 9)
                if i < count:
                    udp.sendto(packet, MDNS)
                if i < damaged:
                    udp.sendto(damage(rng, packet), MDNS)
                if i % BATCH == 0:
                    await asyncio.sleep(0.005)
        await asyncio.sleep(watched)
        stats, seconds = node.membership.stats(), time.monotonic() - began
        busy = (time.process_time() - worked) / seconds
        grown = memory.grown_mib()
        other = Victim("other", secret, [Zeroconf()])
        began = time.monotonic()
        await other.membership.start()
        try:
            await node.until_members(2)
            found_after = time.monotonic() - began
        finally:
            await other.membership.stop()
    finally:
        await node.membership.stop()
    if node.failures:
        raise node.failures[0]
    remembered, dialled = int(stats["contacts"]), int(stats.get("dials_refused", 0))
    return AnnouncementFigures(count, damaged, seconds, remembered, dialled, found_after, busy, grown)


def multicaster() -> socket.socket:
    """Return a socket that sends to `MDNS` on the loopback, from the port that announcements must come from."""
    udp = socket.socket(type=socket.SOCK_DGRAM)
    udp.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
    if hasattr(socket, "SO_REUSEPORT"):
        udp.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEPORT, 1)
    udp.bind(("127.0.0.1", MDNS[1]))
    udp.setsockopt(socket.IPPROTO_IP, socket.IP_MULTICAST_IF, socket.inet_aton("127.0.0.1"))
    return udp


def announcement(
    label: str, host: str, port: int, *, text: bytes = b"\0", name: str | None = None, seconds: int = 4500
) -> bytes:
    """Return the packet that announces a node by multicast DNS. A lifetime of 0 withdraws the node."""
    name = f"{label}.{SERVICE_TYPE}" if name is None else name
    server = f"{label[:16]}.local."
    return packet(
        record(SERVICE_TYPE, 12, seconds, wire_name(name), is_shared=True),
        record(name, 33, seconds, struct.pack(">3H", 0, 0, port) + wire_name(server)),
        record(name, 16, seconds, text),
        record(server, 1, seconds, socket.inet_aton(host)),
    )


def packet(*records: bytes) -> bytes:
    """Return a multicast DNS response (RFC 1035, section 4.1)."""
    return struct.pack(">6H", 0, 0x8400, 0, len(records), 0, 0) + b"".join(records)


def record(name: str, kind: int, seconds: int, data: bytes, *, is_shared: bool = False) -> bytes:
    """Return a resource record: of type `kind`, and of this sender alone unless `is_shared`."""
    return wire_name(name) + struct.pack(">2HIH", kind, 1 if is_shared else 0x8001, seconds, len(data)) + data


def wire_name(name: str) -> bytes:
    """Return a domain name in wire format."""
    labels = [part.encode() for part in name.removesuffix(".").split(".")]
    return b"".join(bytes([len(part)]) + part for part in labels) + b"\0"


class Memory:
    """Measures the growth of this process's peak memory."""

    def __init__(self) -> None:
        gc.collect()
        with open("/proc/self/clear_refs", "w") as peaks:
            peaks.write("5")  # resets the peak; see proc(5)
        self._before = _status("VmRSS")

    def grown_mib(self) -> float:
        return (_status("VmHWM") - self._before) / 1024


def _status(field: str) -> int:
    with open("/proc/self/status") as status:
        return next(int(line.split()[1]) for line in status if line.startswith(f"{field}:"))


def main() -> None:
    """Print the figures of the full size."""
    for figures in (asyncio.run(gossip(100_000)), asyncio.run(announcements(10_000, 10_000, watched=30.0))):
        for name, value in asdict(figures).items():
            print(f"{name:20} {value:.4g}" if isinstance(value, float) else f"{name:20} {value}")


if __name__ == "__main__":
    main()
