"""Options and helpers shared by the commands that query a cluster."""

import asyncio
import contextlib
import functools
import math
import os
from collections.abc import Callable, Coroutine, Generator, Sequence
from dataclasses import dataclass
from typing import Any, Concatenate

import click
from click.core import ParameterSource

from ringcast._typed_text import parse_seconds, parse_size, split_list
from ringcast.errors import ConfigError
from ringcast.security.generated_secrets import existing_secrets, has_project_secret
from ringcast.security.material import Certificates
from ringcast.security.trust import Trust
from ringcast.security.variables import variable

from ...discovery.sources.dns import Dns
from ...discovery.sources.source import Seeds, Source
from ...discovery.transport.address import split_address
from ..logs.printable import as_json, on_lines
from ..logs.setup import set_up_logs
from ..reports.names import parse_actor
from .inquiry import Inquiry, NoAnswerError

Option = Callable[[Callable[..., Any]], Callable[..., Any]]


@dataclass(frozen=True, slots=True)
class QueryOptions:
    """The parsed options of a command that queries a cluster.

    Attributes:
        node: The address of the node to query; None to discover one.
        cluster: The cluster's name.
        timeout: Seconds to wait for each node's reply.
        as_json: Whether to print JSON.
        secret: The path of the secret file, if given.
        tls: Certificates from an external CA, if given; False for plaintext connections.
    """

    node: str | None
    cluster: str
    timeout: float
    as_json: bool
    secret: str | None
    tls: Certificates | bool | None

    def trust(self, unique: str | None = None) -> Trust:
        """Load the command's certificate and trusted CAs, in the same way as a node does; see `Trust.found`.

        Raises:
            UsageError: If the secret or a certificate is unusable.
        """
        with raised_as(click.UsageError, ConfigError):
            set_up_logs()
            is_for_project = has_project_secret(self.cluster)
            return Trust.found(self.secret, self.cluster, tls=self.tls, unique=unique, is_for_project=is_for_project)

    def inquiry(self, *, refuses_limited: bool = False) -> Inquiry:
        """Return an `Inquiry` for the selected cluster, whose nodes may have the project's secret or another."""
        trust = self.trust()
        return Inquiry(trust, self.node, self.timeout, refuses_limited=refuses_limited, other=self._other_trust(trust))

    def trust_in_use(self) -> Trust:
        """Like `trust`, but with the other generated secret if the running nodes have that one."""
        trust = self.trust()
        if self._other_trust(trust) is None:
            return trust
        inquiry = self.inquiry()
        with contextlib.suppress(NoAnswerError):
            asyncio.run(inquiry.first())
        return inquiry.trust

    def to_reach_cluster(self) -> list[str]:
        """Return the options with which another command, in any directory, reaches the same cluster."""
        words = ["--cluster", self.cluster]
        if self.node is not None:
            words += ["--node", self.node]
        files: dict[str, Any] = {"--secret": self.secret}
        if isinstance(self.tls, Certificates):
            files |= {"--tls-ca": self.tls.ca, "--tls-cert": self.tls.cert, "--tls-key": self.tls.key}
        for option, path in files.items():
            if path:
                words += [option, os.path.abspath(path)]
        return [*words, "--no-tls"] if self.tls is False else words

    def _other_trust(self, trust: Trust) -> Trust | None:
        files = [] if trust.is_named else existing_secrets(self.cluster)
        if len(files) < 2:
            return None
        with raised_as(click.UsageError, ConfigError):
            return trust.with_generated_secret(files[1], None)


def local_nodes(cluster: str, node: str | None = None) -> QueryOptions:
    """Return the options that reach this machine's nodes with a generated secret, for a command that has none."""
    return QueryOptions(node, cluster, timeout=2.0, as_json=False, secret=None, tls=None)


class Number(click.FloatRange):
    """A `click.FloatRange` that also rejects ``nan``."""

    name = "number"

    def convert(self, value: Any, param: click.Parameter | None, ctx: click.Context | None) -> Any:
        """Parse and check the value."""
        number = super().convert(value, param, ctx)
        if math.isnan(number):
            self.fail(f"{value!r} is not a number.", param, ctx)
        return number


