"""The control channel, through which commands such as `ringcast status` query a running node.

A connection starts with the preamble of channel ``C``, followed by TLS. It carries one request and one response, each a
msgpack map with a four-byte length prefix. Only a peer that could be a member passes the handshake. A limited node may
read what members share anyway, but may not list actors or control nodes. An oversized request is not read, and any
other invalid request gets ``{"error": text}``.

    {"what": "status"}                                        the node, its view, counters and key ids, and
                                                              what it is waiting for if it is not ready
    {"what": "actors", "class": name or None, "limit": n}     the node's activations
    {"what": "locate", "class": name, "kind": k, "key": text} the owner of a keyed actor
    {"what": "leave", "node": id}                             hand the actors over and leave
    {"what": "dissolve", "node": id}                          discard the view and start over
    {"what": "knock", "token": t, "port": p, "times": n}      report whether a UDP probe arrived, and probe back

A class is named in full (``shop.carts:Cart``) or by its last part if that is unambiguous.
"""

from __future__ import annotations

import asyncio
import os
import platform
import socket
import time
from collections.abc import Callable, Collection, Mapping
from time import monotonic
from typing import TYPE_CHECKING, Any, Final, Protocol, cast
from uuid import UUID

import msgpack

from ringcast.errors import HandshakeRefused, NotAllowed, RingcastError
from ringcast.version import __version__

from ...actors.ref import SPAWNED, display
from ...discovery.address import join_address, split_address
from ...discovery.msgpack_check import check_msgpack
from ...discovery.partitions.ring import Key
from ...discovery.transport.knock import TOKEN_BYTES
from ...security.channels import CONTROL
from ...security.streams import accepted
from ..routing.node_calls import SYSTEM
from ..supervision.child_side import supervisor_of
from ..supervision.spawn_state import require_spawn_state, spawn_state_of
from ..transport.frames import HEAD, PROTOCOL

if TYPE_CHECKING:
    from ...discovery.member import View
    from ...discovery.membership import Membership
    from ...security.trust import Trust
    from ..activation.cell import Cell
    from ..activation.host import Host
    from ..config import NodeConfig
    from ..registry.rows import Row
    from ..supervision.lifecycle import Lifecycle

MAX_REQUEST: Final = 64 * 1024
MAX_DEPTH: Final = 16
"""Maximum nesting of lists and dicts in a request or response."""
MAX_KNOCKS: Final = 10
LIMIT: Final = 5.0
"""The timeout for one request, in seconds."""
MAX_LISTED: Final = 10_000
"""Maximum actors in one response. Listing blocks the event loop for a few microseconds per actor."""

KEY_KINDS: Final[Mapping[str, Callable[[str], Key]]] = {
    "str": str,
    "int": int,
    "bytes": bytes.fromhex,
    "uuid": UUID,
}
"""Key parsers by the request's ``kind``. Each raises ValueError on invalid text."""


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
        raise ValueError("it is not a map")
    return cast("dict[str, Any]", message)


class ControlledNode(Protocol):
    """The part of `Node` that the control channel uses."""

    @property
    def id(self) -> str:
        """The node's id."""
        ...

    @property
    def address(self) -> str:
        """The node's advertised address."""
        ...

    @property
    def cluster(self) -> str:
        """The name of the cluster."""
        ...

    @property
    def ready(self) -> bool:
        """Whether the node can serve calls."""
        ...

    def stats(self) -> dict[str, int | float]:
        """Return the node's counters by name."""
        ...

    async def leave(self) -> None:
        """Hand the actors over and leave the cluster."""
        ...


