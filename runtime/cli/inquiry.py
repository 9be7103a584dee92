"""Queries a running cluster over the control channel, without joining it.

The member list comes from a node that the user names, or from nodes discovered on this machine. All members are then
queried concurrently, each with its own timeout, so a hung member does not block the others.
"""

import asyncio
import contextlib
import functools
import ssl
from collections.abc import Collection, Iterable, Mapping
from functools import partial
from typing import Any, cast
from weakref import WeakValueDictionary

import click

from ringcast.errors import HandshakeRefused
from ringcast.security.channels import CONTROL
from ringcast.security.generated_secrets import project_advice
from ringcast.security.streams import dialled
from ringcast.security.trust import Trust, explained

from ...discovery.transport.address import split_address
from ...discovery.transport.preamble import preamble
from ...discovery.window import THIS_RELEASE
from .. import framework
from ..clients.announcements import discover_local
from ..logs.printable import on_one_line
from ..node.control import framed, opened
from ..node.host_lists import SHARES_HOSTS, with_own_hosts
from ..reports.errors import NoAnswerError as NoAnswerError
from ..reports.errors import RefusedError
from ..reports.shapes import MemberRow
from ..reports.stalls import answer_within
from ..transport.frames import HEAD

MAX_ANSWER = 64 << 20

REQUESTS_PER_NODE = 4
"""How many requests one command sends to a node at once: half of the default of ``control_connections``."""

Answer = dict[str, Any]

TOO_OLD = f"runs a ringcast before 0.{THIS_RELEASE - 1}, which is too old for the commands of 0.{THIS_RELEASE}"
OLD_NODE_ADVICE = "use the node's own `ringcast` command, and upgrade it one release at a time"


class LimitedPeer(HandshakeRefused):
    """A request was not sent, because the node has a limited credential."""


async def exchange(
    trust: Trust,
    address: str,
    request: Mapping[str, Any],
    expected: str | None = None,
    *,
    refuses_limited: bool = False,
) -> Answer:
    """Send a request like `Inquiry.ask`, but without a timeout and without translating errors.

    Raises:
        OSError: If the node is unreachable, or the handshake fails.
        HandshakeRefused: If the node belongs to another cluster, or is not the expected node.
        EOFError: If the connection closes before the answer arrives.
        ValueError: If the answer is malformed.
    """
    reader, writer = await dialled(*split_address(address), trust.dialling(CONTROL), preamble(CONTROL))
    try:
        if trust.is_encrypted:
            peer = trust.peer(writer.get_extra_info("ssl_object"), CONTROL, expected)
            if refuses_limited and peer.allow is not None:
                raise LimitedPeer("it is a limited node")
        if request.get("what") == "status":
            request = {**request, SHARES_HOSTS: True}
        writer.write(framed(dict(request)))
        (size,) = HEAD.unpack(await reader.readexactly(HEAD.size))
        if size > MAX_ANSWER:
            raise ValueError(f"{size} bytes")
        return with_own_hosts(opened(await reader.readexactly(size)))
    finally:
        writer.close()
        with contextlib.suppress(OSError):
            await writer.wait_closed()


def is_too_old(status: Answer) -> bool:
    """Return whether a status is that of a node which is older than the release before."""
    _, highest = status.get("versions", {}).get("protocol", (0, 0))
    return bool(highest < THIS_RELEASE - 1)


def answered(replies: Iterable[tuple[Answer, Answer | NoAnswerError]]) -> list[tuple[Answer, Answer]]:
    """Return the members that have answered, each with its answer."""
    return [(member, answer) for member, answer in replies if not isinstance(answer, NoAnswerError)]


def unanswered(replies: Iterable[tuple[Mapping[str, Any], object]]) -> list[Answer]:
    """Describe the members whose reply is an error."""
    return [
        {"node": member["id"], "address": member["address"], "reason": str(answer)}
        for member, answer in replies
        if isinstance(answer, NoAnswerError)
    ]


