"""Failures: the exceptions that handlers raise, on their way to the caller.

An exception sent as a *value* arrives whole, or the codec raises. A *failure* must always arrive. Parts that cannot be
packed or unpacked are left out and named in notes. If the caller cannot rebuild the class itself, the failure becomes a
`RemoteError` with the type name, message and traceback.

Control-flow exceptions (`CancelledError`, `KeyboardInterrupt`, `SystemExit`, `StopIteration`, …) would disrupt the
caller's task or process. As failures they always arrive as `RemoteError`.
"""

import ast
import asyncio
import contextlib
import reprlib
import socket
import sys
from collections.abc import Callable, Iterator, Sequence
from types import TracebackType
from typing import TYPE_CHECKING, Any, Protocol, cast

from ringcast.errors import CallError, CodecError, RemoteError, RingcastError
from ringcast.interpreter.frames import skip_modules
from ringcast.interpreter.traceback_text import format_error

from ...discovery.host_name import with_host
from .copier import IMMUTABLE
from .decoder import Decoder
from .error_parts import (
    CAUSE,
    REMOTE_HEADING,
    RESTORED,
    EditedError,
    bare_parts,
    content_of_error,
    has_custom_reduce,
    own_notes,
    put_together_error,
)
from .extensions import Code

if TYPE_CHECKING:
    from .codec import Codec

_CONTROL_FLOW = (
    asyncio.CancelledError,
    GeneratorExit,
    KeyboardInterrupt,
    StopAsyncIteration,
    StopIteration,
    SystemExit,
)

CAUSES_MAX = 16
"""Maximum number of causes that are sent with one failure."""

_SUBSTITUTES_MAX = 1000
"""Maximum number of undecodable parts in one failure. Each takes far more memory than its packed form."""

_ARGUMENTS_SHOWN = 8
LEFT_OUT = "Left out of this exception: "

_RUNTIME_PREFIX = "ringcast.runtime."
"""The prefix of the runtime's module names."""

MESSAGE_ATTRIBUTES = ("error_list", "error_dict")
"""A complete ``ValidationError`` of Django has one of these."""

