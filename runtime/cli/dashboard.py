"""`ringcast dashboard`: serves the dashboard of a cluster, which it queries like the other commands."""

import asyncio
import json
import threading

import click

from ringcast.errors import ConfigError

from ...discovery.transport.address import is_loopback
from .options import QueryOptions, checked_address, query_options, raised_as, run
from .up import HTTP_TOKEN, on_stop


@click.command()
@query_options
@click.option(
    "--http",
    "address",
    metavar="HOST:PORT",
    default="127.0.0.1:0",
    show_default=True,
    callback=checked_address,
    help="Address to serve the page on. Port 0 picks any free port.",
)
@HTTP_TOKEN
@click.option("--open", "opens", is_flag=True, help="Open the page in the browser.")
@click.option("--values", is_flag=True, help="Show the arguments, results and tracebacks of runs.")
def dashboard(options: QueryOptions, address: str, http_token: str | None, opens: bool, values: bool) -> None:
    """Show the cluster in a browser.

    Prints the dashboard's URL, and serves it until you press Ctrl-C. The nodes do not need --http, and do not have to
    be reachable from the browser. Requires `pip install 'ringcast[http]'`.
    """
    with raised_as(click.UsageError, ConfigError):
        run(_serve(options, address, http_token, opens, values))


async def _serve(options: QueryOptions, address: str, token_file: str | None, opens: bool, values: bool) -> None:
    from ..http.extras import require_extra

    require_extra("http", "ringcast dashboard")
    import webbrowser

    from starlette.applications import Starlette

    from ..http.access import DashboardAccess
    from ..http.dashboard import dashboard_routes
    from ..http.ports import listen
    from ..http.server import Server
    from ..http.settings import parse_address, read_token
    from ..reports.observer import ClusterObserver

    (host, port) = parse_address(address)
    token = read_token(token_file)
    if token is None and not is_loopback(host):
        raise ConfigError(f"--http {address} is open to other machines, so it needs --http-token FILE")
    inquiry = options.inquiry()
    await inquiry.roster()  # fail here if there is no such cluster
    access = DashboardAccess(token, is_public=not is_loopback(host))
    stopping = asyncio.Event()
    on_stop(stopping.set)
    observer = ClusterObserver(inquiry, shows_values=values)
    routes = dashboard_routes(observer, access, options.to_reach_cluster)
    server = Server(Starlette(routes=routes), listen(host, port))
    try:
        url = f"http://{server.address}/"
        text = f"Dashboard of cluster {options.cluster}: {url}\nIt is {access.audience}. Ctrl-C stops it."
        click.echo(json.dumps({"cluster": options.cluster, "url": url}) if options.as_json else text)
        if opens:  # some browsers do not return until they are closed
            threading.Thread(target=webbrowser.open, args=[url], daemon=True).start()
        await stopping.wait()
    finally:
        await server.stop()
