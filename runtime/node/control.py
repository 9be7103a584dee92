"""The control channel, through which commands such as `ringcast status` query a running node.

A connection starts with the preamble of channel ``C``, followed by TLS. It carries one request and one response, each a
msgpack map with a four-byte length prefix. Only a peer that could be a member passes the handshake. A limited node may
read what members share anyway, but may not list actors or control nodes. An oversized request is not read, and any
other invalid request gets ``{"error": text}``.

    {"what": "status"}                                        the node, its view, counters and key ids, who
                                                              decides, and what it waits for if it is not ready
    {"what": "report" | "actor" | "actors" | "tree", …}       see `reports.reports`
    {"what": "locate", "class": name, "kind": k, "key": text} the owner of a keyed actor
    {"what": "state" | "delete state", … as for locate}       a durable actor's row; see `durable.admin`
    {"what": "erase state", … as for locate}                  see `durable.ends.erasure`
    {"what": "find states" | "export states", "class": name}  see `durable.inspection.queries`
    {"what": "unsent" | "retry sent" | "drop sent", "ids": …} the messages that this node's actors have yet to send
    {"what": "cancel run" | "retry run", …}                   see `durable.workflows.operator_requests`
    {"what": "approve" | "deny", "name": approval, …}         the same
    {"what": "queues" | "failed items" | "retry items" | …}   see `shared.queues.operator`
    {"what": "restart", "actor": name, "force": bool}         restart an actor; "restart outcome" asks again
    {"what": "leave", "node": id}                             hand the actors over and leave
    {"what": "dissolve", "node": id}                          discard the view and start over
    {"what": "knock", "token": t, "port": p, "times": n}      report whether a UDP probe arrived, and probe back

A request that changes something may name the operator in ``by``, for the audit log.

A class is named in full (``shop.carts:Cart``) or by its last part if that is unambiguous.
"""

from __future__ import annotations

import asyncio
import contextlib
import os
import platform
import socket
import time
from collections.abc import Callable, Mapping
from functools import cached_property
from typing import TYPE_CHECKING, Any, Final, Protocol, cast
from uuid import UUID

import msgpack

from ringcast.errors import HandshakeRefused, NotAllowed, RingcastError
from ringcast.version import __version__

from ...actors.ref import display
from ...discovery.address import join_address, split_address
from ...discovery.msgpack_check import check_msgpack
from ...discovery.partitions.ring import Key
from ...discovery.transport.knock import TOKEN_BYTES
from ...security.audit import audit, audit_refusal, audited
from ...security.channels import CONTROL
from ...security.streams import accepted
from ..durable.rows.row_names import tuple_key
from ..reports.reports import REQUESTS, ReportedNode, Reports
from ..transport.frames import HEAD, PROTOCOL

if TYPE_CHECKING:
    from ...discovery.membership import Membership
    from ...security.identity import Identity
    from ...security.trust import Trust
    from ..activation.host import Host
    from ..config import NodeConfig
    from .restart import Restarts

MAX_REQUEST: Final = 64 * 1024
MAX_DEPTH: Final = 16
"""Maximum nesting of lists and dicts in a request or response."""
MAX_KNOCKS: Final = 10
LIMIT: Final = 5.0
"""The timeout for one request, in seconds."""

AUDITED: Final = {
    "state": "state shown",
    "delete state": "state deleted",
    "erase state": "actor erased",
    "find states": "states found",
    "export states": "states exported",
    "unsent": "messages shown",
    "retry sent": "messages retried",
    "drop sent": "messages dropped",
    "cancel run": "run cancelled",
    "retry run": "run retried",
    "approve": "approval granted",
    "deny": "approval denied",
    "queues": None,
    "failed items": "failed items shown",
    "retry items": "items retried",
    "drop items": "items dropped",
    "clear queue": "queue cleared",
    "restart": "actor restarted",
    "restart outcome": None,
}
"""The requests about actors and their data, with the event that each leaves in the audit log if it succeeds."""

KEY_KINDS: Final[Mapping[str, Callable[[str], Key]]] = {
    "str": str,
    "int": int,
    "bytes": bytes.fromhex,
    "uuid": UUID,
    "tuple": tuple_key,
}
"""Key parsers by the request's ``actor_class``. Each raises ValueError on invalid text."""


def framed(message: dict[str, Any]) -> bytes:
    """Encode a request or response, with its length prefix."""
    body = cast("bytes", msgpack.packb(message, default=str))  # pyright: ignore[reportUnknownMemberType]
    return HEAD.pack(len(body)) + body


def opened(body: bytes) -> dict[str, Any]:
    """Decode the body of a request or response.

    Raises:
        ValueError: If the body is not a valid msgpack map.
    """
    check_msgpack(body, depth=MAX_DEPTH)
    message = cast("object", msgpack.unpackb(body))  # pyright: ignore[reportUnknownMemberType]
    if not isinstance(message, dict):
        raise ValueError("the request is not a map")
    return cast("dict[str, Any]", message)


class ControlledNode(ReportedNode, Protocol):
    """The part of `Node` that the control channel uses."""

    async def leave(self) -> None:
        """Hand the actors over and leave the cluster."""
        ...