_TEXT_MAX = 65_536
"""The longest text that is parsed. Parsing takes many times its size in memory."""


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
        node: This node's id, which the traceback's heading shows with the host name.
        codec: Packs the exception separately, so that the frame decodes even if the exception does not.
        has_traceback: Whether to include the causes and the traceback, which takes a millisecond or more to format.
    """
    remote = _traceback(error, node) if has_traceback else ""
    return _FailurePacker(codec, CAUSES_MAX if has_traceback else 0).wire(error, remote)


class _FailurePacker:
    """Packs one failure with as many of its parts, group members and causes as possible."""

    def __init__(self, codec: Serializer, causes: int) -> None:
        self._codec = codec
        self._causes_left = causes

    def wire(self, error: BaseException, remote: str) -> list[object]:
        body = None if is_control_flow(error) else self._packed(error)[1]
        return [type_name_of(error), text_of(error), remote, body]

    def _packed(self, error: BaseException) -> tuple[object, bytes | None]:
        """Return the most complete form of `error` that can be sent, and its bytes."""
        with contextlib.suppress(Exception):  # the exception's own methods can raise anything
            for form in self._forms(error):
                with contextlib.suppress(CodecError):
                    body = self._codec.pack(form)
                    if not isinstance(error, RingcastError) and has_custom_reduce(type(error)):
                        self._codec.unpack(body)  # its `__reduce__` may not match its constructor
                    return form, body
        return RemoteError(type_name_of(error), text_of(error), ""), None

    def _forms(self, error: BaseException) -> Iterator[object]:
        """Yield the exception as a whole, and then without the parts that cannot be packed."""
        added: dict[str, object] = {}
        if error.__cause__ is not None and self._causes_left and type(error).__module__ != "ringcast.errors":
            self._causes_left -= 1
            added[CAUSE] = self.wire(error.__cause__, "")  # packed apart, because the caller may lack its class
        members = _members(error)
        if not members or has_custom_reduce(type(error)):
            yield EditedError(error, added) if added else error
        args, attributes = bare_parts(error)
        notes: list[str] = []
        if members:
            args = [cast("Any", error).message, [self._packed(member)[0] for member in members]]
        else:
            args = [arg if self._fits(arg, f"args[{n}]", notes) else text_of(arg, repr) for n, arg in enumerate(args)]
        attributes = {name: part for name, part in attributes.items() if self._fits(part, name, notes)}
        if notes:
            added["__notes__"] = [*own_notes(attributes), *notes]
        yield EditedError(error, attributes | added, args)

    def _fits(self, part: object, name: str, notes: list[str]) -> bool:
        try:
            self._codec.pack(part)
        except CodecError as refused:
            notes.append(f"{LEFT_OUT}{name}{str(refused).removeprefix('frame')}")
            return False
        return True


def error_from_wire(wire: list[Any], codec: Serializer) -> BaseException:
    """Return the exception to raise at the caller.

    The remote traceback is attached as a note and as `remote_traceback`. A malformed failure becomes a `RemoteError`,
    because the waiting caller needs an exception.
    """
    if len(wire) != 4:
        return RemoteError(
            "unknown",
            "the call has failed on another node, and that node's report of the failure itself is malformed: "
            f"{reprlib.repr(wire):.200}",
            "",
        )
    error = _unpacked(wire, codec)
    waiting = [error]
    causes_left = CAUSES_MAX
    while waiting:
        effect = waiting.pop()
        waiting += _members(effect)
        match vars(effect).pop(CAUSE, None):
            case [_, _, _, _] as packed if causes_left:
                causes_left -= 1
                cause = _unpacked(packed, codec)
                if "remote_traceback" in vars(cause):  # the failure's own traceback includes it
                    vars(cause).update(remote_traceback="", __notes__=own_notes(vars(cause)))
                object.__setattr__(effect, "__cause__", cause)
                waiting.append(cause)
            case _:
                pass
    return _attach_traceback(error, str(wire[2]))


def copy_of_failure(error: BaseException, node: str, codec: Codec) -> BaseException:
    """Return what `error_from_wire` makes of a failure, for a caller on the same node. A simple one is not packed."""
    cls = type(error)
    is_simple = error.__cause__ is None and not is_control_flow(error) and not has_custom_reduce(cls)
    if is_simple and codec.has_sent_as(cls, Code.EXCEPTION):
        with contextlib.suppress(Exception):  # the wire form deals with whatever is unusual
            args, attributes = content_of_error(error)
            if IMMUTABLE.issuperset(map(type, (*args, *attributes.values()))):
                return _attach_traceback(put_together_error(cls, [args, attributes]), _traceback(error, node))
    return error_from_wire(error_to_wire(error, node, codec), codec)


class _LeftOut(str):
    """Stands for a part of an exception that this process cannot rebuild; the text is the reason."""


def _unpacked(wire: Sequence[Any], codec: Serializer) -> BaseException:
    type_name, message, remote, body = wire
    substitutes: list[object] = []

    def substitute(code: int, parts: Any, why: CodecError) -> object:
        if len(substitutes) == _SUBSTITUTES_MAX:
            raise why
        if code == Code.EXCEPTION:  # a group accepts only exceptions as members
            substitutes.append(RemoteError(str(parts[0]), ", ".join(map(str, parts[1][0][:_ARGUMENTS_SHOWN])), ""))
        else:
            substitutes.append(_LeftOut(f"<{why}>"))
        return substitutes[-1]

    error: object = None
    if isinstance(body, bytes):
        with contextlib.suppress(CodecError):
            error = codec.unpack_leniently(body, substitute) if isinstance(codec, Decoder) else codec.unpack(body)
    if not isinstance(error, BaseException) or is_control_flow(error) or (substitutes and error is substitutes[-1]):
        return RemoteError(str(type_name), str(message), str(remote))
    attributes = vars(error)
    for name in [name for name, part in attributes.items() if type(part) is _LeftOut]:
        attributes["__notes__"] = [*own_notes(attributes), f"{LEFT_OUT}{name} {attributes.pop(name)}"]
    if restore_messages(error, str(message)):
        attributes[RESTORED] = list(MESSAGE_ATTRIBUTES)
        outdated = tuple(LEFT_OUT + name for name in (*MESSAGE_ATTRIBUTES, "args"))
        attributes["__notes__"] = [note for note in own_notes(attributes) if not str(note).startswith(outdated)]
    return error


def _members(error: BaseException) -> tuple[BaseException, ...]:
    return cast("BaseExceptionGroup[BaseException]", error).exceptions if isinstance(error, BaseExceptionGroup) else ()


def type_name_of(error: BaseException) -> str:
    """Return the name of an exception's class, as its wire form has it."""
    return f"{type(error).__module__}:{type(error).__qualname__}"


