"""`ringcast gateway`: serves actors over HTTP, as a member that hosts nothing or as a client."""

import asyncio
import contextlib
import socket
import sys
from collections.abc import Sequence
from pathlib import Path
from typing import TYPE_CHECKING, Any
from uuid import UUID

import click

from ringcast.errors import ConfigError, RingcastError
from ringcast.interpreter.lazy_imports import resolved, target_of
from ringcast.security.generated_secrets import DEFAULT_CLUSTER, existing_secrets

from ...actors.actor import Actor, actor_type
from ...discovery.transport.address import ListenOn, is_loopback, join_address
from ..clients.client import Client
from ..http.gateway.hooks import LOOPBACK_ONLY, MAX_BODY
from ..http.ports import listen, reachable_host
from ..http.settings import parse_address, read_token
from ..logs.setup import set_up_logs
from ..node import http_gateway
from ..node.config_variable import config_from_environment
from ..node.http_port import vitals_of
from ..node.node import Node
from ..node.option_values import checked_listen
from ..run import run
from .inquiry import NoAnswerError
from .options import (
    CONFIG,
    SECRET,
    TLS_CA,
    TLS_CERT,
    TLS_KEY,
    ByteCount,
    certificates,
    checked_address,
    checked_addresses,
    cluster_option,
    http_token_option,
    local_nodes,
    named_sources,
    print_json,
    raised_as,
)
from .up import _end_of, import_modules, imported, on_stop

if TYPE_CHECKING:
    from ..http.gateway.standalone import GatewayServer, Scrape

KEY_TYPES: dict[str, type] = {"str": str, "int": int, "uuid": UUID}


@click.command()
@click.argument("modules", metavar="MODULE[:CLASS]...", nargs=-1, required=True)
@click.option("--http", metavar="HOST:PORT", default="127.0.0.1:8000", show_default=True, help="Address to serve on.")
@click.option(
    "--authenticate",
    metavar="MODULE:FUNCTION",
    help="Function that returns a request's user, or `none` to serve everyone. Required except on loopback.",
)
@click.option(
    "--authorize",
    metavar="MODULE:FUNCTION",
    help="Function that allows or refuses a user's call, or `none` to allow all. Required if users are authenticated.",
)
@click.option("--key", "keys", metavar="CLASS=TYPE", multiple=True, help="Read this class's keys as int or uuid.")
@click.option(
    "--error", "errors", metavar="MODULE:CLASS=STATUS", multiple=True, help="Map an exception class to an HTTP status."
)
@click.option(
    "--max-body",
    type=ByteCount(min=1),
    default=MAX_BODY,
    show_default=True,
    help="Maximum size of a request body, such as 65536 or 4MiB.",
)
@click.option("--root-path", metavar="/PREFIX", default="", help="The path under which a proxy serves the gateway.")
@http_token_option("File with the bearer token for /metrics. Without one, only the loopback may read them.")
@click.option("--credential", metavar="FILE", help="Connect as a client with this credential, instead of joining.")
@click.option(
    "--seed",
    "--node",
    "seeds",
    metavar="HOST:PORT",
    multiple=True,
    callback=checked_addresses,
    help="Reach the cluster through this node. May be repeated.",
)
@click.option("--dns", metavar="NAME:PORT", callback=checked_address, help="Reach the cluster through this DNS name.")
@cluster_option("Name of the cluster.", default=None)
@click.option("--listen", metavar="HOST:PORT", help="The member's own address, as for `ringcast up`.")
@click.option("--advertise", metavar="HOST:PORT", help="Address at which other nodes reach this member.")
@CONFIG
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
    root_path: str,
    http_token: str | None,
    as_json: bool,
    **connection: Any,
) -> None:
    """Serve the exposed actors of each MODULE over HTTP.

    The actors run on other nodes, such as those of `ringcast up MODULE`. The page /docs lists the routes. On SIGTERM or
    Ctrl-C, streams end, and calls in progress get 30 s to finish.

    /livez answers from the start. /readyz answers while some node hosts one of the classes or, with --credential, while
    the gateway is connected.
    """
    with raised_as(click.UsageError, ConfigError):
        set_up_logs(whole_process=True)
        host, port = parse_address(http)
        if authenticate is None and not is_loopback(host):
            raise ConfigError(
                f"--http {http} is not on the loopback: give --authenticate MODULE:FUNCTION, or --authenticate none "
                f"to serve everyone"
            )
        classes = [cls for module in modules for cls in _classes(module)]
        user_of = LOOPBACK_ONLY if authenticate is None else _hook(authenticate)
        if callable(user_of) and authorize is None:
            raise ConfigError(
                "with --authenticate alone, each user could call the actors of all others: "
                "add --authorize MODULE:FUNCTION, or --authorize none to allow all calls"
            )
        caller = _caller(connection)
        app = http_gateway.gateway(
            caller,
            classes,
            authenticate=user_of,
            authorize=None if authorize is None else _hook(authorize),
            keys=dict(_key_type(given, classes) for given in keys),
            errors=dict(map(_error_status, errors)),
            max_body=max_body,
        )
        from ..http.gateway.standalone import GatewayServer

        server = GatewayServer(app, _scraper(app.backend, caller), read_token(http_token), f"/{root_path.strip('/')}")
    with raised_as(click.ClickException, RingcastError):
        advertised = caller._options.advertise if isinstance(caller, Node) else None
        with listen(reachable_host(host, advertised), port) as listener:
            run(_serve(server, caller, listener, as_json))


