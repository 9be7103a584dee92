"""`ringcast up --node`: gives the command's options to a node that the application's code creates.

The options reach the node as environment variables, so they set what its code leaves open. `Options.given` then shows
what the node took. If the code has set an option to something else, the command

* refuses to run, if the node would be another one than the command line describes;
* searches through ``--seed`` or ``--dns`` as well as through the code's sources, with a warning;
* keeps the code's secret, certificates or token, with a warning.

Released versions ran in the last two cases, so deployments may have such command lines.
"""

from __future__ import annotations

import contextlib
import os
from collections.abc import Callable, Generator, Mapping
from typing import TYPE_CHECKING

from ringcast.errors import ConfigError
from ringcast.logger import get_logger
from ringcast.security.private import path_of

from ...discovery.sources.source import Seeds, Source
from ..node.config_variable import VARIABLE, config_from_environment
from ..node.node import Node
from ..node.option_values import sources_named
from ..node.options import Options

if TYPE_CHECKING:
    from .up import Up


def application_node(up: Up, load: Callable[[], object]) -> Node:
    """Return the node of ``--node``, which `load` imports.

    Raises:
        ConfigError: If there is no such node, or its code contradicts an option.
    """
    discovery = _discovery(up)
    with with_variables(_variables(up, discovery)):
        node = loaded_node(str(up.application), load())
    options = node._options
    log = get_logger("ringcast").bind(application=up.application)
    for option in _contradicted(up, options):
        raise ConfigError(f"{option} has no effect: the code of {up.application} sets it. Remove one of the two")
    for option in _ignored(up, options):
        log.warning("an option has no effect, because the node's code sets it: remove one of the two", option=option)
    if missing := [one for one in sources_named(discovery or "none") if not _is_among(one, options.discovery)]:
        log.warning("the node's code sets its discovery, so --seed or --dns is used in addition", added=repr(missing))
        node._replace_instance(options.with_sources(missing))
    return node


def loaded_node(path: str, found: object) -> Node:
    """Return the node that ``--node PATH`` has named: `found` itself, or its result. Raise `ConfigError` if none."""
    node = found() if callable(found) and not isinstance(found, Node) else found
    if not isinstance(node, Node):
        what = "it takes a Node, or a plain function that returns one"
        raise ConfigError(f"--node {path} is a {type(node).__name__}: {what}")
    return node


def _discovery(up: Up) -> str | None:
    if up.seeds and up.dns:
        raise ConfigError("with --node, give either --seed or --dns")
    return "none" if up.alone else f"seeds:{','.join(up.seeds)}" if up.seeds else f"dns:{up.dns}" if up.dns else None


def _variables(up: Up, discovery: str | None) -> dict[str, str | None]:
    return {
        "RINGCAST_CLUSTER": up.cluster,
        "RINGCAST_LISTEN": up.listen,
        "RINGCAST_ADVERTISE": up.advertise,
        "RINGCAST_DISCOVERY": discovery,
        "RINGCAST_SECRET_FILE": up.secret,
        "RINGCAST_TLS_CA": up.tls_ca,
        "RINGCAST_TLS_CERT": up.tls_cert,
        "RINGCAST_TLS_KEY": up.tls_key,
        "RINGCAST_LABELS": ",".join(up.labels) or None,
        "RINGCAST_DEVICES": ",".join(up.devices) or None,
        "RINGCAST_HTTP": up.http,
        "RINGCAST_HTTP_TOKEN_FILE": up.http_token,
        VARIABLE: ",".join([os.environ.get(VARIABLE, ""), *up.config]) if up.config else None,
    }


@contextlib.contextmanager
def with_variables(variables: Mapping[str, str | None]) -> Generator[None]:
    """Set environment variables for a while. If they stayed, the application's subprocesses would inherit them."""
    given = {name: value for name, value in variables.items() if value is not None}
    before = {name: os.environ[name] for name in given if name in os.environ}
    os.environ.update(given)
    try:
        yield
    finally:
        for name in given:
            os.environ.pop(name, None)
        os.environ.update(before)


def _contradicted(up: Up, options: Options) -> list[str]:
    """Return the options for which the command refuses to run."""
    given = options.given
    labels = (label.partition("=") for label in up.labels)
    differs = {
        "--cluster": up.cluster not in (None, options.cluster),
        "--listen": up.listen not in (None, given["listen"].value, options.listen),
        "--no-discovery": up.alone and bool(options.discovery),
        "--seed or --dns": bool(up.seeds or up.dns) and not options.discovery,
        "--label": any(options.labels.get(name) != value for name, _, value in labels),
        "--device": bool(up.devices) and options.devices != up.device_sizes(),
        "--advertise": up.advertise is not None and up.advertise.split(":")[0] not in (options.advertise or ""),
        "--http": up.http not in (None, given["http"].value),
        "--config": bool(up.config) and options.config != config_from_environment(*up.config),
    }
    return [option for option, is_contradicted in differs.items() if is_contradicted]


def _ignored(up: Up, options: Options) -> list[str]:
    """Return the options that the node runs without."""
    given = options.given
    files = {
        "--secret": (up.secret, given["secret"].value),
        "--tls-ca": (up.tls_ca, getattr(given["tls"].value, "ca", None)),
        "--tls-cert": (up.tls_cert, getattr(given["tls"].value, "cert", None)),
        "--tls-key": (up.tls_key, getattr(given["tls"].value, "key", None)),
        "--http-token": (up.http_token, given["http_token"].value),
    }
    ignored = [option for option, (wanted, used) in files.items() if wanted and not _is_same_file(wanted, used)]
    if up.advertise not in (None, given["advertise"].value, options.advertise):  # such as another port
        ignored.append("--advertise")
    return ignored


def _is_same_file(wanted: str, used: str | bytes | os.PathLike[str] | None) -> bool:
    return isinstance(used, str | os.PathLike) and os.path.realpath(path_of(wanted)) == os.path.realpath(path_of(used))


def _is_among(source: Source, sources: tuple[Source, ...]) -> bool:
    if isinstance(source, Seeds):
        return set(source.addresses) <= {seed for one in sources if isinstance(one, Seeds) for seed in one.addresses}
    return repr(source) in map(repr, sources)
