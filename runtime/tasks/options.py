"""The options of tasks, and the `task` decorator."""

import weakref
from collections.abc import Callable
from dataclasses import dataclass
from functools import partial
from types import FunctionType
from typing import Any, Unpack, cast, overload

from ringcast.errors import ConfigError

from ...actors.concurrency import INTEGER_MAX
from ...actors.messages import TIMEOUT_MAX, is_timeout
from ...actors.placement import Device, Labels, Local, Ring
from ...actors.task_access import TaskKeywords as TaskKeywords
from ..workers.callables import name_of, unwrapped
from .scheduling.records import TaskOptions


def _are_errors(value: Any) -> bool:
    errors = value if value.__class__ is tuple else [value]
    return all(isinstance(error, type) and issubclass(error, BaseException) for error in errors)


OPTIONS: dict[str, tuple[Callable[[Any], bool], str]] = {
    "slots": (lambda value: type(value) is int and value >= 1, "a whole number of cores, at least 1"),
    "memory": (lambda value: type(value) is int and value >= 0, "a whole number of bytes, at least 0"),
    "on": (
        lambda value: isinstance(value, Ring | Local | Labels | Device),
        'Ring(), Local(), Labels(gpu="1") or Device("gpu")',
    ),
    "timeout": (lambda value: value is None or is_timeout(value), "seconds greater than 0, or None"),
    "retries": (lambda value: type(value) is int and value >= 0, "a whole number, at least 0"),
    "retry_on": (_are_errors, "an exception class, or a tuple of them"),
    "priority": (
        lambda value: type(value) is int and -INTEGER_MAX - 1 <= value <= INTEGER_MAX,
        "a whole number that fits into 64 bits",
    ),
    "keep": (lambda value: isinstance(value, bool), "True or False"),
}
"""For each option, its check and what it takes."""


def checked_options(given: dict[str, Any]) -> TaskOptions:
    """Return the options for these keywords, or raise `ConfigError`."""
    for name, value in given.items():
        if name not in OPTIONS:
            raise ConfigError(f"tasks have no option {name!r}; they take {', '.join(OPTIONS)}")
        is_valid, expected = OPTIONS[name]
        if not is_valid(value):
            raise ConfigError(f"task option {name}={value!r}: it takes {expected}")
    fields = dict(given)
    on = fields.pop("on", None)
    if fields.get("timeout"):
        fields["timeout"] = min(float(fields["timeout"]), TIMEOUT_MAX)
    labels = on.wanted if isinstance(on, Labels | Device) else ()
    return TaskOptions(labels=labels, is_local=isinstance(on, Local), **fields)


@dataclass(frozen=True, slots=True)
class Declaration:
    """The arguments of a function's `task` decorator."""

    given: dict[str, Any]
    is_exposed: bool


_declarations: weakref.WeakKeyDictionary[Callable[..., Any], Declaration] = weakref.WeakKeyDictionary()
_by_name: weakref.WeakValueDictionary[str, Callable[..., Any]] = weakref.WeakValueDictionary()


@overload
def task[F: Callable[..., Any]](fn: F, /) -> F: ...
@overload
def task[F: Callable[..., Any]](
    *, expose: bool = False, keep: bool = False, **options: Unpack[TaskKeywords]
) -> Callable[[F], F]: ...
def task(fn: Any = None, /, *, expose: bool = False, **options: Any) -> Any:
    """Declare a function as a task, and return it unchanged.

    Any function can be submitted without this. A declared one has default options, and may also run on nodes with
    ``NodeConfig(pickle=False)`` that have imported its module.

    Args:
        fn: The function.
        expose: Whether clients and limited nodes may submit it. An ``authorize`` hook sees its module in place of a
            class, and the key ``"ringcast:task"``.
        options: Defaults for the options of `Node.tasks`.

    Example:
        ```python
        @task(slots=2, expose=True)
        def render(scene: str) -> bytes: ...
        ```
    """
    checked_options(options)
    if not isinstance(expose, bool):
        raise ConfigError(f"@task(expose={expose!r}): it takes True or False")
    if fn is None:
        return partial(cast("Any", task), expose=expose, **options)
    if not isinstance(fn, FunctionType):
        raise TypeError(f"@task decorates a function, not {fn!r}; options are keywords, as in @task(slots=2)")
    _declarations[fn] = Declaration(options, expose)
    _by_name[name_of(fn)] = fn
    return fn


def declaration_of(fn: object) -> Declaration | None:
    """Return the declaration of a function, or of the function inside a `partial`."""
    inner = unwrapped(fn)[0]
    return _declarations.get(inner) if type(inner) is FunctionType else None


def declared(name: str) -> Callable[..., Any] | None:
    """Return the function that this process has declared under `name`. Nothing is imported."""
    return _by_name.get(name)


def check_function(fn: object) -> None:
    """Raise `TypeError` if `fn` cannot be a task."""
    message = getattr(unwrapped(fn)[0], "__ringcast_message__", None)
    if message is not None:
        raise TypeError(
            f"{message.class_name}.{message.name} is a message of an actor, and a task is a plain function: "
            f"use ringcast.submit(ref.{message.name}, …)"
        )
    if not callable(fn):
        raise TypeError(f"a task takes a function and its arguments, as in submit(render, scene), not {fn!r:.100}")