def is_control_flow(error: BaseException) -> bool:
    """Return whether raising `error` would affect the control flow of the caller's task or process."""
    return isinstance(error, _CONTROL_FLOW) or (
        isinstance(error, BaseExceptionGroup) and not isinstance(error, ExceptionGroup)
    )


def text_of(value: object, show: Callable[[object], str] = str) -> str:
    """Return ``show(value)``, or a text which says that this has raised."""
    try:
        return show(value)
    except Exception as failed:
        return f"<its __{show.__name__}__ raised {type(failed).__name__}>"


def _traceback(error: BaseException, node: str) -> str:
    heading = f"{REMOTE_HEADING}{with_host(node, socket.gethostname())}:"
    if isinstance(error, CallError) and not (error.__traceback__ or error.__cause__ or error.__context__):
        # The error was never raised. An overloaded node creates many of these, so skip the costly formatting.
        return f"{heading}\n{type(error).__module__}.{type(error).__qualname__}: {text_of(error)}\n"
    try:
        text = format_error(error, _skip_runtime_frames(error))
    except Exception as failed:
        text = f"<its traceback cannot be printed: {type(failed).__name__}>\n"
    return f"{heading}\n{text}"


def _skip_runtime_frames(error: BaseException) -> TracebackType | None:
    """Skip the runtime's frames before the handler's, which are uninformative and slow to format."""
    of_handler = skip_modules(error.__traceback__, _RUNTIME_PREFIX)
    is_passed_on = "remote_traceback" in vars(error)  # as from an isolated actor, whose frames are in that text
    return of_handler if of_handler or is_passed_on else error.__traceback__


def _attach_traceback(error: BaseException, remote: str) -> BaseException:
    # Write to `__dict__`, because the class's `__setattr__` may be frozen.
    attributes = vars(error)
    attributes["remote_traceback"] = remote
    attributes["__notes__"] = [*own_notes(attributes), remote]  # `remote` includes any earlier remote traceback
    return error


def restore_messages(error: BaseException, text: str) -> bool:
    """Complete Django's ``ValidationError``, if it has arrived without its messages. Return whether it was changed.

    Without them, even its ``__str__`` raises. Each message is an exception that contains itself, so the attribute that
    lists them can be neither sent nor stored. But the text of the whole exception is a Python literal with all
    messages, and a failure always carries its text.
    """
    cls: Any = getattr(sys.modules.get("django.core.exceptions"), "ValidationError", None)
    attributes = vars(error)
    if cls is None or cls not in type(error).__mro__ or any(name in attributes for name in MESSAGE_ATTRIBUTES):
        return False
    if "message" in attributes and "params" in attributes:  # It is a single message, and so keeps its code.
        attributes["error_list"] = [error]
        return True
    if len(text) > _TEXT_MAX:
        return False
    try:
        messages = ast.literal_eval(text)
    except SyntaxError, ValueError, TypeError, RecursionError, MemoryError:  # It was cut off, or is a subclass's.
        return False
    cls.__init__(error, messages)  # Not the constructor of a subclass, which a peer must be unable to call.
    return True
