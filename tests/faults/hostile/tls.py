"""Check that a test node refuses nine kinds of unauthorized peers, and show the reasons.

``python -m tests.faults.hostile.tls`` prints the matrix; `matrix` returns it.

Eight kinds connect to the link and membership channels. Each skips verification, finishes its side of the handshake,
sends a member's hello and then a request. The ninth has a client credential and waits for a node to connect. A peer
counts as refused if it gets only a refusal, no link opens, the view stays the same, and nothing reaches the message
decoder. As a control, an authorized peer takes the same steps first and must be accepted.
"""

from __future__ import annotations

import asyncio
import contextlib
import socket
import ssl
import sys
import time
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager
from dataclasses import dataclass, replace
from typing import Any, Self, cast

import msgpack
from rich.console import Console
from rich.table import Table

from ringcast import Actor, CallError, HandshakeRefused, Node, NodeConfig, Seeds, run, using
from ringcast.discovery.member import Member
from ringcast.discovery.messages.claims import MemberClaim
from ringcast.discovery.messages.codec import MembershipCodec
from ringcast.discovery.messages.membership import Exchange, MembershipPacket, WrongCluster
from ringcast.discovery.transport.address import split_address
from ringcast.discovery.transport.frames import HEAD_BYTES, framed
from ringcast.discovery.transport.preamble import PREAMBLE_BYTES, channel_of, preamble
from ringcast.runtime.codec.codec import Codec
from ringcast.runtime.transport import frames as wire
from ringcast.security import streams
from ringcast.security.authority import Authority, OwnKey
from ringcast.security.channels import ALPN, LINKS, MEMBERSHIP
from ringcast.security.contexts import client_side, server_side
from ringcast.security.identity import CLIENT, NODE
from ringcast.security.leaf import Leaf
from ringcast.security.secret import Secret, new_key
from ringcast.security.trust import Trust, explained

__all__ = ["LIMIT", "Attempt", "Figures", "matrix"]

LIMIT = 3.5
"""Seconds within which each peer must be refused."""

WAIT_LIMIT = 30.0
"""Seconds after which a peer counts as left waiting."""

CLUSTER = "hostile-tls"
HOUR = 3600.0
_REDIAL = "it is to be dialled anew"

Shown = Callable[[bytes], ssl.SSLContext]
"""Creates the TLS context for a channel."""


class Echo(Actor):
    """An actor for test calls."""

    async def say(self, what: int) -> int:
        return what


@dataclass(frozen=True, slots=True)
class Attempt:
    """One connection attempt.

    Attributes:
        name: The kind of peer.
        channel: The channel, or the kind of outgoing connection.
        refused: Whether the peer got nothing but a refusal.
        seconds: From the first byte to the end of the connection.
        words: The reason that the peer received or the node reported.
    """

    name: str
    channel: str
    refused: bool
    seconds: float
    words: str


@dataclass(frozen=True, slots=True)
class Figures:
    """The whole matrix.

    Attributes:
        attempts: All attempts.
        accepted: The authorized peer's successful attempts.
        decoded: The input that reached the actor message decoders during the attempts.
        is_untouched: Whether the node's view and links are unchanged.
    """

    attempts: tuple[Attempt, ...]
    accepted: tuple[Attempt, ...]
    decoded: int
    is_untouched: bool

    @property
    def is_met(self) -> bool:
        """Whether all unauthorized peers were refused in time, and the authorized peer was accepted."""
        return (
            all(attempt.refused and attempt.seconds <= LIMIT for attempt in self.attempts)
            and not any(attempt.refused for attempt in self.accepted)
            and self.decoded == 0
            and self.is_untouched
        )


@dataclass(frozen=True, slots=True)
class Stranger:
    """A peer that connects to the node.

    Attributes:
        name: Describes the peer's defect.
        context: Creates the peer's TLS context for a channel.
        says: The node id that the peer claims.
    """

    name: str
    context: Shown
    says: Member


# ---- peers --------------------------------------------------------------------------------


