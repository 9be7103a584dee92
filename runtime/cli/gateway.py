"""`ringcast gateway`: serves actors over HTTP, as a member that hosts nothing or as a client."""

from __future__ import annotations

import asyncio
import socket
import sys
from collections.abc import Sequence
from typing import TYPE_CHECKING, Any
from uuid import UUID

import click

from ringcast.errors import ConfigError, RingcastError

from ...actors.actor import Actor, actor_type
from ...discovery.address import is_loopback, join_address, split_address
from ...discovery.sources.dns import Dns
from ...discovery.sources.source import Seeds, Source
from ..clients.client import Client
from ..config import NodeConfig
from ..http.gateway.hooks import LOOPBACK_ONLY, MAX_BODY
from ..http.ports import listen
from ..http.settings import parse_address
from ..logs.setup import set_up_logs
from ..node import http_gateway
from ..node.node import Node
from ..run import run
from .options import SECRET, TLS_CA, TLS_CERT, TLS_KEY, certificates, checked_address, print_json
from .up import _end_of, import_modules, on_stop

if TYPE_CHECKING:
    from ..http.gateway.app import GatewayApp

KEY_TYPES: dict[str, type] = {"str": str, "int": int, "uuid": UUID}


@click.command()
@click.argument("modules", metavar="MODULE[:CLASS]...", nargs=-1, required=True)
@click.option("--http", metavar="HOST:PORT", default="127.0.0.1:8000", show_default=True, help="Address to serve on.")
@click.option(
    "--authenticate",
    metavar="MODULE:FUNCTION",
    help="Function that returns a request's user, or `none` to serve everyone. Required beyond the loopback.",
)
@click.option("--authorize", metavar="MODULE:FUNCTION", help="Function that allows or refuses a user's call.")
@click.option("--key", "keys", metavar="CLASS=TYPE", multiple=True, help="Read this class's keys as int or uuid.")
@click.option(
    "--error", "errors", metavar="MODULE:CLASS=STATUS", multiple=True, help="Answer this exception with this status."
)
@click.option("--max-body", type=click.IntRange(min=1), default=MAX_BODY, show_default=True, help="Bytes per request.")
@click.option("--credential", metavar="FILE", help="Connect as a client with this credential, instead of joining.")
@click.option(
    "--seed",
    "--node",
    "seeds",
    metavar="HOST:PORT",
    multiple=True,
    callback=checked_address,
    help="Reach the cluster through this node. May be repeated.",
)
@click.option("--dns", metavar="NAME:PORT", callback=checked_address, help="Reach it through this DNS name.")
@click.option("--cluster", envvar="RINGCAST_CLUSTER", show_envvar=True, help="Name of the cluster.")
@click.option("--listen", metavar="HOST:PORT", help="The member's own address, as for `ringcast up`.")
@click.option("--advertise", metavar="HOST:PORT", help="Address at which other nodes reach this member.")
@SECRET
@TLS_CA
@TLS_CERT
@TLS_KEY
@click.option("--json", "as_json", is_flag=True, help="Print the ready message as one line of JSON.")
def gateway(
    modules: Sequence[str],
    http: str,
    authenticate: str | None,
    authorize: str | None,
    keys: Sequence[str],
    errors: Sequence[str],
    max_body: int,
    as_json: bool,
    **connection: Any,
) -> None:
    """Serve the exposed actors of each MODULE over HTTP.

    The actors run on other nodes, such as those of `ringcast up MODULE`. The page /docs lists the routes. On SIGTERM or
    Ctrl-C, calls in progress finish first.
    """
    try:
        set_up_logs(whole_process=True)
        host, port = parse_address(http)
        if authenticate is None and not is_loopback(host):
            raise ConfigError(
                f"--http {http} is not on the loopback: give --authenticate MODULE:FUNCTION, or --authenticate none "
                f"to serve everyone"
            )
        caller = _caller(connection)
        classes = [cls for module in modules for cls in _classes(module)]
        app = http_gateway.gateway(
            caller,
            classes,
            authenticate=LOOPBACK_ONLY if authenticate is None else _hook(authenticate),
            authorize=None if authorize is None else _hook(authorize),
            keys=dict(_key_type(given, classes) for given in keys),
            errors=dict(map(_error_status, errors)),
            max_body=max_body,
        )
    except ConfigError as error:
        raise click.UsageError(str(error)) from None
    try:
        with listen(host, port) as listener:
            run(_serve(app, caller, listener, as_json))
    except RingcastError as error:
        raise click.ClickException(str(error)) from None


