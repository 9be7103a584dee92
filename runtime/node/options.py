"""Builds and validates a node's options from its arguments and the environment.

`VARIABLES` has the variable of each argument, and docs/reference/configuration.md their formats. ``RINGCAST_TLS_CA``,
``RINGCAST_TLS_CERT`` and ``RINGCAST_TLS_KEY`` together stand for ``tls=Certificates(…)``. `find_secret` also reads
``RINGCAST_SECRET``.

Arguments take precedence, and an empty variable counts as unset. `Options.given` records where each value came from.
"""

from __future__ import annotations

import hashlib
import inspect
import os
from collections.abc import Callable, Collection, Iterable, Mapping, Sequence
from contextvars import ContextVar
from dataclasses import dataclass, field, replace
from functools import partial
from types import ModuleType
from typing import TYPE_CHECKING, Any, Literal, NamedTuple, TypeVar
from urllib.parse import quote

from ringcast.errors import ConfigError

from ...actors.actor import imported_types
from ...actors.naming import main_module_name
from ...actors.placement import Labels
from ...actors.provided import needs_of
from ...discovery.address import ListenOn, host_and_port, is_loopback, join_address
from ...discovery.member import FEATURE
from ...discovery.messages.fields import HOSTS_MAX, LABELS_MAX, TEXT_MAX
from ...discovery.partitions.groups import BUILT_IN
from ...discovery.sources.dns import Dns
from ...discovery.sources.multicast import Zeroconf
from ...discovery.sources.source import Seeds, Source
from ...discovery.storage.disk import Folder
from ...security.material import Certificates
from ...security.private import is_dry_run, user_data
from ...security.redaction import shown, shown_address
from ...security.secret import REMOVED_BY_PARENT, Where, take_secret, was_removed_by_parent
from ...security.trust import Trust
from ...security.variables import variable
from ..activation.middleware import Middleware, checked_middleware
from ..activation.turns.carry import checked_variables
from ..config import NodeConfig
from ..durable.access.store_user import StoreUser, describe_user
from ..links.authorization import Authorize
from ..stores import Store, store_at
from ..stores.address import TAKES
from .config_variable import config_from_environment
from .providers import Provider, checked_providers

if TYPE_CHECKING:
    from ...discovery.storage.archive import Archive
    from .http_port import HttpOption

T = TypeVar("T")

VARIABLES = {
    "cluster": "RINGCAST_CLUSTER",
    "listen": "RINGCAST_LISTEN",
    "advertise": "RINGCAST_ADVERTISE",
    "discovery": "RINGCAST_DISCOVERY",
    "hosts": "RINGCAST_HOSTS",
    "labels": "RINGCAST_LABELS",
    "config": "RINGCAST_CONFIG",
    "secret": "RINGCAST_SECRET_FILE",
    "store": "RINGCAST_STORE",
    "data_dir": "RINGCAST_DATA_DIR",
    "expect": "RINGCAST_EXPECT",
    "bootstrap": "RINGCAST_BOOTSTRAP",
    "split_brain": "RINGCAST_SPLIT_BRAIN",
    "http": "RINGCAST_HTTP",
    "http_token": "RINGCAST_HTTP_TOKEN_FILE",
}
"""The variable that stands for each argument."""


class Given(NamedTuple):
    """An option as it was given, before it was checked, and where it came from. The default's value is None."""

    value: Any
    origin: Literal["code", "environment", "default"]


