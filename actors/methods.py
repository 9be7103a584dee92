"""Decides which attributes of an actor class are messages, whatever decorators have made of them.

A decorated method is a chain of *layers*, from the class attribute down to the function that was written. The outermost
``async def`` decides whether the message has one reply or streams. The runtime calls an ``async def`` directly, and
anything else through an adapter that binds it as Python would.
"""

import contextlib
import functools
import inspect
from collections.abc import AsyncIterator, Callable, Iterator
from dataclasses import dataclass
from itertools import islice
from types import FunctionType, MethodType
from typing import Any

from ringcast.interpreter.code_objects import closure_of, names_and_texts_in, written_name
from ringcast.interpreter.frames import codes_passed_by

from .messages import HandlerOptions, Message
from .signatures import signature

_HAVE_FUNC: tuple[type, ...] = (functools.partial, functools.partialmethod, functools.singledispatchmethod)
_STATIC: tuple[type, ...] = (staticmethod, classmethod, MethodType)
_PROPERTIES: tuple[type, ...] = (property, functools.cached_property)
_CACHE: type = type(functools.cache(len))
_LAYERS_MAX = 64


@dataclass(frozen=True, slots=True)
class Method:
    """A class attribute that can handle a message.

    Attributes:
        function: An ``async def`` that takes the actor and the message's arguments.
        streams: Whether `function` is an async generator.
        options: The options of the outermost `handler` decorator.
        is_static: Whether the attribute does not receive the actor, like a static or class method.
        is_from_sql: Whether a `handler` decorator has ``from_sql=True``.
    """

    function: Callable[..., Any]
    streams: bool
    options: HandlerOptions
    is_static: bool
    is_from_sql: bool = False


def method_of(name: str, value: Any) -> Method | None:
    """Return the handler that a class attribute provides, or None if it provides none."""
    layers = _layers(name, value)
    inner = next(filter(_is_async, layers), None)
    if inner is None or _unfit_decorator(layers):
        return None
    streams = inspect.isasyncgenfunction(inner)
    marks = (layer.__handler_options__ for layer in layers if hasattr(layer, "__handler_options__"))
    is_static = _is_static(layers)
    function = inner if inner is value else _adapter(value, inner, streams=streams, is_static=is_static)
    is_from_sql = any(getattr(layer, "__handler_from_sql__", False) is True for layer in layers)
    return Method(function, streams, next(marks, HandlerOptions()), is_static, is_from_sql)


def refusal(name: str, value: object) -> str | None:
    """Return why a public method cannot be a message. Return None for messages, data and static helpers."""
    if isinstance(value, _PROPERTIES):
        return f"is a property, and a ref has no attributes: make it `async def {name}(self)`, or private: `_{name}`"
    layers = _layers(name, value)
    if _is_static(layers):
        return None
    if any(map(_is_async, layers)):
        return _unfit_decorator(layers)
    if not callable(value) and not isinstance(value, _HAVE_FUNC):
        return None
    return (
        f"is a plain function, which cannot be a message: make it `async def {name}`, private (`_{name}`), or a "
        f"@staticmethod. If a decorator hides an `async def`, give its wrapper @functools.wraps"
    )


def stand_in(value: Any, *, streams: bool) -> Callable[..., Any]:
    """Return a handler that calls whatever has replaced one on its class, such as a mock."""
    return _adapter(value, None, streams=streams, is_static=False)


def current_function(cls: type, message: Message) -> Callable[..., Any] | None:
    """Return a message's function, or whatever has replaced its handler on the class, such as a test's mock."""
    if message.attribute is None:  # the message is the runtime's own, and no attribute of the class
        return message.function
    for base in cls.__mro__:
        value = base.__dict__.get(message.name)
        if value is message.attribute:
            break  # the original declaration comes first, so nothing has replaced it
        if value is None:
            continue
        method = method_of(message.name, value) if inspect.isfunction(value) else None
        if method is None:
            # The replacement is no ordinary handler, so it is wrapped to be called like one.
            return stand_in(value, streams=message.streams)
        return method.function
    return message.function


def is_binding_error(name: str, function: Callable[..., Any] | None, error: TypeError) -> bool:
    """Return whether an error, caught where a handler was called, means that the arguments did not fit."""
    codes = codes_passed_by(error)
    if len(codes) <= 1 or function is None:
        return len(codes) == 1
    inner = _written(name, function)
    return _is_async(inner) and inner.__code__ not in codes and str(error).startswith(f"{inner.__qualname__}() ")


