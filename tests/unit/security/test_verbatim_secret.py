"""A secret file that gave release 0.1.0 another key, and the user's own secret under pytest."""

from __future__ import annotations

import asyncio
import base64
import os
import time
from pathlib import Path

import pytest

from ringcast import Actor, Client, HandshakeRefused, Node, Seeds, testing
from ringcast.security.credential import issue
from ringcast.security.private import INSTEAD, usual_data, write_private
from ringcast.security.secret import Key, Secret, new_key
from ringcast.testing import simulated
from tests.unit.runtime.places import new_cluster

TEXT = "aZ3" + base64.b64encode(os.urandom(48)).decode()
FORMS = {
    "quotes": f'"{TEXT}"'.encode(),
    "byte order mark": f"{TEXT}\n".encode("utf-8-sig"),
    "CRLF lines": f"{TEXT[:30]}\r\n{TEXT[30:]}".encode(),
    "key lines with a byte order mark": Secret((new_key(time.time()),)).render().encode("utf-8-sig"),
}


class Door(Actor, expose=True):
    async def knock(self) -> str:
        return "open"


def saved(path: Path, data: bytes) -> Path:
    path.touch(0o600)
    path.write_bytes(data)
    return path


@pytest.mark.parametrize("form", FORMS)
def test_the_bytes_as_they_are_stay_a_key(form: str) -> None:
    secret = Secret.parse(FORMS[form], "it")
    assert secret.verbatim == Key(FORMS[form]) != secret.signing


def test_a_plain_file_has_one_reading() -> None:
    for data in (f"{TEXT}\r\n".encode(), Secret((new_key(time.time()),)).render().encode(), b"\0" + os.urandom(40)):
        assert Secret.parse(data, "it").verbatim is None


@pytest.mark.parametrize("form", ["quotes", "key lines with a byte order mark"])
async def test_a_credential_of_either_reading_is_accepted(form: str, tmp_path: Path) -> None:
    file = saved(tmp_path / "secret", FORMS[form])
    async with Node(cluster=new_cluster(), discovery=[], secret=file) as node:
        async with Client(node.address, cluster=node.cluster, secret=file) as client:
            assert await client.ref(Door, "a").knock() == "open"
        for key in Secret.read(file).accepted:
            credential = issue(Secret((key,)), node.cluster, "client", "web", now=time.time(), ttl=600)
            async with Client(node.address, credential=credential) as client:
                assert await client.ref(Door, "a").knock() == "open"


async def test_a_node_joins_one_that_still_signs_with_the_verbatim_key(tmp_path: Path) -> None:
    """A node of 0.11 does so if its cluster once had one of 0.1."""
    file, cluster = saved(tmp_path / "secret", FORMS["quotes"]), new_cluster()
    reversed_keys = Secret(Secret.read(file).accepted[::-1]).render().encode()
    async with (
        Node(cluster=cluster, discovery=[], secret=reversed_keys) as other,
        Node(cluster=cluster, discovery=[Seeds([other.address])], secret=file, hosts=[]) as node,
    ):
        await node.wait_for_members(2, 20)
        assert await node.ref(Door, "a").knock() == "open"


@pytest.mark.parametrize("signs_verbatim", [False, True])
async def test_a_new_limited_node_joins_whichever_key_its_cluster_signs_with(
    signs_verbatim: bool, tmp_path: Path
) -> None:
    secret, cluster = Secret.parse(FORMS["quotes"], "it"), new_cluster()
    credential = issue(secret, cluster, "node", "edge", now=time.time(), ttl=600, allow=["Door.*"])
    file = saved(tmp_path / "edge", credential.render().encode())
    keys = Secret(secret.accepted[::-1]).render().encode() if signs_verbatim else FORMS["quotes"]
    async with (
        Node(cluster=cluster, discovery=[], secret=keys) as other,
        Node(cluster=cluster, discovery=[Seeds([other.address])], secret=file, hosts=[]) as node,
    ):
        await node.wait_for_members(2, 20)
        assert await node.ref(Door, "a").knock() == "open"


@simulated(tls=True)
async def test_limited_nodes_with_credentials_of_either_reading_share_a_cluster(tmp_path: Path) -> None:
    file = saved(tmp_path / "secret", FORMS["quotes"])
    secret = Secret.read(file)
    async with testing.cluster(3, secret=file, hosts=[__name__]) as c:
        for name, issuer in (("new", secret), ("old", Secret(secret.accepted[1:]))):
            credential = issue(issuer, "simulated", "node", name, now=time.time(), ttl=6000, allow=["Door.*"])
            await c.add(secret=saved(tmp_path / name, credential.render().encode()), hosts=[])
        await c.add()
        await c.leave(0)
        await asyncio.sleep(60)
        for node in c.running:
            assert len(node.members) == 5
            assert [await node.ref(Door, key).knock() for key in range(20)] == ["open"] * 20
            assert all(member.features["paths"] == "" for member in node.members)


async def test_a_test_reaches_a_running_service_by_its_address(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("XDG_DATA_HOME", str(tmp_path / "home"))
    async with Node(cluster=new_cluster(), discovery=[]) as service:
        write_private(tmp_path / "tests" / INSTEAD, str(usual_data()))
        monkeypatch.setenv("RINGCAST_TEST_DATA", str(tmp_path / "tests"))
        async with Client(service.address, cluster=service.cluster) as client:
            assert await client.ref(Door, "a").knock() == "open"
        with pytest.raises(HandshakeRefused, match=f"Under pytest.*secret='{usual_data()}/secret'"):
            await Node(cluster=service.cluster, discovery=[Seeds([service.address])]).start()
        with pytest.raises(HandshakeRefused, match="another secret"):
            await Client(service.address, cluster=service.cluster, secret=tmp_path / "tests" / "secret").start()