@dataclass(frozen=True, slots=True)
class Options:
    """A node's validated options."""

    cluster: str
    listen: str
    advertise: str | None
    discovery: tuple[Source, ...]
    hosts: tuple[str, ...] | None
    labels: dict[str, str]
    trust: Trust
    archive: Archive | None
    expect: int | None
    may_found: bool
    split_brain: str
    describe: Callable[[Trust], StoreUser]
    """Describes this node to other nodes that open the same store."""
    data_dir: str | None
    config: NodeConfig
    store: Store | Callable[[], Store]
    http: HttpOption | None
    authorize: Authorize | None
    provide: Mapping[str, Provider]
    carry: Sequence[ContextVar[Any]]
    middleware: Sequence[Middleware]
    given: Mapping[str, Given] = field(repr=False)
    """By the name of each argument that a variable can stand for. It may hold a secret or a password."""

    @property
    def has_store(self) -> bool:
        """Whether a store was configured."""
        return self.given["store"].origin != "default"

    @property
    def is_local(self) -> bool:
        """Whether the node listens on the loopback only."""
        return is_loopback(ListenOn.parse(self.listen).host)

    @property
    def lacks_listen(self) -> bool:
        """Whether the node was given a secret, as for several machines, but stays on the loopback by default."""
        return self.trust.is_named and self.given["listen"].origin == "default"

    @property
    def quorum(self) -> int:
        """The minimum number of members in a view for actors to have owners."""
        return int(self.split_brain.partition(":")[2] or 0)

    def with_sources(self, more: Sequence[Source]) -> Options:
        """Return a copy that also searches through `more`."""
        sources = (*self.discovery, *more)
        return replace(self, discovery=sources, describe=describe_user(self.cluster, sources))


def options(
    cluster: str | None,
    listen: str | None,
    advertise: str | None,
    discovery: Sequence[Source] | None,
    hosts: Sequence[str | ModuleType] | None,
    labels: Mapping[str, str] | None,
    secret: Where | None = None,
    tls: Certificates | bool | None = None,
    environment: Mapping[str, str] = os.environ,
    *,
    config: NodeConfig | None = None,
    authorize: Authorize | None = None,
    store: str | Store | Callable[[], Store] | None = None,
    data_dir: str | os.PathLike[str] | None = None,
    expect: int | None = None,
    bootstrap: str | None = None,
    split_brain: str | None = None,
    http: str | None = None,
    http_token: str | os.PathLike[str] | None = None,
    provide: Mapping[Any, Callable[[], object]] | None = None,
    carry: Sequence[ContextVar[Any]] = (),
    middleware: Sequence[Middleware] = (),
) -> Options:
    """Combine arguments, environment variables and defaults.

    Raises:
        ConfigError: If an option is invalid. The error names the option and its valid values.
    """
    take_secret()  # first, so that the secret leaves the environment even if another option is invalid
    given: dict[str, Given] = {}

    def record(name: str, argument: T | None, named: T | None) -> T | None:
        value = argument if argument is not None else named
        given[name] = Given(value, "code" if argument is not None else "default" if named is None else "environment")
        return value

    def choose(name: str, argument: T | None) -> T | str | None:
        named: T | str | None = variable(VARIABLES[name], environment)
        return record(name, argument, named)

    def text(name: str, argument: object) -> str | None:
        """Return the variable of an option whose argument is no text, if it applies."""
        choose(name, argument)
        return given[name].value if given[name].origin == "environment" else None

    if config is not None and not isinstance(config, NodeConfig):
        raise ConfigError(f"config={config!r}: it takes a NodeConfig(…)")
    if authorize is not None:
        _check_authorize(authorize)
    carry = checked_variables("Node", carry)
    middleware = checked_middleware(middleware)
    providers = checked_providers({} if provide is None else provide)
    cluster = _or(choose("cluster", cluster), "default")
    if not isinstance(cluster, str) or not 0 < len(cluster) <= 100 or not cluster.isprintable():
        raise ConfigError(f"cluster={cluster!r}: it takes a name of 1 to 100 printable characters")
    listen = _or(choose("listen", listen), "127.0.0.1:0")
    if not isinstance(listen, str) or ":" not in listen:
        raise ConfigError(f'listen={shown(listen)}: it takes "host:port" or "host:first-last", such as "127.0.0.1:0"')
    ListenOn.parse(listen)
    expect = _expect(expect, text("expect", expect))
    bootstrap = _or(choose("bootstrap", bootstrap), "auto")
    if bootstrap not in ("auto", "join"):
        raise ConfigError(f'bootstrap={bootstrap!r}: it takes "auto", or "join" for a node that never begins a cluster')
    split_brain = _split_brain(choose("split_brain", split_brain or None) or "majority")
    data_dir = choose("data_dir", data_dir)
    archive = _archive(data_dir)
    unique = archive.node_id if archive is not None else None
    certificates = record("tls", tls, _certificates(environment) if tls is None else None)
    sources = _sources(discovery, text("discovery", discovery))
    trust = Trust.found(choose("secret", secret), cluster, tls=certificates, unique=unique)
    advertise = _advertised(choose("advertise", advertise))
    if advertise is not None and advertise.startswith("[") and listen.startswith("0.0.0.0:"):
        listen = "[::]" + listen.removeprefix("0.0.0.0")  # nothing would reach an IPv4 socket at an IPv6 address
    choose("config", config)
    modules = _modules(hosts, text("hosts", hosts))
    labels = _labels(labels, text("labels", labels))
    describe = describe_user(cluster, sources, environment)
    is_local = is_loopback(ListenOn.parse(listen).host)
    if not is_local:
        _require_protection(listen, trust)
    settings = Options(
        cluster,
        listen,
        advertise,
        sources,
        modules,
        labels,
        trust,
        archive,
        expect,
        bootstrap == "auto",
        split_brain,
        describe,
        os.path.abspath(data_dir) if data_dir else None,
        http=_http(choose("http", http), choose("http_token", http_token)),
        store=store_option(choose("store", store), cluster, is_local, environment),
        config=config if config is not None else config_from_environment(),
        authorize=authorize,
        provide=providers,
        carry=carry,
        middleware=middleware,
        given=given,
    )
    if split_brain == "continue":
        refuse_shared_store(settings.store, cluster)
    return settings