def unverified(context: ssl.SSLContext | None) -> ssl.SSLContext:
    """Turn off the context's verification, so that any refusal comes from the node."""
    assert context is not None
    context.verify_mode = ssl.CERT_NONE
    return context


def bare(channel: bytes) -> ssl.SSLContext:
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.check_hostname = False
    context.set_alpn_protocols([ALPN[channel]])
    return unverified(context)


def of_tls_1_2(context: ssl.SSLContext) -> ssl.SSLContext:
    context.minimum_version = context.maximum_version = ssl.TLSVersion.TLSv1_2
    return context


def without_alpn(context: ssl.SSLContext) -> ssl.SSLContext:
    context.set_alpn_protocols([])
    return context


def strangers(secret: Secret, victim: Node, other: Node) -> tuple[Stranger, ...]:
    """Return one authorized peer and eight unauthorized ones, two of which claim to be the member `other`."""
    now = time.time()
    me = Member("stranger", "127.0.0.1:9", incarnation=int(now * 1000))
    member = next(member for member in victim.members if member.id == other.id)
    authority = Authority(secret.signing, NODE)
    expired = authority.issue(OwnKey(), CLUSTER, me.id, now=now - HOUR, ttl=HOUR / 2)

    def trusting(
        of: Secret = secret, cluster: str = CLUSTER, node_id: str = me.id
    ) -> Callable[[bytes], ssl.SSLContext]:
        trust = Trust.found(of.render().encode(), cluster, node_id=node_id)
        return lambda channel: unverified(trust.dialling(channel))

    def showing(leaf: Leaf) -> Shown:
        return lambda channel: unverified(client_side(leaf, authority.certificate(), ALPN[channel]))

    return (
        Stranger("a member", trusting(), me),
        Stranger("no certificate", bare, me),
        Stranger("another secret", trusting(Secret((new_key(now),))), me),
        Stranger("expired", showing(expired), me),
        Stranger("wrong name", trusting(), member),
        Stranger("wrong cluster", trusting(cluster="another"), me),
        Stranger("TLS 1.2", lambda channel: of_tls_1_2(trusting()(channel)), me),
        Stranger("no ALPN", lambda channel: without_alpn(trusting()(channel)), me),
        Stranger("pinned-key mismatch", trusting(node_id=member.id), member),
    )


# ---- attempts --------------------------------------------------------------------------------


def packed(value: object) -> bytes:
    return framed(cast("bytes", cast(Any, msgpack).packb(value)))


def link_request(stranger: Stranger, victim: Node) -> bytes:
    """Return a hello as the node expects it, and a request behind it."""
    hello = victim._parts.peers._hello(victim.id)
    changes = {
        "node": stranger.says.id,
        "incarnation": stranger.says.incarnation,
        "to_incarnation": 0,
        "dials": 1 << 30,
    }
    request = [wire.REQUEST, 1, 1, "key", 1000, 0, "pay me"]
    return packed({**hello, **changes}) + packed(request)


def membership_request(stranger: Stranger) -> bytes:
    """Return an exchange that a member would answer."""
    sender = MemberClaim(stranger.says.id, stranger.says.address, stranger.says.incarnation)
    return framed(MembershipCodec(CLUSTER).encode(MembershipPacket(sender, Exchange(wants_reply=True), ())))


def answer_to_a_node(frame: bytes) -> tuple[bool, str]:
    """Return whether a reply frame is a refusal, and its reason."""
    answer = cast("dict[str, Any]", cast(Any, msgpack).unpackb(frame))
    return "refused" in answer, str(answer.get("refused", "the peer was accepted as a member"))


def answer_to_a_membership(frame: bytes) -> tuple[bool, str]:
    envelope = MembershipCodec(CLUSTER).decode(frame)
    assert isinstance(envelope, MembershipPacket)
    return isinstance(envelope.message, WrongCluster), f"the peer was answered: {type(envelope.message).__name__}"


