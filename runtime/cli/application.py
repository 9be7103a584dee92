"""`ringcast up --node`: gives the command's options to a node that the application's code creates.

The options reach the node as environment variables, so they set what its code leaves open. `Options.given` then shows
what the node took. If the code has set an option to something else, the command refuses to run. Only ``--seed`` and
``--dns`` add to the code's discovery.
"""

import contextlib
import os
from collections.abc import Callable, Generator, Mapping
from typing import TYPE_CHECKING

from ringcast._typed_text import quoted
from ringcast.errors import ConfigError
from ringcast.security.private import path_of
from ringcast.security.secret import Secret
from ringcast.security.variables import variable

from ...discovery.sources.source import Seeds, Source
from ..node.config_variable import VARIABLE, parsed_fields
from ..node.labels import labels_of_options
from ..node.node import Node
from ..node.option_values import checked_advertise, sources_named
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
    if overruled := _contradicted(up, options):
        option = ", ".join(overruled)
        raise ConfigError(f"{option} has no effect: the code of {up.application} sets it. Remove one of the two")
    if missing := [one for one in sources_named(discovery or "none") if not _is_among(one, options.discovery)]:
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
    labels = labels_of_options(up.labels)
    return {
        "RINGCAST_CLUSTER": up.cluster,
        "RINGCAST_LISTEN": up.listen,
        "RINGCAST_ADVERTISE": up.advertise,
        "RINGCAST_DISCOVERY": discovery,
        "RINGCAST_SECRET_FILE": up.secret,
        "RINGCAST_TLS_CA": up.tls_ca,
        "RINGCAST_TLS_CERT": up.tls_cert,
        "RINGCAST_TLS_KEY": up.tls_key,
        "RINGCAST_LABELS": ",".join(f"{name}={quoted(value)}" for name, value in labels.items()) or None,
        "RINGCAST_DEVICES": ",".join(up.devices) or None,
        "RINGCAST_HTTP": up.http,
        "RINGCAST_HTTP_TOKEN_FILE": up.http_token,
        VARIABLE: ",".join([variable(VARIABLE) or "", *up.config]) if up.config else None,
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
    """Return the options that the node would run without."""
    given = options.given
    tls = given["tls"].value
    differs = {
        "--cluster": up.cluster not in (None, options.cluster),
        "--listen": up.listen not in (None, given["listen"].value, options.listen),
        "--no-discovery": up.alone and bool(options.discovery),
        "--seed or --dns": bool(up.seeds or up.dns) and not options.discovery,
        "--label": not labels_of_options(up.labels).items() <= options.labels.items(),
        "--device": bool(up.devices) and options.devices != up.device_sizes(),
        "--advertise": checked_advertise(up.advertise) not in (None, options.advertise),
        "--http": up.http not in (None, given["http"].value),
        "--config": any(getattr(options.config, name) != value for name, value in parsed_fields(*up.config).items()),
        "--secret": _is_other_secret(up.secret, given["secret"].value),
        "--tls-ca": _is_other_file(up.tls_ca, getattr(tls, "ca", None)),
        "--tls-cert": _is_other_file(up.tls_cert, getattr(tls, "cert", None)),
        "--tls-key": _is_other_file(up.tls_key, getattr(tls, "key", None)),
        "--http-token": _is_other_file(up.http_token, given["http_token"].value),
    }
    return [option for option, is_contradicted in differs.items() if is_contradicted]


def _is_other_secret(wanted: str | None, used: str | bytes | os.PathLike[str] | None) -> bool:
    if not isinstance(used, bytes | bytearray):
        return _is_other_file(wanted, used)
    return wanted is not None and Secret.read(path_of(wanted)) != Secret.parse(used, "the secret")


def _is_other_file(wanted: str | None, used: str | os.PathLike[str] | None) -> bool:
    return wanted is not None and (used is None or path_of(wanted).resolve() != path_of(used).resolve())


def _is_among(source: Source, sources: tuple[Source, ...]) -> bool:
    if isinstance(source, Seeds):
        return set(source.addresses) <= {seed for one in sources if isinstance(one, Seeds) for seed in one.addresses}
    return repr(source) in map(repr, sources)