class Inquiry:
    """Sends control requests to the members of one cluster."""

    def __init__(
        self, trust: Trust, node: str | None, limit: float, *, refuses_limited: bool = False, other: Trust | None = None
    ) -> None:
        """Start from `node`, or from discovered nodes if None. `limit` is the timeout per request in seconds.

        With `refuses_limited`, no request is sent to a node whose credential is limited. The secret of `other` is
        tried if no node has that of `trust`.
        """
        self._other = other
        self._refuses_limited = refuses_limited
        self._trust = trust
        self._node = node
        self._limit = limit
        self._roster: list[MemberRow] = []
        self._slots = WeakValueDictionary[str, asyncio.Semaphore]()
        """By address. An unused one is dropped, because a command may send its next request on another event loop."""

    @property
    def trust(self) -> Trust:
        """The identity with which requests are sent. It stays once a node has answered."""
        return self._trust

    async def _exchange(self, address: str, request: Answer, expected: str | None) -> Answer:
        send = partial(
            exchange, address=address, request=request, expected=expected, refuses_limited=self._refuses_limited
        )
        try:
            answer = await send(self._trust)
        except ssl.SSLCertVerificationError:
            if (other := self._other) is None:
                raise
            answer = await send(other)
            self._trust = other
        self._other = None
        return answer

    async def ask(self, address: str, what: str, expected: str | None = None, /, **details: object) -> Answer:
        """Send a request to one node and return its answer.

        Args:
            address: ``"host:port"``.
            what: The kind of request; see `node.control`.
            expected: The id of the node that must answer; None for any node of the cluster.
            details: The other fields of the request.

        Raises:
            NoAnswerError: If the peer is unreachable, times out, is not a node, or refuses the request.
        """
        slots = self._slots.setdefault(address, asyncio.Semaphore(REQUESTS_PER_NODE))
        try:
            async with slots, answer_within(self._limit, self._trust, address, expected):
                answer = await self._exchange(address, {"what": what, **details}, expected)
        except asyncio.IncompleteReadError:
            raise NoAnswerError("closed the connection: it is not a ringcast node, or is leaving") from None
        except HandshakeRefused as error:
            raise NoAnswerError(str(error)) from None
        except (ssl.SSLError, ConnectionAbortedError) as error:
            raise NoAnswerError(explained(error)) from None
        except OSError as error:
            raise NoAnswerError(f"cannot be reached ({error.strerror or error})") from None
        except ValueError as error:
            raise NoAnswerError(f"sent a reply that is not valid for a ringcast node ({error})") from None
        if "error" in answer:
            raise RefusedError(str(answer["error"]))
        if what == "status" and is_too_old(answer):
            raise RefusedError(f"{TOO_OLD}: {OLD_NODE_ADVICE}")
        return answer

    async def first(self) -> Answer:
        """Return the status of the first node that answers.

        Raises:
            NoAnswerError: If there is none.
        """
        return (await self._entries())[0]

    async def members(self) -> dict[str, Answer]:
        """Return the member records of all discovered views, by node id.

        Raises:
            NoAnswerError: If no node answers.
        """
        members: dict[str, Answer] = {}
        for status in await self._entries():
            for member in cast("list[Answer]", status["members"]):
                members.setdefault(member["id"], member)
        return members

    async def member(self, wanted: str) -> Answer:
        """Return the member with the given address or id prefix.

        Raises:
            NoAnswerError: If no member matches, or several do.
        """
        members = await self.members()
        fitting = [one for one in members.values() if one["address"] == wanted or one["id"].startswith(wanted)]
        if len(fitting) == 1:
            return fitting[0]
        known = ", ".join(f"{one['id']} ({one['address']})" for one in fitting or members.values())
        raise NoAnswerError(f"{'no' if not fitting else 'more than one'} member matches {wanted!r}; members: {known}")

    async def roster(self) -> list[MemberRow]:
        """See `Cluster.roster`. Later calls ask the known members, so a watcher outlives the node it started from."""
        statuses = await self._statuses(self._roster[:1]) or await self._statuses(self._roster[1:])
        statuses = statuses or await self._entries()
        members: dict[str, MemberRow] = {one["id"]: one for status in statuses for one in status["members"]}
        answering = {status["id"] for status in statuses if status["ready"]} or {statuses[0]["id"]}
        self._roster = sorted(members.values(), key=lambda member: member["id"] not in answering)
        return self._roster

    async def request(self, member: Mapping[str, Any], what: str, details: Mapping[str, Any]) -> Answer:
        return await self.ask(member["address"], what, member["id"], **details)

    async def _statuses(self, members: list[MemberRow]) -> list[Answer]:
        answers = await asyncio.gather(*(self.request(one, "status", {}) for one in members), return_exceptions=True)
        return [answer for answer in answers if isinstance(answer, dict)]

    async def everywhere(
        self, what: str, only: Collection[str] = (), /, **details: object
    ) -> list[tuple[Answer, Answer | NoAnswerError]]:
        """Send a request to every member, or to those with the ids in `only`; return each with its answer or error.

        Raises:
            NoAnswerError: If no node provides the member list.
        """
        members = [member for member in (await self.members()).values() if member["id"] in only or not only]
        answers = await asyncio.gather(*(self.request(one, what, details) for one in members), return_exceptions=True)
        replies: list[tuple[Answer, Answer | NoAnswerError]] = []
        for member, answer in zip(members, answers, strict=True):
            if not isinstance(answer, dict | NoAnswerError):
                raise answer
            replies.append((member, answer))
        return replies

    async def locate(self, wanted: str, kind: str, key: str) -> Answer:
        """Return the owner of an actor, and whether the actor is active there.

        Only the owner knows whether the actor is active. During a view change it may name another owner, which is then
        queried in turn.

        Raises:
            NoAnswerError: If no node answers, or the node does not know the class.
        """
        request = {"class": wanted, "kind": kind, "key": key}
        place = await self.ask((await self.first())["address"], "locate", **request)
        with contextlib.suppress(NoAnswerError):
            for _ in range(3):
                if place["active"] is not None:
                    break
                place = await self.ask(place["address"], "locate", **request)
        return place

    async def _entries(self) -> list[Answer]:
        """Return the status of the named node, or of all discovered nodes."""
        if self._node is None:
            return await self._found()
        try:
            return [await self.ask(self._node, "status")]
        except NoAnswerError as error:
            raise NoAnswerError(f"node {self._node}: {error}") from None

    async def _found(self) -> list[Answer]:
        try:
            addresses = await discover_local(self._trust.tags)
            if not addresses and self._other is not None:
                addresses = await discover_local(self._other.tags)
        except OSError as error:
            raise NoAnswerError(
                f"no multicast on this machine ({error}), so no node can be found: name one with --node host:port"
            ) from None
        answers = await asyncio.gather(*map(self._status_of_discovered, addresses), return_exceptions=True)
        statuses = [answer for answer in answers if isinstance(answer, dict)]
        if not statuses:
            silent = "".join(f"; {at}: {why}" for at, why in zip(addresses, answers, strict=True))
            advice = "" if self._trust.is_named else project_advice(self._trust.cluster)
            raise NoAnswerError(
                f"no node of cluster {self._trust.cluster!r} answers on this machine{silent}. Start one with "
                "`ringcast up`. If one runs, give its secret with --secret and its cluster's name with --cluster, or "
                f"name it with --node host:port{advice}"
            )
        return statuses

    async def _status_of_discovered(self, address: str) -> Answer:
        status = await self.ask(address, "status")
        require_same_database(status)
        return status