def refuse_shared_store(store: object, cluster: str) -> None:
    """Raise `ConfigError` if machines can share a store, which both sides of a split would then write to."""
    make_register = getattr(store, "cluster_register", None)
    if make_register is not None and not isinstance(store, type) and make_register(cluster).is_on_server:
        raise ConfigError(
            'split_brain="continue" lets both sides of a split serve, so it cannot be used with a store that machines '
            'share: set split_brain="store", with which any node that reaches the store goes on'
        )


def _or(value: T | None, default: T) -> T:
    """Return `default` only for None: an empty argument is wrong, not missing."""
    return default if value is None else value


def _check_authorize(hook: object) -> None:
    if not callable(hook):
        raise ConfigError(f"authorize={hook!r}: it takes a function of the caller, the actor and the method")
    while isinstance(hook, partial):
        hook = hook.func
    if any(inspect.iscoroutinefunction(one) or inspect.isasyncgenfunction(one) for one in (hook, type(hook).__call__)):
        raise ConfigError(
            f"authorize={hook!r} is async, and a node cannot wait for it: it decides on each message as it reads it. "
            f"Give Node a plain function that looks at data in memory; only ringcast.http.gateway awaits its authorize"
        )


def _require_protection(listen: str, trust: Trust) -> None:
    if not trust.is_encrypted:
        raise ConfigError(
            f"listen={listen!r} is open to other machines, and tls=False would let each of them in: it is for the "
            f"loopback only; omit tls=…, or listen on 127.0.0.1"
        )
    if not trust.is_named and was_removed_by_parent():
        raise ConfigError(
            f"listen={listen!r} is open to other machines, and this node lacks the cluster's secret: "
            f"{REMOVED_BY_PARENT}"
        )
    if not trust.is_named:
        raise ConfigError(
            f"listen={listen!r} is open to other machines, and a node joins others there by the cluster's secret: "
            f"make one with `ringcast secret new FILE`, and give the file to every node with Node(secret='FILE') or "
            f"RINGCAST_SECRET_FILE; without one, listen on 127.0.0.1"
        )