class Control:
    """Serves one node's control channel."""

    def __init__(
        self,
        node: ControlledNode,
        host: Host,
        lifecycle: Lifecycle,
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
        self._kinds = host.kinds
        self._lifecycle = lifecycle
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
        try:
            async with asyncio.timeout(self._config.handshake_timeout):
                reader, writer = await accepted(sock, self._trust.serving(CONTROL))
        except (OSError, TimeoutError):
            self.refused += 1  # not logged, because anyone can cause this repeatedly
            return
        finally:
            self._handshakes.pop(me, None)
        self._answering += 1
        is_limited = False
        try:
            async with asyncio.timeout(LIMIT):
                if self._trust.is_encrypted:
                    is_limited = self._trust.peer(writer.get_extra_info("ssl_object"), CONTROL).allow is not None
                if self._answering > self._config.control_connections:
                    raise HandshakeRefused(
                        f"node {self._node.id} is asked {self._answering} things at a time, and "
                        f"NodeConfig(control_connections={self._config.control_connections}) allows no more: ask again"
                    )
                (size,) = HEAD.unpack(await reader.readexactly(HEAD.size))
                if size > MAX_REQUEST:
                    return
                asker = writer.get_extra_info("peername")[0]
                writer.write(self._answer(await reader.readexactly(size), asker, is_limited=is_limited))
                await writer.drain()
        except HandshakeRefused as error:
            self.refused += 1
            writer.write(framed({"error": str(error)}))
        except (TimeoutError, OSError, asyncio.IncompleteReadError):
            writer.transport.abort()  # otherwise an unread response would stay buffered forever
        finally:
            self._answering -= 1
            writer.close()

    def _answer(self, data: bytes, asker: str, *, is_limited: bool = False) -> bytes:
        try:
            return framed(self._answered(data, asker, is_limited))
        except RingcastError as error:
            return framed({"error": str(error)})
        except Exception as error:  # report any failure to the requester; it must not affect the node
            return framed({"error": f"the request is wrong: {error}"})

    def _answered(self, data: bytes, asker: str, is_limited: bool) -> dict[str, Any]:
        request = opened(data)
        match request.get("what"):
            case "actors" | "locate" | "leave" | "dissolve" if is_limited:
                raise NotAllowed("a limited node may not ask for actors, nor steer nodes; use the cluster's secret")
            case "leave" | "dissolve" if request.get("node") != self._node.id:
                raise ValueError(f"it is for node {request.get('node')!r:.100}, and this is {self._node.id}")
            case "leave":
                self.was_told_to_leave = True
                self._host.background(self._node.leave())
                return {}
            case "dissolve":
                self._membership.dissolve("an operator has given the lineage up")
                return {}
            case "status":
                return self._status()
            case "actors":
                return self._actors(request.get("class"), int(request.get("limit", MAX_LISTED)))
            case "locate":
                return self._locate(request["class"], KEY_KINDS[request["kind"]](request["key"]))
            case "knock":
                return self._knock(join_address(asker, int(request["port"])), request["token"], int(request["times"]))
            case other:
                raise ValueError(f"it asks for {other!r}; there are status, actors, locate, leave, dissolve and knock")

    def _status(self) -> dict[str, Any]:
        node = self._node
        view, waits_for = self._waiting_reason()
        return {
            "id": node.id,
            "address": node.address,
            "cluster": node.cluster,
            "pid": os.getpid(),
            "ready": node.ready,
            "waits_for": waits_for,
            "view": {"lineage": view.lineage, "number": view.number},
            "secret": {"signs": self._trust.signing, "accepts": list(self._trust.accepted)},
            "time": time.time(),
            "versions": {
                "ringcast": __version__,
                "protocol": list(PROTOCOL),
                "python": platform.python_version(),
            },
            "members": [
                {
                    "id": member.id,
                    "incarnation": member.incarnation,
                    "address": member.address,
                    "labels": dict(member.labels),
                    "hosts": sorted(member.hosts),
                    "leaving": member.leaving,
                    "started_ms": member.started_ms,
                }
                for member in view.members
            ],
            "stats": node.stats(),
        }

    def _waiting_reason(self) -> tuple[View, str]:
        """Return the installed view (or the last known one), and what the node is waiting for."""
        installed = self._kinds.view
        waiting_reason = self._membership.waiting_reason
        return (
            installed if installed is not None else waiting_reason.view,
            "" if self._node.ready else waiting_reason.waits_for,
        )

    def _actors(self, wanted: str | None, limit: int) -> dict[str, Any]:
        limit = min(limit, MAX_LISTED)
        total, listed = 0, list[dict[str, Any]]()
        for kind in list(self._kinds.by_name.values()):
            if wanted is None or is_named(kind.name, wanted):
                total += len(kind.cells)
                cells = (cell for _, cell in zip(range(limit - len(listed)), kind.cells.values(), strict=False))
                listed.extend(_describe_cell(cell, self._lifecycle) for cell in cells)
        for row, why in self._lifecycle.registry.waiting():
            if wanted is None or is_named(row.id[0], wanted):
                total += 1
                if len(listed) < limit:
                    listed.append(_describe_row(row, why))
        return {"total": total, "actors": listed}

    def _knock(self, address: str, token: object, times: int) -> dict[str, Any]:
        if not isinstance(token, bytes) or len(token) != TOKEN_BYTES or not 0 < times <= MAX_KNOCKS:
            raise ValueError(f"a knock takes {TOKEN_BYTES} bytes, and up to {MAX_KNOCKS} of them are sent back")
        split_address(address)  # reject an invalid port before it reaches the membership thread
        self._membership.knock(address, token, times)
        return {"heard": self._membership.has_heard(token)}

    def _locate(self, wanted: str, key: Key) -> dict[str, Any]:
        kinds = self._kinds
        hosted = {name for member in kinds.members.values() for name in member.hosts}
        kind = kinds.named(_full_name(wanted, (hosted | kinds.by_name.keys()) - {SYSTEM}))
        owner = kinds.members[kinds.owner(kind, key, None)]
        return {
            "class": kind.name,
            "actor": display(kind.name, key),
            "id": owner.id,
            "address": owner.address,
            "active": key in kind.cells if owner.id == self._node.id else None,
        }


def is_named(name: str, wanted: str) -> bool:
    """Return whether `wanted` is the class name `name` or its last part."""
    return wanted in (name, name.rpartition(":")[2], name.rpartition(".")[2])


def _full_name(wanted: str, names: Collection[str]) -> str:
    """Return the single known class name that matches `wanted`.

    Unknown classes are refused, so that a request cannot make the node store a new name.
    """
    fitting = [wanted] if wanted in names else sorted(name for name in names if is_named(name, wanted))
    match fitting:
        case [name]:
            return name
        case []:
            known = ", ".join(sorted(names)) or "none"
            raise RingcastError(f"no member hosts a class {wanted!r}; hosted are: {known}")
        case _:
            raise RingcastError(f"{wanted!r} may be any of {', '.join(fitting)}; give the whole name")


def _describe_cell(cell: Cell, lifecycle: Lifecycle) -> dict[str, Any]:
    now = monotonic()
    running = [] if cell.current is None else [(cell.current, cell.since)]
    running += [(envelope, since) for envelope, _, since, _ in (cell.side or {}).values()]
    return {
        "actor": cell.name,
        "class": cell.kind.name,
        "state": _state(cell, lifecycle),
        "mailbox": len(cell.queue or ()) + len(cell.parked or ()),
        "running": [{"method": envelope[0].name, "seconds": round(now - since, 3)} for envelope, since in running],
        "supervisor": supervisor_of(cell),
        "restart": None if cell.spawn_state is None else require_spawn_state(cell).restart.value,
        "restarts": 0 if cell.spawn_state is None else require_spawn_state(cell).restarts,
        "failures": cell.failures,
    }


def _describe_row(row: Row, why: str) -> dict[str, Any]:
    """Describe a spawned actor that has a registry row but is not running on any node."""
    (class_name, path), parent = row.id, row.parent
    return {
        "actor": display(class_name, (SPAWNED, path)),
        "class": class_name,
        "state": f"waiting: {why}",
        "waits_for": why,
        "mailbox": 0,
        "running": [],
        "supervisor": "root" if parent is None else display(*parent),
        "restart": row.restart.value,
        "restarts": 0,
        "failures": 0,
    }


def _state(cell: Cell, lifecycle: Lifecycle) -> str:
    spawn_state = spawn_state_of(cell)
    if cell.is_going:
        return "ending"
    if lifecycle.supervisors.is_failing(cell, monotonic()):
        return "failing"
    if cell.actor is not None and cell.retiring is None:
        return "active"
    return "restarting" if cell.failures or (spawn_state is not None and spawn_state.restarts) else "starting"
