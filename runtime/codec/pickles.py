"""The pickle fallback for types that the codec does not support, between nodes that allow it.

cloudpickle is used, so that functions and classes from notebooks can be sent. Such code loads only on the same Python
version (see `bytecode`). Five kinds of objects get special handling:

* A ref is sent as its parts, and bound to the node that loads it.
* A class from an importable script (see `scripts`) or with `named` is sent by name, so that it keeps its identity.
* An exception is rebuilt as in `error_parts`, regardless of its constructor's signature.
* A read-only array is sent as a writable one, as it is outside a pickle.
* Actors and `local_objects` are rejected, because a copy would be detached from the original.
"""

import copyreg
import functools
import io
import pickle
from collections.abc import Callable
from typing import Any, cast

from ringcast.errors import CodecError

from ...actors.bytecode import stamped, unstamped
from ...actors.naming import (
    RenamingUnpickler,
    find_class,
    given_names,
    import_class,
    importable_name,
    wire_name,
)
from .buffers import reduce_writable
from .error_parts import reduce_error
from .explain import ACTOR_REFUSED
from .local_objects import WithOwnLocks, is_unused_lock, local_reason
from .scripts import Selection, adopted, definition_of, script_class, script_name
from .tensors import TensorReducer
from .tensors import load_tensor as load_tensor  # pickles look it up here

_BUILT_WITH_ARGUMENTS = (str, bytes, int, float, tuple, frozenset)
"""Types whose subclasses often have a constructor that does not accept what pickle passes to it."""


class _Segments(list[bytes | memoryview]):
    """A pickler's output, in which each large buffer of an array or table is an uncopied view."""

    def write(self, data: bytes | bytearray | pickle.PickleBuffer) -> None:
        self.append(data.raw() if isinstance(data, pickle.PickleBuffer) else bytes(data))


def dumps(
    value: object,
    ref_type: type,
    ref_to_wire: Callable[[Any], list[Any]],
    actor_type: type | None,
    defines: Selection | None = None,
) -> bytes:
    """Pickle `value`. A large buffer in it is copied once.

    Raises:
        CodecError: If it contains an unpicklable or rejected object, such as an actor or an open file.
    """
    segments = _Segments()
    pickler = _pickler_class()(segments, ref_type, ref_to_wire, actor_type, defines)
    if isinstance(value, WithOwnLocks):
        value = value.value
        pickler.copies_locks = True
    try:
        pickler.dump(value)
    except CodecError:
        raise
    except Exception as error:
        kind = type(value)
        raise CodecError(f"a {kind.__module__}.{kind.__qualname__} cannot be pickled: {error}") from error
    for segment in segments:
        if isinstance(segment, bytes) and (with_stamp := stamped(segment)) is not segment:
            return b"".join([with_stamp[: -len(segment)], *segments])
    return b"".join(segments)


def _check_constructor(value: object) -> None:
    """Raise `CodecError` for an instance of a str, int or tuple subclass that pickle can save but not rebuild."""
    if isinstance(value, _BUILT_WITH_ARGUMENTS) and type(cast("object", value)) not in copyreg.dispatch_table:
        instance = cast("object", value)
        try:
            reduced = instance.__reduce_ex__(pickle.HIGHEST_PROTOCOL)
            if not isinstance(reduced, str):
                reduced[0](*reduced[1])
        except Exception as error:
            raise CodecError(
                f"a {type(instance).__qualname__} cannot be rebuilt from its pickle ({error}): make its "
                "`__getnewargs__` or `__reduce__` match its constructor"
            ) from error


def loads(data: bytes, ref_from_wire: Callable[[list[Any]], object]) -> object:
    """Load a pickle. This runs code of the sender's choice.

    Raises:
        CodecError: If loading fails. Code from another Python version is rejected before anything is loaded.
    """
    plain = _unstamped(data)
    try:
        return cast("object", _Unpickler(plain, ref_from_wire).load())
    except Exception as error:
        raise CodecError(
            f"a pickled value does not load on this node: {error!r}; check that it has the sender's code and packages"
        ) from error


def refuse_detached(obj: object, actor_type: type | tuple[type, ...]) -> None:
    """Raise `CodecError` for an object whose copy would be detached from the original."""
    if isinstance(obj, actor_type):
        raise CodecError(ACTOR_REFUSED)
    if reason := local_reason(type(obj)):
        raise CodecError(reason)


def _unstamped(data: bytes) -> bytes:
    try:
        return unstamped(data)
    except CodecError:
        raise
    except Exception as error:
        raise CodecError(f"a pickled value does not load on this node: {error!r}") from error


@functools.cache
def _pickler_class() -> Callable[..., Any]:
    from ...actors.pickler import ByValuePickler  # late: cloudpickle is slow to import

    class Pickler(ByValuePickler):
        copies_locks = False

        def __init__(
            self,
            target: _Segments,
            ref_type: type,
            ref_to_wire: Callable[[Any], list[Any]],
            actor_type: type | None,
            defines: Selection | None = None,
        ) -> None:
            cast("Any", super()).__init__(target, protocol=pickle.HIGHEST_PROTOCOL)
            self._ref_type = ref_type
            self._ref_to_wire = ref_to_wire
            self._refused = () if actor_type is None else (actor_type,)
            self._defines = defines
            self._checked: set[type] = set()
            self._tensors = TensorReducer()

        def persistent_id(self, obj: object) -> tuple[object, object] | None:
            if isinstance(obj, type):
                if self._defines and (name := self._defines(obj)):
                    return (name, definition_of(obj)), wire_name(obj)
                if (obj in given_names or script_name(obj)) and (name := importable_name(obj)):
                    return "class", name
            elif isinstance(obj, self._ref_type):
                return "ref", self._ref_to_wire(obj)
            return None

        def reducer_override(self, obj: object) -> Any:
            if type(obj) not in self._checked and not (self.copies_locks and is_unused_lock(obj)):
                self._checked.add(type(obj))
                refuse_detached(obj, self._refused)
                _check_constructor(obj)
            if isinstance(obj, BaseException):
                return reduce_error(obj)
            return reduce_writable(obj) or self._tensors.reduce(obj) or super().reducer_override(obj)

    return Pickler


class _Unpickler(RenamingUnpickler):
    def __init__(self, data: bytes, ref_from_wire: Callable[[list[Any]], object]) -> None:
        super().__init__(io.BytesIO(data))
        self._ref_from_wire = ref_from_wire

    def persistent_load(self, pid: Any) -> object:
        kind, what = pid
        if kind == "ref":
            return self._ref_from_wire(what)
        if kind != "class":
            return script_class(*kind)
        found = find_class(what) or adopted.get(what) or import_class(what)
        if found is None:
            raise CodecError(f"class {what!r} is not known on this node: import its module there")
        return found