def require_same_database(status: Mapping[str, Any]) -> None:
    """Raise `NoAnswerError` if the settings of a discovered node name another database than those of this command.

    That keeps a command of ``manage.py`` away from the nodes of another deployment on the same machine.

    Staging and production may share an account, and thus the user's secret and the default cluster name. Their
    databases tell them apart. The store's id would not, because a restored copy has the same.
    """
    own = framework.databases()
    of_node: dict[str, str] = status.get("databases", {})
    if not own or not of_node:
        return
    difference = f"uses the database {_describe(of_node)}, but these settings name {_describe(own)}"
    shared_names = own.keys() & of_node.keys()
    if not shared_names:
        raise NoAnswerError(f"it was skipped, because it {difference}")
    # One server can have several addresses, as behind PgBouncer, so another host proves nothing.
    if all(own[name] != of_node[name] for name in shared_names):
        _warn_once(
            f"Warning: a node on this machine {difference}. The command is sent to it anyway. If it belongs to "
            "another deployment, give each its own RINGCAST_CLUSTER."
        )


def _describe(databases: Mapping[str, str]) -> str:
    return on_one_line(" and ".join(f"{name!r} at {server}" for name, server in databases.items()))


@functools.cache
def _warn_once(text: str) -> None:
    click.echo(text, err=True)