class Seconds(Number):
    """A number of seconds, or a duration such as ``2m``."""

    name = "seconds"

    def convert(self, value: Any, param: click.Parameter | None, ctx: click.Context | None) -> Any:
        """Parse and check the value."""
        with contextlib.suppress(ValueError):  # click reports it
            value = parse_seconds(str(value))
        return super().convert(value, param, ctx)


class ByteCount(click.IntRange):
    """A number of bytes, or a size such as ``4MiB``."""

    name = "size"

    def convert(self, value: Any, param: click.Parameter | None, ctx: click.Context | None) -> Any:
        """Parse and check the value."""
        with contextlib.suppress(ValueError):  # click reports it
            value = parse_size(str(value))
        return super().convert(value, param, ctx)


def query_options[**P, R](command: Callable[Concatenate[QueryOptions, P], R]) -> Callable[..., R]:
    """Add ``--node`` and the other shared options to a command, which receives them as `QueryOptions`."""
    return NODE(cluster_options(command))


def cluster_options[**P, R](command: Callable[Concatenate[QueryOptions, P], R]) -> Callable[..., R]:
    """Add the shared options except ``--node`` to a command, which receives them as `QueryOptions`."""

    @functools.wraps(command)
    def wrapper(
        *args: Any,
        cluster: str,
        timeout: float,
        as_json: bool,
        secret: str | None,
        tls_ca: str | None,
        tls_cert: str | None,
        tls_key: str | None,
        no_tls: bool,
        node: str | None = None,
        **rest: Any,
    ) -> R:
        tls = certificates(tls_ca, tls_cert, tls_key)
        if no_tls and tls is not None:
            raise click.UsageError("--no-tls cannot be combined with certificates")
        return command(QueryOptions(node, cluster, timeout, as_json, secret, False if no_tls else tls), *args, **rest)

    decorated: Callable[..., R] = wrapper
    for option in reversed((CLUSTER, SECRET, TLS_CA, TLS_CERT, TLS_KEY, NO_TLS, TIMEOUT, AS_JSON)):
        decorated = option(decorated)
    return decorated


def certificates(ca: str | None, cert: str | None, key: str | None) -> Certificates | None:
    """Combine ``--tls-ca``, ``--tls-cert`` and ``--tls-key``; return None if none is given.

    Raises:
        UsageError: If only some of the three are given.
    """
    if ca and cert and key:
        return Certificates(ca=ca, cert=cert, key=key)
    if ca or cert or key:
        raise click.UsageError("--tls-ca, --tls-cert and --tls-key go together: give all three")
    return None


@contextlib.contextmanager
def raised_as(shown: type[click.ClickException], *errors: type[Exception]) -> Generator[None]:
    """Turn these errors into one that click prints without a traceback. A `UsageError` exits with 2, others with 1."""
    try:
        yield
    except errors as error:
        raise shown(str(error)) from None


def named_sources(seeds: Sequence[str], dns: str | None) -> list[Source]:
    """Return the sources of discovery that ``--seed`` and ``--dns`` name."""
    sources: list[Source] = [Seeds(seeds)] if seeds else []
    return sources if dns is None else [*sources, Dns(*split_address(dns))]


def run[R](inquiry: Coroutine[Any, Any, R]) -> R:
    """Run a cluster query on a new event loop and return its result.

    Raises:
        ClickException: If the cluster does not answer.
    """
    try:
        return asyncio.run(inquiry)
    except NoAnswerError as error:
        raise click.ClickException(on_lines(str(error))) from None


def print_json(document: object) -> None:
    """Print one JSON document."""
    click.echo(as_json(document))


def checked_address(
    context: click.Context, option: click.Parameter, value: str | tuple[str, ...] | None
) -> str | tuple[str, ...] | None:
    """Validate one or several ``HOST:PORT`` values (a click callback)."""
    with raised_as(click.BadParameter, ValueError):
        for address in (value,) if isinstance(value, str) else value or ():
            split_address(address)
    return value