async def try_to_enter(stranger: Stranger, victim: Node, channel: bytes) -> Attempt:
    """Connect, finish the handshake, send, and read until the node closes the connection."""
    host, port = split_address(victim.address)
    said = link_request(stranger, victim) if channel == LINKS else membership_request(stranger)
    understood = answer_to_a_node if channel == LINKS else answer_to_a_membership
    started = time.perf_counter()
    writer: asyncio.StreamWriter | None = None
    refused, words = True, "the node closed the connection"
    try:
        async with asyncio.timeout(WAIT_LIMIT):
            reader, writer = await streams.dialled(host, port, stranger.context(channel), preamble(channel))
            writer.write(said)
            size = int.from_bytes(await reader.readexactly(HEAD_BYTES), "big")
            refused, words = understood(await reader.readexactly(size))
    except asyncio.IncompleteReadError:
        pass
    except TimeoutError:
        refused, words = False, "the peer was left waiting"
    except OSError as error:
        words = explained(error)
    finally:
        if writer is not None:
            writer.transport.abort()
    return Attempt(stranger.name, channel.decode(), refused, time.perf_counter() - started, words)


class Impostor:
    """A server that presents a client's credential as if it were a node's.

    Attributes:
        address: The listening address.
        seconds: How long the last connection lasted.
        heard: Bytes received after the TLS handshake.
    """

    def __init__(self, secret: Secret) -> None:
        leaf = Authority(secret.signing, CLIENT).issue(OwnKey(), CLUSTER, "mallory", now=time.time(), ttl=HOUR)
        self._leaf, self._believed = leaf, Authority(secret.signing, NODE).certificate()
        self.heard = 0
        self.seconds = 0.0
        self.dialled = asyncio.Event()
        self._listener = socket.create_server(("127.0.0.1", 0))
        self._listener.setblocking(False)
        self.address = f"127.0.0.1:{self._listener.getsockname()[1]}"
        self._serving = asyncio.ensure_future(self._serve())

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, *_: object) -> None:
        self._serving.cancel()
        self._listener.close()
        with contextlib.suppress(asyncio.CancelledError):
            await self._serving

    async def _serve(self) -> None:
        loop = asyncio.get_running_loop()
        while True:
            connection, _ = await loop.sock_accept(self._listener)
            connection.setblocking(False)
            started = time.perf_counter()
            channel = channel_of(await loop.sock_recv(connection, PREAMBLE_BYTES))
            assert channel is not None
            context = unverified(server_side(self._leaf, self._believed, ALPN[channel]))
            try:
                reader, writer = await streams.accepted(connection, context)
                self.heard += len(await reader.read())
                writer.close()
            except OSError:
                pass
            self.seconds = time.perf_counter() - started
            self.dialled.set()


async def dial_for_an_actor(secret: Secret, victim: Node, other: Node) -> Attempt:
    """Have the node dial an impostor where it expects the member `other`."""
    async with Impostor(secret) as impostor:
        members = victim._host.classes.members
        member = members[other.id]
        members[other.id] = replace(member, address=impostor.address)
        link = victim._parts.peers.link(other.id)
        if link.connection is not None:  # members have things to say to each other from the start
            link.down(link.connection, _REDIAL)
        link.connect_soon()
        async with asyncio.timeout(WAIT_LIMIT):  # the call's error can name the reason only after a dial has failed
            await impostor.dialled.wait()
            while link.down_reason == _REDIAL:  # noqa: ASYNC110
                await asyncio.sleep(0.01)
        refused, words = False, "the call was answered"
        try:
            await using(await an_actor_of(other, victim), timeout=0.2).say(1)
        except CallError as error:
            refused, words = impostor.heard == 0, str(error)
        members[other.id] = member
        return Attempt("client as server", LINKS.decode(), refused, impostor.seconds, words)


async def dial_for_a_cluster(secret: Secret) -> Attempt:
    """Have a node dial an impostor as its seed."""
    async with Impostor(secret) as impostor:
        node = Node(cluster=CLUSTER, secret=secret.render().encode(), discovery=[Seeds([impostor.address])])
        refused, words = False, "it joined"
        try:
            await node.start()
        except HandshakeRefused as error:
            refused, words = impostor.heard == 0, str(error)
        await node.leave()
        return Attempt("client as server", MEMBERSHIP.decode(), refused, impostor.seconds, words)


