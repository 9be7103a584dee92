"""Connections close when an issued certificate expires, and a timely renewal loses no call."""

from __future__ import annotations

import asyncio
import time
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager
from pathlib import Path

import pytest
from cryptography import x509

from ringcast import Actor, Certificates, Node, NodeConfig, NotAllowed, Seeds, Unreachable
from ringcast.runtime.links import certificate_renewal
from ringcast.runtime.links.link import PeerLink
from ringcast.runtime.node import instance
from ringcast.security.authority import Authority, OwnKey
from ringcast.security.channels import LINKS
from ringcast.security.credential import Credential, issue
from ringcast.security.identity import NODE
from ringcast.security.private import write_private
from ringcast.security.secret import Secret, new_key
from ringcast.security.trust import LEEWAY, Trust
from tests.unit.runtime.dials import dial_as, rest_of
from tests.unit.runtime.links.test_limited_nodes import say_hello
from tests.unit.runtime.places import Place, eventually, gates, new_cluster, raised

SECRET = Secret((new_key(1_700_000_000),))
TTL = 60.0

Issue = Callable[[Path, str, float], None]
"""Writes a node's credential, given a directory, a cluster and a lifetime in seconds."""


class Company(Authority):
    """A private certificate authority, whose name cannot be derived from a secret."""

    def __init__(self) -> None:
        super().__init__(new_key(1_700_000_001), NODE)
        self._name = x509.Name([x509.NameAttribute(x509.NameOID.COMMON_NAME, "the company")])


COMPANY = Company()


class Report(Actor):
    async def make(self, name: str) -> str:
        await gates.passing(name)
        return "made"

    async def pages(self, name: str) -> AsyncIterator[int]:
        yield 1
        await gates.passing(name)
        yield 2

    async def say(self) -> str:
        return "said"


def limited(folder: Path, cluster: str, ttl: float, *patterns: str) -> None:
    path = folder / "secret"
    old = Credential.read(path) if path.exists() else None
    allow = list(patterns) or ["Report.*"]
    made = issue(SECRET, cluster, NODE, "edge", now=time.time(), ttl=ttl, allow=allow, renewed=old)
    write_private(path, made.render())


def unlimited(folder: Path, cluster: str, ttl: float) -> None:
    path = folder / "secret"
    old = Credential.read(path) if path.exists() else None
    write_private(path, issue(SECRET, cluster, NODE, "guest", now=time.time(), ttl=ttl, renewed=old).render())


def by_the_company(folder: Path, cluster: str, ttl: float) -> None:
    """Issue a certificate with a new key from the private authority."""
    leaf = COMPANY.issue(OwnKey(), cluster, "web-1", now=time.time(), ttl=ttl)
    (folder / "ca").write_bytes(COMPANY.certificate())
    write_private(folder / "both", (leaf.certificate + leaf.key).decode())


@asynccontextmanager
async def guest_of(folder: Path, issued: Issue) -> AsyncIterator[Place]:
    """Start a member that hosts all actors, and a node with an expiring certificate."""
    cluster = new_cluster()
    issued(folder, cluster, TTL)
    config = NodeConfig(drain_timeout=0.5)
    secret: bytes | Path = SECRET.render().encode()
    tls = own = None
    if issued is by_the_company:
        tls = Certificates(ca=folder / "ca", cert=folder / "both", key=folder / "both")
        owners = folder / "owner"
        owners.mkdir()
        by_the_company(owners, cluster, 10 * TTL)
        own = Certificates(ca=owners / "ca", cert=owners / "both", key=owners / "both")
    given = secret if issued is by_the_company else folder / "secret"
    async with Node(cluster=cluster, discovery=[], secret=secret, tls=own, config=config) as owner:
        seeds = [Seeds([owner.address])]
        async with Node(cluster=cluster, discovery=seeds, secret=given, tls=tls, hosts=[], config=config) as caller:
            await owner.wait_for_members(2, 10)
            yield Place(caller, owner)


def link_from(place: Place) -> PeerLink:
    return place.owner._parts.peers.link(place.node.id)


