"""`HttpPort`: connects a node to the `http` package. Imported only if the node serves HTTP."""

from contextlib import ExitStack
from functools import partial
from typing import TYPE_CHECKING

from ringcast.system.sockets import CAN_SHARE_PORTS

from ...discovery.features import HTTP
from ...discovery.transport.address import is_loopback
from ..http.extras import require_extra
from ..http.ports import PortInUse, is_worker, listen, port_identity, reachable_host, reserved
from ..http.settings import TokenFile, parse_address, read_token
from ..http.vitals import Vitals

if TYPE_CHECKING:
    from ..http.server import Server
    from .instance import NodeInstance

_NOT_RUNNING = {
    "new": "the node has not started",
    "inherited": "the node runs in the parent of this process",
    "starting": "the node has not joined its cluster yet",
    "leaving": "the node is leaving",
    "stopped": "the node has stopped",
}
_FOR_MAJORITY = "the node has no lease: it does not reach a majority of the members"
_FOR_PATH = "the node stands by, because it cannot connect to a member: `ringcast status` says to which"
_FOR_STORE = "the node waits until its store lets it serve: `ringcast status` says why"


def vitals_of(instance: NodeInstance) -> Vitals:
    """Read the state of a node's instance. Thread-safe."""
    state = instance.state
    is_alive = instance.has_membership and not instance.watchdog.has_given_up

    reasons = (
        []
        if is_alive
        else [
            "the node has given itself up (ended its membership after a failure): see its log, and restart the process"
        ]
    )
    if state != "running":
        reasons.append(_NOT_RUNNING[state])
    elif (loss := instance.parts.store.failures.loss) is not None:
        reasons.append(f"the node's store was {loss}, so it can save nothing")
    elif why := instance.parts.store.why_unfit():
        reasons.append(why)
    elif not instance.is_ready and instance.membership.waiting_reason.is_for_path:
        reasons.append(_FOR_PATH)
    elif not instance.is_ready:
        reasons.append(_FOR_STORE if instance.membership.waiting_reason.is_for_row else _FOR_MAJORITY)

    loop = instance.loop if state in ("running", "leaving") else None
    return Vitals(is_alive, reasons, instance.watchdog.stall, loop, instance.reports, instance.parts.node_calls)


class HttpOption:
    """The options ``http`` and ``http_token`` of a node."""

    def __init__(self, address: str, token_file: TokenFile) -> None:
        """Validate the options, or raise `ConfigError`."""
        self.host, self.port = parse_address(address)
        require_extra("http", f"serving HTTP on {address}")
        self.token = read_token(token_file)
        self.features = {HTTP: port_identity(self.host, self.port)} if self.port else {}

    def new_port(self) -> HttpPort:
        """Return the port for one instance, not yet open."""
        return HttpPort(self)


class HttpPort:
    """The HTTP port of one instance. It is open from before the node joins until it has left."""

    def __init__(self, option: HttpOption) -> None:
        self._option = option
        self._server: Server | None = None
        self._reservation = ExitStack()

    @property
    def address(self) -> str | None:
        """The bound address, while the port is open."""
        return None if self._server is None else self._server.address

    def open(self, instance: NodeInstance) -> None:
        """Start serving, or raise `ConfigError` if the port is in use."""
        from ..http.access import DashboardAccess
        from ..http.operations import operations_app
        from ..http.server import Server

        option = self._option
        access = DashboardAccess(option.token, is_public=not is_loopback(option.host), node=lambda: instance.id)
        app = operations_app(partial(vitals_of, instance), access, port_identity=option.features.get(HTTP))

        # The workers of one web server all have the same options, and so the same port.
        is_shared = option.port != 0 and is_worker()
        if is_shared:
            self._reservation.enter_context(reserved(option.host, option.port, instance.options.cluster))

        host = reachable_host(option.host, instance.options.advertise)
        try:
            self._server = Server(app, listen(host, option.port, is_shared=is_shared and CAN_SHARE_PORTS))
        except PortInUse:
            if CAN_SHARE_PORTS or not is_shared:
                raise
            what = "this worker serves no HTTP: the port is in use, and on Windows only one worker can have it"
            instance.log.warning(what, port=option.port)
            return
        instance.log.info("serving HTTP", url=f"http://{self.address}/", dashboard=access.audience)

    async def close(self) -> None:
        """Stop serving."""
        self._reservation.close()
        server = self._server
        self._server = None
        if server is not None:
            await server.stop()
