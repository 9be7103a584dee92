"""The setting ``RINGCAST_CARRY``. It names the carried variables for a web process, which has no node to ask."""

import functools
import threading
from collections.abc import Callable
from contextvars import ContextVar
from typing import Any, cast

from django.conf import settings
from django.utils.module_loading import import_string

from ringcast.errors import ConfigError

from ..runtime.activation.turns.carry import CarriedVariables, current_values
from ..runtime.clients.own_node import current_carried_values
from ..runtime.codec.codec import Codec

_lock = threading.Lock()
"""The threads of a web server share the codec of the variables."""


def carried_variables() -> tuple[ContextVar[Any], ...]:
    """Import the variables of the setting, or raise `ConfigError`."""
    paths: object = getattr(settings, "RINGCAST_CARRY", ())
    if not isinstance(paths, list | tuple):
        raise _invalid(paths, "it is no list")
    variables = tuple(map(_imported, cast("list[object]", paths)))
    if len({variable.name for variable in variables}) < len(variables):
        raise _invalid(cast("object", paths), "two of them have the same name")
    return variables


def _imported(path: object) -> ContextVar[Any]:
    try:
        variable: object = import_string(path) if isinstance(path, str) else None
    except ImportError as error:
        raise _invalid(path, str(error)) from error
    if not isinstance(variable, ContextVar):
        raise _invalid(path, "it is not the path of a ContextVar")
    return cast("ContextVar[Any]", variable)  # type: ignore[redundant-cast]  # pyright needs it


def _invalid(value: object, why: str) -> ConfigError:
    return ConfigError(
        f"the setting RINGCAST_CARRY has {value!r:.200}, but {why}. It takes the dotted paths of context variables "
        'with different names, such as ["shop.context.tenant"]'
    )


def values_to_send(make_codec: Callable[[], Codec]) -> str:
    """Return the `current_values` for a job that is sent now. A node may carry more variables than the setting has."""
    if of_node := current_carried_values():
        return of_node
    variables = carried_variables()
    if not variables:
        return ""
    with _lock:
        return current_values(_carry(variables, make_codec))


@functools.cache
def _carry(variables: tuple[ContextVar[Any], ...], make_codec: Callable[[], Codec]) -> CarriedVariables:
    return CarriedVariables(variables, make_codec())