def store_option(
    given: str | Store | Callable[[], Store] | None,
    cluster: str,
    is_local: bool,
    environment: Mapping[str, str] = os.environ,
) -> Store | Callable[[], Store]:
    """Return the configured store, or a factory that is called when a durable actor first needs one.

    Raises:
        ConfigError: If the option is not a store, a store address or a factory.
    """
    named = given if given is not None else variable("RINGCAST_STORE", environment)
    if named is None:
        return partial(_default_store, cluster, is_local)
    if isinstance(named, str):
        try:
            return store_at(named.strip())
        except ConfigError as error:
            trouble = error
        # Raised outside the `except` block: an invalid address may contain a password, which `__context__` would keep.
        raise ConfigError(f"store={shown(named)}: it takes {TAKES}") if TAKES in str(trouble) else trouble
    if not callable(named) and not all(
        callable(getattr(named, method, None)) for method in ("open", "claim", "write", "close")
    ):
        raise ConfigError(f"store={shown(named)}: it takes {TAKES}, or a Store")
    return named


def _http(address: str | None, token_file: str | os.PathLike[str] | None) -> HttpOption | None:
    if address is None or address == "":
        return None
    from .http_port import HttpOption

    return HttpOption(address, token_file)


def _default_store(cluster: str, is_local: bool) -> Store:
    if not is_local:
        raise ConfigError(
            "a durable actor needs a store, and a node that listens beyond the loopback has no default: give all nodes "
            "the same one with Node(store=…) or RINGCAST_STORE. Several machines can share postgresql://… and "
            "redis://… (which may lose acknowledged state in a crash); nodes of one machine sqlite:///path"
        )
    name = quote(cluster, safe=" ")
    if len(name) > 200:
        name = hashlib.sha256(cluster.encode("utf-8", "surrogatepass")).hexdigest()
    from ..stores.sqlite.store import SQLiteStore

    return SQLiteStore(user_data() / "state" / f"{name}.db")


def _advertised(given: str | None) -> str | None:
    """Normalise the advertised address. Port 0 stands for the listening port."""
    if given is None:
        return None
    try:
        host, port = host_and_port(given)
    except (ValueError, TypeError, AttributeError) as error:
        raise ConfigError(
            f"advertise={shown(given)}: it takes the 'host' or 'host:port' by which other nodes reach this one: {error}"
        ) from None
    return join_address(host, port or 0)


def _expect(given: int | str | None, named: str | None) -> int | None:
    if given is None and named is not None:
        given = int(named) if named.isdecimal() else named
    if given is not None and (isinstance(given, bool) or not isinstance(given, int) or given < 1):
        raise ConfigError(f"expect={given!r}: it takes the number of nodes with which the cluster begins, at least 1")
    return given


def _split_brain(given: object) -> str:
    if isinstance(given, str):
        kind, _, number = given.partition(":")
        if given in ("majority", "store", "continue"):
            return given
        if kind == "static" and number.isdecimal() and int(number) > 0:
            return f"static:{int(number)}"
    raise ConfigError(
        f'split_brain={given!r}: it takes "majority"; "store", with which any node that reaches the store goes on; '
        f'"continue", with which both sides of a split go on; or '
        f'"static:3" for a cluster that does nothing with fewer than 3 members'
    )


def _archive(given: str | os.PathLike[str] | None) -> Archive | None:
    if given is None or is_dry_run.get():
        return None
    from ...discovery.storage.archive import Archive

    try:
        return Archive(Folder(given))
    except (OSError, TypeError) as error:
        raise ConfigError(f"data_dir={given!r}: it takes a folder that this node may write to: {error}") from error


def _certificates(environment: Mapping[str, str]) -> Certificates | None:
    names = ("RINGCAST_TLS_CA", "RINGCAST_TLS_CERT", "RINGCAST_TLS_KEY")
    ca, cert, key = (variable(name, environment) for name in names)
    if ca and cert and key:
        return Certificates(ca=ca, cert=cert, key=key)
    if ca or cert or key:
        missing = ", ".join(name for name in names if variable(name, environment) is None)
        raise ConfigError(f"{', '.join(names)} go together, and {missing} is not set")
    return None