async def an_actor_of(owner: Node, caller: Node) -> Echo:
    """Return the caller's ref to an actor that lives on the owner."""
    for number in range(1000):
        ref = caller.ref(Echo, number)
        if (await caller.locate(ref)).id == owner.id:
            return ref
    raise AssertionError("the node owns nothing")


# ---- results --------------------------------------------------------------------------------


class Decoders:
    """Counts the input of the actor message decoders, without changing their behaviour."""

    def __init__(self) -> None:
        self.calls = 0

    def __enter__(self) -> Self:
        self._kept = Codec.unpacker, Codec.unpack_parts
        for kept in self._kept:
            setattr(Codec, kept.__name__, self._counting(kept))
        return self

    def __exit__(self, *_: object) -> None:
        for kept in self._kept:
            setattr(Codec, kept.__name__, kept)

    def _counting(self, decoder: Callable[..., Any]) -> Callable[..., Any]:
        def counted(*args: Any, **kwargs: Any) -> Any:
            self.calls += 1
            return decoder(*args, **kwargs)

        return counted


@asynccontextmanager
async def two_nodes(secret: Secret, config: NodeConfig) -> AsyncIterator[tuple[Node, Node]]:
    data = secret.render().encode()
    async with (
        Node(cluster=CLUSTER, secret=data, discovery=[], config=config) as victim,
        Node(cluster=CLUSTER, secret=data, discovery=[Seeds([victim.address])]) as other,
    ):
        await asyncio.gather(victim.wait_for_members(2, WAIT_LIMIT), other.wait_for_members(2, WAIT_LIMIT))
        await _wait_until_linked(victim)
        yield victim, other


async def _wait_until_linked(node: Node) -> None:
    """Wait until two nodes are connected and have exchanged their initial messages."""
    before = -1.0
    while not node.stats()["links_up"] or node.stats()["frames_received"] != before:
        before = node.stats()["frames_received"]
        await asyncio.sleep(0.1)


async def matrix(config: NodeConfig | None = None) -> Figures:
    """Let all of them try, at a node of a cluster of two."""
    secret = Secret((new_key(time.time()),))
    async with two_nodes(secret, config or NodeConfig()) as (victim, other):
        member, *others = strangers(secret, victim, other)
        accepted = [await try_to_enter(member, victim, channel) for channel in (LINKS, MEMBERSHIP)]
        async with asyncio.timeout(WAIT_LIMIT):
            while victim._parts.peers.is_up(member.says.id):  # noqa: ASYNC110 - until the node has seen it hang up
                await asyncio.sleep(0.01)
        links, view = victim.stats()["links_up"], victim.view
        with Decoders() as decoders:
            tried = [await try_to_enter(one, victim, channel) for channel in (LINKS, MEMBERSHIP) for one in others]
            is_untouched = victim.stats()["links_up"] == links
            tried.append(await dial_for_an_actor(secret, victim, other))
        tried.append(await dial_for_a_cluster(secret))
        is_untouched = is_untouched and victim.view == view
        return Figures(tuple(tried), tuple(accepted), decoders.calls, is_untouched)


async def main() -> int:
    figures = await matrix()
    table = Table("who", "channel", "refused", "after", "reason", show_lines=False)
    for attempt in (*figures.accepted, *sorted(figures.attempts, key=lambda attempt: attempt.channel)):
        refused = "refused" if attempt.refused else "taken"
        table.add_row(attempt.name, attempt.channel, refused, f"{attempt.seconds * 1000:.1f} ms", attempt.words)
    Console(width=None if sys.stdout.isatty() else 160).print(table)
    for channel in (LINKS, MEMBERSHIP):
        ours = [attempt for attempt in figures.attempts if attempt.channel == channel.decode()]
        held = sum(attempt.refused and attempt.seconds <= LIMIT for attempt in ours)
        print(f"channel {channel.decode()}: refused {held} of {len(ours)}, each within {LIMIT} s")
    print(f"input that reached a decoder: {figures.decoded}; view and links untouched: {figures.is_untouched}")
    return 0 if figures.is_met else 1


if __name__ == "__main__":
    sys.exit(run(main()))