def _caller(options: dict[str, Any]) -> Node | Client:
    sources: list[Source] = [Seeds(options["seeds"])] if options["seeds"] else []
    if options["dns"] is not None:
        sources.append(Dns(*split_address(options["dns"])))
    if options["credential"] is not None:
        if not sources:
            raise ConfigError("--credential needs the address of a node: give --seed HOST:PORT or --dns NAME:PORT")
        return Client(sources, credential=options["credential"], cluster=options["cluster"])
    return Node(
        hosts=[],
        config=NodeConfig(task_slots=0),
        discovery=sources or None,
        tls=certificates(options["tls_ca"], options["tls_cert"], options["tls_key"]),
        **{name: options[name] for name in ("cluster", "listen", "advertise", "secret")},
    )


def _imported(path: str) -> Any:
    module, _, name = path.partition(":")
    if not (module and name):
        raise ConfigError(f"{path!r} is not of the form module:name")
    import_modules([module])
    if (found := getattr(sys.modules[module], name, None)) is None:
        raise ConfigError(f"module {module} has no {name!r}")
    return found


def _hook(path: str) -> Any:
    return None if path.lower() == "none" else _imported(path)


def _classes(given: str) -> list[type[Actor]]:
    """Return the named class, or the keyed actor classes that a module has from itself and its submodules."""
    if ":" in given:
        return [_imported(given)]
    import_modules([given])
    classes = [one for one in vars(sys.modules[given]).values() if isinstance(one, type) and issubclass(one, Actor)]
    return [cls for cls in classes if f"{cls.__module__}.".startswith(f"{given}.") and not actor_type(cls).required]


def _key_type(given: str, classes: Sequence[type[Actor]]) -> tuple[type[Actor], type]:
    name, _, kind = given.partition("=")
    for cls in classes:
        if name == getattr(cls, "__name__", None) and kind in KEY_TYPES:
            return cls, KEY_TYPES[kind]
    raise ConfigError(f"--key {given}: give a served class and one of {', '.join(KEY_TYPES)}, such as Cart=int")


def _error_status(given: str) -> tuple[type[Exception], int]:
    path, _, status = given.partition("=")
    if not status.isdecimal():
        raise ConfigError(f"--error {given}: give an exception and a status, such as shop:OutOfStock=409")
    return _imported(path), int(status)


async def _serve(app: GatewayApp, caller: Node | Client, listener: socket.socket, as_json: bool) -> None:
    from ..http.gateway.standalone import GatewayServer

    server = GatewayServer(app, lambda: caller.ready if isinstance(caller, Node) else caller.node is not None)
    starting = asyncio.create_task(caller.start())

    def stop() -> None:
        starting.cancel()
        server.stop()

    on_stop(stop)
    await asyncio.wait([starting])
    if starting.cancelled():
        return
    starting.result()
    url = f"http://{join_address(*listener.getsockname()[:2])}"
    if as_json:
        print_json({"event": "ready", "url": url})
    else:
        click.echo(f"the gateway is ready at {url}; {url}/docs lists its routes")
    ending = asyncio.create_task(_end_of(caller) if isinstance(caller, Node) else asyncio.Event().wait())
    ending.add_done_callback(lambda _: server.stop())
    try:
        await server.serve([listener])
        if ending.done() and isinstance(caller, Node) and not caller.was_drained:
            raise click.ClickException("the node has stopped by itself; the log says why")
    finally:
        ending.cancel()
        await caller.__aexit__(None, None, None)