def _sources(given: Sequence[Source] | None, named: str | None) -> tuple[Source, ...]:
    if given is not None:
        is_list = isinstance(given, Iterable) and not isinstance(given, (str, bytes))
        if not is_list or not all(callable(getattr(source, "start", None)) for source in given):
            raise ConfigError(
                f"discovery={shown(given)}: it takes a list of Zeroconf(), Seeds([…]) and Dns(…); [] is alone"
            )
        return tuple(given)
    return sources_named(named or "zeroconf")


def sources_named(named: str) -> tuple[Source, ...]:
    """Return the sources that a value of ``RINGCAST_DISCOVERY`` names, or raise `ConfigError`."""
    kind, _, rest = (part.strip() for part in named.partition(":"))
    kind = kind.lower()
    if kind == "zeroconf" and not rest:
        return (Zeroconf(),)
    if kind == "none" and not rest:
        return ()
    if kind == "seeds" and (addresses := _parts(rest)):
        return (Seeds(addresses),)
    if kind == "dns" and rest.rpartition(":")[2].isdecimal():
        return (Dns(rest.rpartition(":")[0], int(rest.rpartition(":")[2])),)
    found = shown_address(named)
    raise ConfigError(f"RINGCAST_DISCOVERY={found!r}: it takes zeroconf, seeds:host:port,…, dns:name:port or none")


def _parts(text: str) -> list[str]:
    """Split a comma-separated list, dropping empty items."""
    return [part.strip() for part in text.split(",") if part.strip()]


def _modules(given: Sequence[str | ModuleType] | None, named: str | None) -> tuple[str, ...] | None:
    if given is None:
        return None if named is None else tuple(_parts(named))
    if isinstance(given, (str, bytes)):
        raise ConfigError(f"hosts={given!r}: it takes a list of modules; [] hosts nothing")
    names = [module.__name__ if isinstance(module, ModuleType) else module for module in given]
    if not all(isinstance(name, str) for name in names):
        raise ConfigError(f"hosts={given!r}: it takes modules or their names; [] hosts nothing")
    return tuple(names)


def _labels(given: Mapping[str, str] | None, named: str | None) -> dict[str, str]:
    if given is None:
        pairs = [pair.partition("=") for pair in _parts(named or "")]
        given = {name.strip(): value.strip() for name, _, value in pairs}
    if not isinstance(given, Mapping) or not all(isinstance(part, str) for pair in given.items() for part in pair):
        raise ConfigError(f'labels={given!r}: it takes strings, such as {{"gpu": "1"}}')
    if len(given) > LABELS_MAX or any(len(part) > TEXT_MAX for pair in given.items() for part in pair):
        raise ConfigError(f"labels: a node has at most {LABELS_MAX}, of {TEXT_MAX} characters each")
    if any(name.startswith(FEATURE) for name in given):
        raise ConfigError(f"labels: names that start with {FEATURE!r} are reserved")
    return dict(given)


def hosted(modules: Sequence[str] | None, labels: Mapping[str, str], provided: Collection[str] = ()) -> frozenset[str]:
    """Return the names of the classes that a node hosts.

    Args:
        modules: The modules and packages to host, or None for all.
        labels: The node's labels. A class that requires other labels is not hosted.
        provided: The names of the types that the node provides. A class that needs another is not hosted.

    Raises:
        ConfigError: If there are more than `HOSTS_MAX` classes.
    """
    names = frozenset(
        actor.name
        for actor in imported_types(lambda cls: modules is None or _is_within(cls.__module__, modules))
        if not actor.name.startswith(BUILT_IN)
        and all(need in provided for need in needs_of(actor.cls))
        and (
            not isinstance(actor.options.placement, Labels)
            or all(labels.get(name) == value for name, value in actor.options.placement.wanted)
        )
    )
    if len(names) > HOSTS_MAX:
        raise ConfigError(
            f"{len(names)} actor classes are imported, and a node hosts at most {HOSTS_MAX}: Node(hosts=…)"
        )
    return names


def _is_within(module: str, wanted: Sequence[str]) -> bool:
    if module == "__main__":
        module = main_module_name() or module
        if "__main__" in wanted:
            return True
    return any(module == name or module.startswith(f"{name}.") for name in wanted)