class Control:
    """Serves one node's control channel."""

    def __init__(
        self,
        node: ControlledNode,
        host: Host,
        reports: Reports,
        trust: Trust,
        membership: Membership,
        config: NodeConfig,
    ) -> None:
        """Create the server. `trust` authenticates its peers."""
        self._config = config
        self._handshakes: dict[asyncio.Task[Any] | None, None] = {}
        self._answering = 0
        self._node = node
        self._host = host
        self._classes = host.classes
        self._reports = reports
        self._trust = trust
        self._membership = membership
        self.refused = 0
        self.was_told_to_leave = False

    async def serve(self, sock: socket.socket) -> None:
        """Serve one request on a socket whose preamble has been read."""
        me = asyncio.current_task()
        if len(self._handshakes) >= self._config.handshakes_pending:
            oldest = next(iter(self._handshakes))
            del self._handshakes[oldest]
            assert oldest is not None
            oldest.cancel()
        self._handshakes[me] = None
        asker = ""
        with contextlib.suppress(OSError):
            asker = sock.getpeername()[0]
        try:
            async with asyncio.timeout(self._config.handshake_timeout):
                reader, writer = await accepted(sock, self._trust.serving(CONTROL))
        except (OSError, TimeoutError) as error:
            self.refused += 1  # not logged, because anyone can cause this repeatedly
            self._audit_refusal(asker, None, f"the handshake failed: {error!r}")
            return
        finally:
            self._handshakes.pop(me, None)
        self._answering += 1
        who: Identity | None = None
        try:
            async with asyncio.timeout(LIMIT):
                if self._trust.is_encrypted:
                    who = self._trust.peer(writer.get_extra_info("ssl_object"), CONTROL)
                if self._answering > self._config.control_connections:
                    raise HandshakeRefused(
                        f"node {self._node.id} is asked {self._answering} things at a time, and "
                        f"NodeConfig(control_connections={self._config.control_connections}) allows no more: ask again"
                    )
                (size,) = HEAD.unpack(await reader.readexactly(HEAD.size))
                if size > MAX_REQUEST:
                    return
                writer.write(await self._respond(await reader.readexactly(size), asker, who))
                await writer.drain()
        except HandshakeRefused as error:
            self.refused += 1
            self._audit_refusal(asker, who, str(error))
            writer.write(framed({"error": str(error)}))
        except (TimeoutError, OSError, asyncio.IncompleteReadError):
            writer.transport.abort()  # otherwise an unread response would stay buffered forever
        finally:
            self._answering -= 1
            writer.close()

    async def _respond(self, data: bytes, asker: str, who: Identity | None) -> bytes:
        """Answer a request, or report its failure to the requester. A failure must not affect the node."""
        try:
            return framed(await self._answer(opened(data), asker, who))
        except Exception as error:
            why = str(error) if isinstance(error, RingcastError) else f"the request is wrong: {error}"
            return framed({"error": why})

    async def _act(self, request: dict[str, Any], asker: str, who: Identity | None) -> dict[str, Any]:
        what = request["what"]
        reports = self._reports

        def recorded(**fields: object) -> contextlib.AbstractContextManager[dict[str, object]]:
            if (event := AUDITED[what]) is None:
                return contextlib.nullcontext(fields)
            return audited(what, event, node=self._node.id, who=who, address=asker, by=request.get("by"), **fields)

        match what:
            case "restart":
                with recorded(actor=request["actor"], force=bool(request.get("force"))):
                    self._restarts.begin(request["actor"], is_forced=bool(request.get("force")))
                return await self._restarts.outcome(request["actor"])
            case "restart outcome":
                return await self._restarts.outcome(request["actor"])
            case "queues" | "failed items" | "retry items" | "drop items" | "clear queue":
                with recorded(queue=request.get("queue"), ids=_listed(request)) as done:
                    answer = await reports.shared.operate(request)
                    done.update(ids=None, count=answer.get("count"))
            case "find states" | "export states":
                from ..durable.inspection import queries

                actor_class = reports.actor_class(request["class"])
                with recorded(actor_class=actor_class.name, index=request.get("index")) as done:
                    answer = await queries.answer(reports.durable.indexing.indexes, actor_class, request)
                    done.update(count=len(answer.get("lines", ())))
            case "unsent" | "retry sent" | "drop sent":
                with recorded(ids=_listed(request)) as done:
                    answer = await reports.durable.unsent.answer(what, request.get("ids"))
                    done.update(ids=_listed(answer))
            case "cancel run" | "retry run":
                desk = reports.run_desk(request["class"])
                forced = {"force": True} if request.get("force") else {}
                with recorded(actor=request["row"], ids=request["unique_id"], step=request.get("from"), **forced):
                    answer = await desk.act(request, is_retry=what == "retry run")
            case "approve" | "deny":
                with recorded(actor=request["row"], ids=request["unique_id"], step=request["name"]):
                    answer = await reports.run_desk(request["class"]).decide(request, is_approved=what == "approve")
            case "erase state":
                from ..durable.retention.erasure import Erasure

                key = KEY_KINDS[request["kind"]](request["key"])
                erasure = Erasure(reports.durable.retention, reports.actor_class(request["class"]), key)
                with recorded(actor=erasure.name):
                    answer = await erasure.run()
            case _:
                from ..durable.inspection.admin import ShownActor

                key = KEY_KINDS[request["kind"]](request["key"])
                actor = ShownActor(reports.durable.retention, reports.actor_class(request["class"]), key)
                with recorded(actor=actor.name):
                    answer = await (actor.show() if what == "state" else actor.delete())
        return answer

    @cached_property
    def _restarts(self) -> Restarts:
        from .restart import Restarts

        return Restarts(self._reports)

    async def _answer(self, request: dict[str, Any], asker: str, who: Identity | None) -> dict[str, Any]:
        """Carry out a request. Reports are made in slices, and all other answers at once."""
        match request.get("what"):
            case what if _is_limited(who) and what in (
                *REQUESTS,
                *AUDITED,
                "store access",
                "tasks",
                "locate",
                "leave",
                "dissolve",
            ):
                self._audit_refusal(asker, who, f"a limited node may not request {what}")
                raise NotAllowed("a limited node may not ask for actors, nor steer nodes; use the cluster's secret")
            case "run" if request.get("values"):
                fields = {"by": request.get("by"), "row": request.get("row"), "run": request.get("unique_id")}
                audit("run shown", node=self._node.id, who=who, address=asker, **fields)
                return dict(await self._reports.answer("run", request))
            case what if what in REQUESTS:
                return dict(await self._reports.answer(what, request))
            case what if what in AUDITED:
                return await self._act(request, asker, who)
            case "leave" | "dissolve" if request.get("node") != self._node.id:
                raise ValueError(f"the request is for node {request.get('node')!r:.100}, and this is {self._node.id}")
            case "leave":
                audit("node drained", node=self._node.id, who=who, address=asker, by=request.get("by"))
                self.was_told_to_leave = True
                self._host.background(self._node.leave())
                return {}
            case "dissolve":
                audit("node dissolved", node=self._node.id, who=who, address=asker, by=request.get("by"))
                self._membership.dissolve("an operator dissolved the lineage")
                return {}
            case "status":
                return self._status()
            case "store access":
                return {"remedy": await self._reports.durable.enqueuing.public_access_remedy()}
            case "tasks":
                return {"tasks": self._reports.tasks.snapshot(), "slots": self._reports.tasks.slot_counts()}
            case "locate":
                return self._locate(request["class"], KEY_KINDS[request["kind"]](request["key"]))
            case "knock":
                return self._knock(join_address(asker, int(request["port"])), request["token"], int(request["times"]))
            case other:
                known = "status, actors, locate, leave, dissolve and knock, and report, actor and tree"
                raise ValueError(f"it asks for {other!r}; there are {known}")

    def _audit_refusal(self, asker: str, who: Identity | None, reason: str) -> None:
        audit_refusal("command refused", node=self._node.id, who=who, address=asker, reason=reason)

    def _status(self) -> dict[str, Any]:
        from ..reports.decider import standing_of

        node = self._node
        view, waits_for = self._reports.standing()
        return {
            "id": node.id,
            "address": node.address,
            "cluster": node.cluster,
            "pid": os.getpid(),
            "ready": node.ready,
            "waits_for": waits_for,
            "stands_by": not view.number and bool(self._membership.waits_for_row),
            "standing": standing_of(view, may_found=self._reports.may_found),
            "lacks_listen": self._reports.lacks_listen,
            "view": {"lineage": view.lineage, "number": view.number},
            "secret": {"signs": self._trust.signing, "accepts": list(self._trust.accepted)},
            "time": time.time(),
            "versions": {
                "ringcast": __version__,
                "protocol": list(PROTOCOL),
                "python": platform.python_version(),
            },
            "members": self._reports.member_rows(),
            "stats": node.stats(),
            "unfinished_indexes": self._reports.durable.indexing.unfinished(),
        }

    def _knock(self, address: str, token: object, times: int) -> dict[str, Any]:
        if not isinstance(token, bytes) or len(token) != TOKEN_BYTES or not 0 < times <= MAX_KNOCKS:
            raise ValueError(f"a knock takes {TOKEN_BYTES} bytes, and up to {MAX_KNOCKS} of them are sent back")
        split_address(address)  # reject an invalid port before it reaches the membership thread
        self._membership.knock(address, token, times)
        return {"heard": self._membership.has_heard(token)}

    def _locate(self, wanted: str, key: Key) -> dict[str, Any]:
        classes = self._classes
        actor_class = self._reports.actor_class(wanted)
        owner = classes.members[classes.owner(actor_class, key, None)]
        return {
            "class": actor_class.name,
            "actor": display(actor_class.name, key),
            "id": owner.id,
            "address": owner.address,
            "active": key in actor_class.cells if owner.id == self._node.id else None,
        }


def _listed(message: dict[str, Any]) -> str | None:
    return " ".join(map(str, message.get("ids") or ())) or None


def _is_limited(who: Identity | None) -> bool:
    return who is not None and who.allow is not None