async def rests_on(link: PeerLink, until: float) -> None:
    """Wait until the peer has shown a certificate that is valid at that time."""
    await eventually(lambda: link.identity is not None and link.identity.until > until)


def pass_time(node: Node, seconds: float) -> None:
    """Advance the clock by which a node checks certificates."""
    node._options.trust._clock = lambda: time.time() + seconds


@pytest.fixture(autouse=True)
def _files_are_looked_at_often(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(instance, "REFRESH", 0.02)
    monkeypatch.setattr(certificate_renewal, "RETRY_INTERVAL", 0.02)


ALL = pytest.mark.parametrize("issued", [limited, unlimited, by_the_company])


@ALL
async def test_a_running_call_ends_when_its_callers_certificate_expires(tmp_path: Path, issued: Issue) -> None:
    async with guest_of(tmp_path, issued) as place:
        call = asyncio.ensure_future(place.node.ref(Report, 1).make("a"))
        await gates.entered("a")
        pass_time(place.owner, TTL + LEEWAY + 1)
        assert isinstance(await raised(call), Unreachable)
        assert "has expired" in link_from(place).down_reason
        assert await place.owner.ref(Report, 2).say() == "said", "who has the secret goes on"


@ALL
async def test_a_timely_renewal_loses_no_call(tmp_path: Path, issued: Issue) -> None:
    async with guest_of(tmp_path, issued) as place:
        call = asyncio.ensure_future(place.node.ref(Report, 1).make("a"))
        pages = aiter(place.node.ref(Report, 2).pages("b"))
        assert await anext(pages) == 1
        await gates.entered("a")
        link = link_from(place)
        connection = link.connection
        for times in (2, 3):
            issued(tmp_path, place.node.cluster, times * TTL)
            await rests_on(link, time.time() + (times - 0.5) * TTL)
        pass_time(place.owner, 2 * TTL + LEEWAY + 1)
        place.owner._parts.peers.recheck()
        gates.let_go("a", "b")
        assert await call == "made"
        assert [page async for page in pages] == [2]
        assert link.connection is connection


async def test_a_node_that_cannot_dial_is_asked_for_its_new_certificate(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    async with guest_of(tmp_path, limited) as place:
        assert await place.node.ref(Report, 1).say() == "said"
        monkeypatch.setattr(place.node._parts.peers, "recheck", lambda: None)
        limited(tmp_path, place.node.cluster, 10 * TTL)
        await eventually(lambda: place.node._options.trust._identity.until > time.time() + 9 * TTL)
        pass_time(place.owner, TTL - 1)
        await rests_on(link_from(place), time.time() + 9 * TTL)


async def test_new_patterns_hold_on_the_connection_that_is_there(tmp_path: Path) -> None:
    async with guest_of(tmp_path, limited) as place:
        assert await place.node.ref(Report, 1).say() == "said"
        limited(tmp_path, place.node.cluster, 2 * TTL, "Report.make")
        link = link_from(place)
        await eventually(lambda: link.identity is not None and link.identity.allow == ("Report.make",))
        assert isinstance(await raised(place.node.ref(Report, 1).say()), NotAllowed)


async def test_a_node_cannot_extend_anothers_connection(tmp_path: Path) -> None:
    async with guest_of(tmp_path, limited) as place:
        assert await place.node.ref(Report, 1).say() == "said"
        thief = Trust.found(tmp_path / "secret", place.node.cluster, node_id=place.node.id)
        reader, writer = await dial_as(thief, place.owner, LINKS)
        say_hello(thief, place.owner, writer, renews="0" * 32)
        assert b"for an unknown connection" in await rest_of(reader)
        writer.transport.abort()


async def test_connections_between_members_with_the_secret_do_not_expire(tmp_path: Path) -> None:
    def the_secret(folder: Path, cluster: str, ttl: float) -> None:
        write_private(folder / "secret", SECRET.render())

    async with guest_of(tmp_path, the_secret) as place:
        assert await place.node.ref(Report, 1).say() == "said"
        connection = link_from(place).connection
        pass_time(place.owner, 10 * 24 * 3600.0)
        place.owner._parts.peers.recheck()
        assert await place.node.ref(Report, 1).say() == "said"
        assert link_from(place).connection is connection
