"""Stores the exception of a workflow's step or run, and rebuilds it as the class that the workflow catches.

An exception is stored in its *wire form*, as a failed call sends it: ``[class name, message, traceback, body]``. The
body is the encoded exception, or None if only the three texts could be kept.

Two kinds of exceptions are stored as a *stand-in*, an instance of the nearest class in their MRO that can be decoded:

* One whose class was made in a function, as botocore makes its errors, and so cannot be imported by name. It gets its
  own class back if this process has that.
* One that is too large. It keeps the beginning of its message, and its small attributes.
"""

import contextlib
import weakref
from collections.abc import Iterator
from typing import TYPE_CHECKING, Any, cast

from ringcast.errors import CodecError, RemoteError, RingcastError

from ....actors.run_handle import FINAL
from ....actors.supervision import Fatal
from ...codec.error_parts import RESTORED
from ...codec.exceptions import LEFT_OUT, error_from_wire, error_to_wire
from ..rows.printable import printable

if TYPE_CHECKING:
    from ...codec.codec import Codec

TEXT_MAX = 16_384
"""The characters that are stored of an exception's message, and of its traceback."""

_replaced_classes: weakref.WeakValueDictionary[str, type[BaseException]] = weakref.WeakValueDictionary()
"""By name, the class that was last stored as a stand-in. Classes that functions make may share a name."""

_FINAL_FATAL = "_ringcast_is_final"
"""The attribute that `mark_final` gives a `Fatal`. Its name must not meet one of the application's subclass."""

_UNSTORED = "why_unstored"
"""The attribute that marks the error from `unstored_result`. It is stored."""


# ---- encoding and decoding ---------------------------------------------------------------------------------------