def _written(name: str, function: Callable[..., Any]) -> Any:
    """Return the function behind a handler's decorators, also behind those without `functools.wraps`."""
    found = [inspect.unwrap(function)]
    for one in islice(found, _LAYERS_MAX):  # grows while it is read
        if getattr(one, "__name__", None) == name:
            return one
        found += (inspect.unwrap(held) for held in _held_by(one) if type(held) is FunctionType)
    return found[0]


def words_in(value: object) -> Iterator[str]:
    """Return the names and texts in a method, its decorators and its inner functions."""
    layers = _layers("", value)
    held = [*layers, *(one for layer in layers for one in _held_by(layer))]
    return names_and_texts_in(one.__code__ for one in held if type(one) is FunctionType)


def _is_async(layer: Any) -> bool:
    # `isinstance` would accept proxies, such as wrapt's.
    return type(layer) is FunctionType and (inspect.iscoroutinefunction(layer) or inspect.isasyncgenfunction(layer))


def _binds(value: object) -> bool:
    return hasattr(type(value), "__get__")


def _is_static(layers: list[Any]) -> bool:
    return not _binds(layers[0]) or any(isinstance(layer, _STATIC) for layer in layers)


def _unfit_decorator(layers: list[Any]) -> str | None:
    """Return why a decorator around an ``async def`` yields nothing that could be sent as a reply."""
    for layer in layers:
        if _is_async(layer):
            break
        if isinstance(layer, _CACHE):
            return (
                "is a plain function: the decorator functools.cache or lru_cache keeps its coroutine, which can be "
                "awaited only once. Keep the results in an attribute instead"
            )
        if type(layer) is FunctionType and written_name(layer).startswith("asynccontextmanager."):
            return "has the decorator asynccontextmanager, and a context manager cannot be a reply: make it private"
    return None


def _layers(name: str, value: object) -> list[Any]:
    layers = [value]
    while len(layers) < _LAYERS_MAX and (inner := _wrapped_by(name, layers[-1])) is not None:
        layers.append(inner)
    return layers


def _wrapped_by(name: str, layer: object) -> object:
    """Return the next layer, or None. Data is not inspected, because it may be a lazy proxy."""
    kind = type(layer)
    wrapper: Any = layer
    if issubclass(kind, (type, *_PROPERTIES)) or not (_binds(layer) or callable(layer)):
        return None
    if issubclass(kind, _HAVE_FUNC):
        return wrapper.func
    if issubclass(kind, _STATIC):
        return wrapper.__func__
    look_up = getattr if _binds(layer) else inspect.getattr_static
    if look_up(layer, "__wrapped__", None) is not None:
        return wrapper.__wrapped__
    if _is_async(layer):
        return None
    for held in _held_by(layer):  # a decorator without `functools.wraps`
        if _is_async(held) and held.__name__ == name:
            return held
    call = inspect.getattr_static(kind, "__call__", None)
    return call if _is_async(call) else None


def _held_by(layer: object) -> Iterator[Any]:
    if type(layer) is FunctionType:
        yield from closure_of(layer)
    elif _binds(layer):
        yield from getattr(layer, "__dict__", {}).values()


def _bound(value: Any, actor: object) -> Any:
    return value.__get__(actor, type(actor)) if _binds(value) else value


def _adapter(value: Any, inner: Callable[..., Any] | None, *, streams: bool, is_static: bool) -> Callable[..., Any]:
    """Return an ``async def`` that calls a class attribute, so that a plain wrapper's code runs inside the turn."""

    async def reply(actor: object, /, *args: Any, **kwargs: Any) -> Any:
        result = _bound(value, actor)(*args, **kwargs)
        return await result if inspect.isawaitable(result) else result

    async def stream(actor: object, /, *args: Any, **kwargs: Any) -> AsyncIterator[Any]:
        items = _bound(value, actor)(*args, **kwargs)
        try:
            async for item in items:
                yield item
        finally:
            if hasattr(items, "aclose"):
                await items.aclose()

    adapter: Any = stream if streams else reply
    if inner is not None:
        functools.update_wrapper(adapter, inner, updated=())
    if is_static or type(value) is functools.partialmethod:  # callers see other parameters than those of `inner`
        with contextlib.suppress(TypeError, ValueError):
            seen = signature(_bound(value, object()))
            own = inspect.Parameter("self", inspect.Parameter.POSITIONAL_ONLY)
            adapter.__signature__ = seen.replace(parameters=[own, *seen.parameters.values()])
    return stream if streams else reply
