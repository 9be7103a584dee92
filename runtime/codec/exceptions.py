"""Serialization of exceptions.

An exception sent as a *value* (in an argument or a result) must arrive as its own type, or the codec raises. A
*failure*, raised by a handler, must always arrive: if the caller cannot rebuild it, it becomes a `RemoteError` with the
type name, message and traceback.

An exception's `args` often differ from its constructor's arguments, so the class is not called as pickle would call it.
Its built-in base class initializes it from `args`, and its attributes are restored. A class that defines ``__reduce__``
is called as that specifies: directly, or through ``from_exception_data`` (pydantic's `ValidationError`).

Control-flow exceptions (`CancelledError`, `KeyboardInterrupt`, `SystemExit`, `StopIteration`, …) would disrupt the
caller's task or process. As failures they always arrive as `RemoteError`.
"""

from __future__ import annotations

import asyncio
import contextlib
import traceback
from types import TracebackType
from typing import Any, Protocol, cast

from ringcast.errors import MAYBE_EXECUTED, CallError, Certainty, CodecError, RemoteError, RingcastError, StoreError

from ...actors.naming import find_class, travels_by_value, wire_name
from .extensions import Code, TakeApart

_CONTROL_FLOW = (
    asyncio.CancelledError,
    GeneratorExit,
    KeyboardInterrupt,
    StopAsyncIteration,
    StopIteration,
    SystemExit,
)

_FIELD_TYPES = {"certainty": Certainty, **dict.fromkeys(("actor", "method", "node", "place"), str | None)}
"""The types of a `CallError`'s fields, on which its ``__str__`` relies."""

_FROM_DATA = "from_exception_data"
"""The only factory method that a peer may name. Allowing any name would let it call arbitrary methods."""

_REMOTE = "Remote traceback, from node "

_RUNTIME_PREFIX = "ringcast.runtime."
"""The prefix of the runtime's module names."""

_FIELD_DEFAULTS: dict[str, Any] = {"certainty": MAYBE_EXECUTED, **dict.fromkeys(("actor", "method", "node", "place"))}


class Serializer(Protocol):
    """The methods of `Codec` that serialize the exception inside a failure."""

    def pack(self, value: object, /) -> bytes:
        """Serialize a value, or raise `CodecError`."""
        ...

    def unpack(self, data: bytes, /) -> object:
        """Deserialize a value, or raise `CodecError`."""
        ...


def error_to_wire(error: BaseException, node: str, codec: Serializer, *, has_traceback: bool = True) -> list[object]:
    """Return the wire form of a failure, which can be packed whatever the exception contains.

    Args:
        error: The handler's exception.
        node: This node's id, for the traceback's heading.
        codec: Packs the exception separately, so that the frame decodes even if the exception does not.
        has_traceback: Whether to include the traceback, which takes a millisecond or more to format.
    """
    body: bytes | None = None
    if not is_control_flow(error):
        with contextlib.suppress(CodecError):
            body = codec.pack(error)
    cls = type(error)
    remote = _traceback(error, node) if has_traceback else ""
    return [f"{cls.__module__}:{cls.__qualname__}", _text(error), remote, body]


def error_from_wire(wire: list[Any], codec: Serializer) -> BaseException:
    """Return the exception to raise at the caller.

    The remote traceback is attached as a note and as `remote_traceback`. A malformed failure becomes a `RemoteError`,
    because the waiting caller needs an exception.
    """
    try:
        type_name, message, remote, body = wire
    except ValueError:
        return RemoteError("unknown", f"the failure itself is malformed: {wire!r:.200}", "")
    error: object = None
    if body is not None:
        with contextlib.suppress(CodecError):
            error = codec.unpack(body)
    if not isinstance(error, BaseException) or is_control_flow(error):
        error = RemoteError(str(type_name), str(message), str(remote))
    return _attach_traceback(error, str(remote))


def is_control_flow(error: BaseException) -> bool:
    """Return whether raising `error` would affect the control flow of the caller's task or process."""
    return isinstance(error, _CONTROL_FLOW) or (
        isinstance(error, BaseExceptionGroup) and not isinstance(error, ExceptionGroup)
    )


def take_apart_error(cls: type, has_tracebacks: bool = True) -> TakeApart | None:
    """Return the encoder for `cls`, or None if it is not an exception class that can be found by name.

    If `has_tracebacks` is false, the encoder strips the remote tracebacks attached by `_attach_traceback`.
    """
    if not issubclass(cls, BaseException) or travels_by_value(cls):
        return None
    name = wire_name(cls)
    if find_class(name) is not cls:
        return None
    return Code.EXCEPTION, lambda error: [
        name,
        content_of_error(error) if has_tracebacks else _without_traceback(content_of_error(error)),
    ]


def reduce_error(error: BaseException) -> tuple[Any, ...]:
    """Return an exception's pickle reduction: its custom ``__reduce__`` if any, otherwise `put_together_error`."""
    if _has_custom_reduce(type(error)):
        return cast("tuple[Any, ...]", error.__reduce__())
    return put_together_error, (type(error), content_of_error(error))