def stored_error(error: BaseException, node: str, codec: Codec, most: int) -> list[Any]:
    """Return an exception as ``[class name, message, traceback, body]``, ready to be stored.

    Args:
        error: The exception.
        node: This node's id, for the heading of the traceback.
        codec: Encodes the body.
        most: The most bytes that the body should take. A larger exception is cut down.
    """
    name, message, traceback, body = cast("list[Any]", error_to_wire(error, node, codec))
    texts = [printable(name), printable(message[:TEXT_MAX]), printable(traceback[-TEXT_MAX:])]
    size = len(body or b"")
    if size > most:
        args: tuple[Any, ...] = (
            f"{texts[1][:1000]}… (cut off: the exception takes {size} bytes, and a run stores {most})",
        )
        attributes = {name: value for name, value in vars(error).items() if _is_small(value, codec, most // 64)}
        classes = type(error).__mro__
    elif isinstance(error, RemoteError) or type(error_from_wire([*texts, body], codec)) is not RemoteError:
        return [*texts, body]  # It decodes to its own class. `RemoteError` is what the codec makes of any other.
    else:
        args = error.args
        attributes = vars(error)
        classes = type(error).__mro__[1:]

    # Store a stand-in of the first class that survives encoding and decoding.
    for base in classes:
        with contextlib.suppress(Exception):  # The `__new__` of a class may need arguments.
            if not issubclass(base, Exception):  # a mixin
                continue
            stand_in = _instance_of(base, args, attributes)
            body = cast("bytes", error_to_wire(stand_in, node, codec, has_traceback=False)[3])
            if type(error_from_wire([*texts, body], codec)) is base and len(body) <= 2 * most:
                _replaced_classes[texts[0]] = type(error)
                return [*texts, body]
    return [*texts, None]


def _is_small(value: object, codec: Codec, most: int) -> bool:
    """Return whether a value can be encoded, and then takes at most `most` bytes."""
    with contextlib.suppress(Exception):
        return len(codec.pack(value)) <= most
    return False


def _instance_of(cls: type[BaseException], args: tuple[Any, ...], attributes: dict[str, Any]) -> BaseException:
    """Make an exception without calling its constructor, whose parameters are unknown."""
    error = cls.__new__(cls)
    error.args = args
    vars(error).update(attributes)
    return error


def rebuild_error(wire: list[Any], codec: Codec) -> BaseException:
    """Rebuild a stored exception. One that was stored as a base class gets its own class back, if that can be found."""
    error = error_from_wire(wire, codec)
    class_name, message, *_ = wire
    if isinstance(error, RemoteError):
        return error
    if _qualified_name(type(error)) == class_name:
        return _constructed_again(error, message) if has_lost_its_text(error) else error
    own_class = _replaced_classes.get(class_name)
    if own_class is None:  # Another process has stored it.
        own_class = next((cls for cls in _subclasses(type(error)) if _qualified_name(cls) == class_name), None)
    if own_class is None or not issubclass(own_class, type(error)):
        return error
    try:
        return _instance_of(own_class, error.args, vars(error))
    except TypeError:
        pass  # Its `__new__` needs arguments, as with the exceptions of some extension modules.
    try:
        return own_class(*error.args)
    except Exception:
        return error


def has_lost_its_text(error: BaseException) -> bool:
    """Return whether the ``__str__`` of an exception raises, as it may if an attribute could not be stored."""
    try:
        str(error)
    except Exception:
        return True
    return False


def _constructed_again(error: BaseException, message: str) -> BaseException:
    """Return a complete copy of an exception, if its constructor makes one with the stored text from its `args`.

    That helps an exception which contains itself, because such an attribute cannot be stored.
    """
    with contextlib.suppress(Exception):
        complete = type(error)(*error.args)
        if str(complete) == message:
            vars(complete).update(vars(error))
            vars(complete)[RESTORED] = [name for name in vars(complete) if name not in vars(error)]
            notes = getattr(error, "__notes__", ())
            complete.__notes__ = [note for note in notes if not str(note).startswith(LEFT_OUT)]
            complete.__cause__ = error.__cause__
            return complete
    return error


def has_lost_its_class(wire: list[Any], error: BaseException) -> bool:
    """Return whether a stored exception was rebuilt as a mere `RemoteError`, because its class is gone from the code.

    The workflow's ``except`` would then no longer catch it, and the replay would take another path.
    """
    class_name, _, _, body = wire
    had_class = body is not None and class_name != _qualified_name(RemoteError)
    return had_class and type(error) is RemoteError


def explain_lost_attribute(error: BaseException, failure: BaseException) -> None:
    """Add advice to a workflow's `error`, if it is about an attribute that a step's stored `failure` lacks."""
    if isinstance(error, AttributeError) and error.obj is failure:
        error.add_note(
            f"A step's exception is stored, and {error.name!r} could not be. Catch it inside the step's function, and "
            f"return or raise only the data that the run needs"
        )


def _qualified_name(cls: type) -> str:
    """Return the name of a class as the wire form of an exception has it."""
    return f"{cls.__module__}:{cls.__qualname__}"


def _subclasses(cls: type[BaseException]) -> Iterator[type[BaseException]]:
    """Yield all direct and indirect subclasses, the newest first."""
    for subclass in reversed(cls.__subclasses__()):
        yield subclass
        yield from _subclasses(subclass)


# ---- final errors ------------------------------------------------------------------------------------------------


def mark_final(error: BaseException) -> BaseException:
    """Mark an error as the outcome of a call, and return it.

    Steps and handles ask again after errors such as `CallTimeout`, which usually mean that the actor was not reached.
    But a handler can also raise such an error itself, and then asking again would only repeat it.
    """
    if isinstance(error, RingcastError):
        vars(error)[FINAL] = True
    elif isinstance(error, Fatal):
        vars(error)[_FINAL_FATAL] = True
    return error


def is_final_fatal(error: Fatal) -> bool:
    """Return whether a `Fatal` is a stored outcome, such as that of a run, rather than the news of a restart."""
    return _FINAL_FATAL in vars(error)


def is_final(error: BaseException) -> bool:
    """Return whether an error is known to be the outcome of a call, rather than a failure to reach the actor."""
    is_of_application = not isinstance(error, RingcastError) or isinstance(error, RemoteError)
    return is_of_application or FINAL in vars(error)


def unstored_result(handler: str, reason: str, detail: str) -> CodecError:
    """Return the error that callers get in place of a result, if a run has completed and that cannot be stored.

    Args:
        handler: The actor and the workflow, for the message.
        reason: A short cause, which the gateway may show to an HTTP user.
        detail: The full explanation, which may show parts of the result.
    """
    error = CodecError(f"{handler} has completed, but its result cannot be stored, because {reason}: {detail}")
    vars(error).update({FINAL: True, _UNSTORED: reason})
    return error


def why_unstored(error: BaseException) -> str | None:
    """If an error stands in for the result of a completed run, return why that could not be stored. Otherwise None."""
    return vars(error).get(_UNSTORED)


# ---- groups and chains of exceptions -----------------------------------------------------------------------------


def leaves(error: BaseException) -> Iterator[BaseException]:
    """Yield the exceptions inside an exception group, however deeply nested. Any other exception yields itself."""
    if isinstance(error, BaseExceptionGroup):
        for member in cast("BaseExceptionGroup[BaseException]", error).exceptions:
            yield from leaves(member)
    else:
        yield error


def causes(error: BaseException) -> list[BaseException]:
    """Return an exception and all that have led to it: causes, contexts and members of groups, each once."""
    found = {id(error): error}  # By identity, because an exception need not be hashable.
    unvisited = [error]
    while unvisited:
        current = unvisited.pop()
        for earlier in (*leaves(current), current.__cause__, current.__context__):
            if earlier is not None and id(earlier) not in found:
                found[id(earlier)] = earlier
                unvisited.append(earlier)
    return list(found.values())