def checked_application(context: click.Context, option: click.Parameter, value: str | None) -> str | None:
    """Refuse an address for ``--node MODULE:NAME``, which other commands take there (a click callback)."""
    if value is not None and value.rpartition(":")[2].isdecimal():
        raise click.BadParameter(
            f"in `ringcast {context.info_name}` it names the application's Node, as in shop:node, "
            "and not the address of a running node"
        )
    return value


def _tls(name: str, what: str) -> Option:
    envvar = f"RINGCAST_TLS_{name.upper()}"
    return click.option(f"--tls-{name}", metavar="FILE", envvar=envvar, show_envvar=True, help=what)


def _cluster(context: click.Context, option: click.Parameter, value: str | None) -> str | None:
    is_from_variable = context.get_parameter_source("cluster") is ParameterSource.ENVIRONMENT
    if not is_from_variable or context.params.get("application"):  # The application's code may name the cluster.
        return value
    with raised_as(click.UsageError, ConfigError):
        return variable("RINGCAST_CLUSTER")


def listed(context: click.Context, option: click.Parameter, values: tuple[str, ...]) -> tuple[str, ...]:
    """Return the items of an option that may be repeated, and whose values may be lists (a click callback)."""
    with raised_as(click.BadParameter, ValueError):
        return tuple(item for value in values for item in split_list(value) or [value])


def checked_addresses(context: click.Context, option: click.Parameter, values: tuple[str, ...]) -> tuple[str, ...]:
    """Return the `listed` items of an option, which must be addresses (a click callback)."""
    addresses = listed(context, option, values)
    checked_address(context, option, addresses)
    return addresses


def checked_actor(context: click.Context, argument: click.Parameter, words: tuple[str, ...]) -> str:
    """Return the name of an actor, which may be typed as several words (a click callback)."""
    name = " ".join(words)
    with raised_as(click.UsageError, ValueError):
        parse_actor(name)
    return name


def cluster_option(what: str, default: str | None = "default") -> Option:
    """Return ``--cluster`` with this help text."""
    return click.option(
        "--cluster",
        envvar="RINGCAST_CLUSTER",
        show_envvar=True,
        default=default,
        show_default=True,
        callback=_cluster,
        help=what,
    )


def http_token_option(what: str) -> Option:
    """Return ``--http-token`` with this help text."""
    return click.option("--http-token", metavar="FILE", envvar="RINGCAST_HTTP_TOKEN_FILE", show_envvar=True, help=what)


def wait_option(what: str) -> Option:
    """Return ``--wait`` with this help text."""
    return click.option("--wait", type=Seconds(min=0), default=60.0, show_default=True, help=what)


NODE: Option = click.option(
    "--node",
    metavar="HOST:PORT",
    callback=checked_address,
    help="Connect through this node.  [default: discover a node on this machine]",
)
ACTOR: Option = click.argument("name", metavar="ACTOR", nargs=-1, required=True, callback=checked_actor)
CLUSTER = cluster_option("Name of the cluster.")
SECRET: Option = click.option(
    "--secret",
    metavar="FILE",
    envvar="RINGCAST_SECRET_FILE",
    show_envvar=True,
    help="File with the cluster secret or a node credential.  [default: the generated secret]",
)
TLS_CA = _tls("ca", "PEM file with the CA certificates to trust. Requires --tls-cert and --tls-key.")
TLS_CERT = _tls("cert", "PEM file with the certificate to present, signed by a CA in --tls-ca.")
TLS_KEY = _tls("key", "PEM file with the private key for --tls-cert.")
NO_TLS: Option = click.option(
    "--no-tls", "no_tls", is_flag=True, help="Connect without TLS, to local nodes started with tls=False."
)
TIMEOUT: Option = click.option(
    "--timeout",
    type=Seconds(min=0, min_open=True),
    default=2.0,
    show_default=True,
    help="Seconds to wait for each node's reply. Commands that search or change a backlog default to 10.",
)
CONFIG: Option = click.option(
    "--config",
    metavar="NAME=VALUE",
    multiple=True,
    help="Set a field of NodeConfig, such as drain_timeout=60. May be repeated, and adds to RINGCAST_CONFIG.",
)
AS_JSON: Option = click.option("--json", "as_json", is_flag=True, help="Print the result as JSON.")