def _caller(options: dict[str, Any]) -> Node | Client:
    sources = named_sources(options["seeds"], options["dns"])
    if options["credential"] is not None:
        if not sources:
            raise ConfigError("--credential needs the address of a node: give --seed HOST:PORT or --dns NAME:PORT")
        if options["config"]:
            raise ConfigError("with --credential the gateway is a client: give --config to the nodes that it calls")
        return Client(sources, credential=options["credential"], cluster=options["cluster"])
    return Node(
        hosts=[],
        config=config_from_environment(*options["config"], "task_slots=0"),
        discovery=sources or None,
        tls=certificates(options["tls_ca"], options["tls_cert"], options["tls_key"]),
        secret=options["secret"] or _secret_of_running_nodes(options),
        **{name: options[name] for name in ("cluster", "listen", "advertise")},
    )


def _secret_of_running_nodes(options: dict[str, Any]) -> Path | None:
    """Return the generated secret of the nodes here. They may have named a store, which a gateway has no need for."""
    if options["cluster"] not in (None, DEFAULT_CLUSTER) or not existing_secrets(DEFAULT_CLUSTER):
        return None
    inquiry = local_nodes(DEFAULT_CLUSTER, next(iter(options["seeds"]), None)).inquiry()
    listen = options["listen"]
    if inquiry.trust.is_named or (listen and not is_loopback(ListenOn.parse(checked_listen(listen)).host)):
        return None
    with contextlib.suppress(NoAnswerError):
        asyncio.run(inquiry.first())
        return inquiry.trust.secret_file
    return None


def _scraper(backend: object, caller: Node | Client) -> Scrape:
    from ..http.application_metrics import application_families
    from ..http.exposition import process_series, render
    from ..http.gateway.client_backend import ClientBackend
    from ..http.scraper import Scraper
    from ..http.series import response_series

    if isinstance(caller, Node):
        return Scraper(lambda: vitals_of(caller._instance)).scrape
    assert isinstance(backend, ClientBackend)

    async def scrape(accept: str) -> tuple[bytes, str]:
        own = [*response_series(backend.responses), *process_series()]
        return render({caller.name: own}, accept, {caller.name: await asyncio.to_thread(application_families)})

    return scrape


def _hook(path: str) -> Any:
    return None if path.lower() == "none" else imported(path)


def _classes(given: str) -> list[type[Actor]]:
    """Return the named class, or the keyed actor classes that a module has from itself and its submodules."""
    if ":" in given:
        return [imported(given)]
    import_modules([given])
    values = [_imported_if_from(given, value) for value in list(vars(sys.modules[given]).values())]
    classes = [one for one in values if isinstance(one, type) and issubclass(one, Actor)]
    return [cls for cls in classes if f"{cls.__module__}.".startswith(f"{given}.") and not actor_type(cls).required]


def _imported_if_from(package: str, value: object) -> object:
    """Return what a ``lazy from`` of one of a package's own modules stands for, and any other value as it is."""
    target = target_of(value)
    is_own = target is not None and target.attribute is not None and f"{target.module}.".startswith(f"{package}.")
    return resolved(value) if is_own else value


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
    return imported(path), int(status)


async def _serve(server: GatewayServer, caller: Node | Client, listener: socket.socket, as_json: bool) -> None:
    """Serve from before the caller has started, so that probes are answered while it waits for its cluster."""
    serving = asyncio.create_task(server.serve([listener]))
    running = asyncio.create_task(_run(caller, listener, as_json))
    running.add_done_callback(lambda _: server.stop())
    on_stop(server.stop)
    try:
        await serving
        if running.done():
            running.result()
            if isinstance(caller, Node) and not caller.was_drained:
                raise click.ClickException("the node has stopped by itself; the log says why. Fix that, and restart it")
    finally:
        running.cancel()
        await asyncio.wait([running])
        await caller.__aexit__(None, None, None)


async def _run(caller: Node | Client, listener: socket.socket, as_json: bool) -> None:
    """Start the caller, and return if it ends by itself."""
    await caller.start()
    url = f"http://{join_address(*listener.getsockname()[:2])}"
    if as_json:
        print_json({"event": "ready", "url": url})
    else:
        click.echo(f"the gateway is ready at {url}; {url}/docs lists its routes")
    await (_end_of(caller) if isinstance(caller, Node) else asyncio.Event().wait())