def put_together_error(cls: type, content: Any) -> BaseException:
    """Rebuild an exception of `cls` from the result of `content_of_error`."""
    if not issubclass(cls, BaseException):
        raise CodecError(f"{cls!r} is not an exception class here")
    args: list[Any]
    attributes: dict[str, Any]
    args, attributes, *maker = content
    if type(args) is not list or type(attributes) is not dict or maker not in ([], [_FROM_DATA]):
        raise CodecError("a received exception is malformed: expected its arguments and attributes")
    if issubclass(cls, CallError):
        attributes = {**_FIELD_DEFAULTS, **attributes}
    elif issubclass(cls, StoreError):
        attributes.setdefault("certainty", MAYBE_EXECUTED)
    check_fields(cls, attributes)
    if issubclass(cls, RingcastError):
        return cls.rebuilt(str(args[0]), attributes)
    if maker:
        error = cast("BaseException", getattr(cls, _FROM_DATA)(*args))
    elif _has_custom_reduce(cls):
        error = cls(*args)
    else:
        built_in = next(base for base in cls.__mro__ if base.__module__ == "builtins")
        error = cast("BaseException", cast("Any", built_in.__new__)(cls, *args))
        cast("Any", built_in).__init__(error, *args)
    for name, value in attributes.items():
        object.__setattr__(error, name, value)  # bypass the class's `__setattr__`, which may be frozen
    return error


def check_fields(cls: type[BaseException], attributes: dict[str, Any]) -> None:
    """Raise `CodecError` if a field of a `CallError` or `StoreError` has a type that would break ``__str__``."""
    if issubclass(cls, CallError) and not all(
        isinstance(attributes[name], kind) for name, kind in _FIELD_TYPES.items()
    ):
        raise CodecError("a received CallError has fields of the wrong type")
    if issubclass(cls, StoreError) and not isinstance(attributes["certainty"], Certainty):
        raise CodecError("a received StoreError has an invalid certainty")


def content_of_error(error: BaseException) -> list[object]:
    """Return an exception's arguments, attributes and optional factory name, for `put_together_error`."""
    make, args, *state = cast("tuple[Any, ...]", error.__reduce__())
    if isinstance(error, RingcastError):
        _, what, fields = args
        return [[what], fields]
    maker: list[object] = [] if make is type(error) else [_FROM_DATA]
    if maker and make != getattr(type(error), _FROM_DATA, None):
        raise CodecError(f"{type(error).__qualname__} is pickled as something else: {make!r}")
    attributes: dict[str, object] = {**_in_slots(error), **(state[0] if state and state[0] else {})}
    if "__notes__" in vars(error):  # even if a custom `__reduce__` omits them
        attributes["__notes__"] = vars(error)["__notes__"]
    return [list(args), attributes, *maker]


def _in_slots(error: BaseException) -> dict[str, object]:
    """Return the attributes that Python's own ``__reduce__`` of exceptions leaves out."""
    if _has_custom_reduce(type(error)):
        return {}
    of_each = (vars(base).get("__slots__", ()) for base in type(error).__mro__)
    names = [name for slots in of_each for name in ((slots,) if isinstance(slots, str) else slots)]
    return {name: getattr(error, name) for name in names if not name.startswith("__") and hasattr(error, name)}


def _without_traceback(content: list[object]) -> list[object]:
    what, attributes, *maker = cast("list[Any]", content)
    kept: dict[str, Any] = {name: value for name, value in attributes.items() if name != "remote_traceback"}
    if "__notes__" in kept:
        kept["__notes__"] = _own_notes(kept)
    return [what, kept, *maker]


def _has_custom_reduce(cls: type[BaseException]) -> bool:
    """Return whether `cls` overrides the built-in ``__reduce__``."""
    definer = next(base for base in cls.__mro__ if "__reduce__" in vars(base))
    return definer.__module__ != "builtins"


def _text(error: BaseException) -> str:
    try:
        return str(error)
    except Exception as failed:
        return f"<its __str__ raised {type(failed).__name__}>"


def _traceback(error: BaseException, node: str) -> str:
    if isinstance(error, CallError) and not (error.__traceback__ or error.__cause__ or error.__context__):
        # The error was never raised. An overloaded node creates many of these, so skip the costly formatting.
        return f"{_REMOTE}{node}:\n{type(error).__module__}.{type(error).__qualname__}: {_text(error)}\n"
    try:
        text = "".join(traceback.format_exception(type(error), error, _skip_runtime_frames(error.__traceback__)))
    except Exception as failed:
        text = f"<its traceback cannot be printed: {type(failed).__name__}>\n"
    return f"{_REMOTE}{node}:\n{text}"


def _skip_runtime_frames(raised: TracebackType | None) -> TracebackType | None:
    """Skip the runtime's frames before the handler's, which are uninformative and slow to format."""
    frame = raised
    while frame is not None and frame.tb_frame.f_globals.get("__name__", "").startswith(_RUNTIME_PREFIX):
        frame = frame.tb_next
    return frame or raised


def _attach_traceback(error: BaseException, remote: str) -> BaseException:
    # Write to `__dict__`, because the class's `__setattr__` may be frozen.
    attributes = vars(error)
    attributes["remote_traceback"] = remote
    attributes["__notes__"] = [*_own_notes(attributes), remote]  # `remote` includes any earlier remote traceback
    return error


def _own_notes(attributes: dict[str, Any]) -> list[object]:
    """Return an exception's notes, except for remote tracebacks."""
    notes = attributes.get("__notes__")
    if not isinstance(notes, list):
        return []
    return [note for note in cast("list[object]", notes) if not str(note).startswith(_REMOTE)]


put_together_error.__module__ = "ringcast.runtime.failures"  # the name in pickles, which every release can import
