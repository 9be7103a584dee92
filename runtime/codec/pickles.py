"""The pickle fallback for types that the codec does not support, between nodes that allow it.

cloudpickle is used, so that functions and classes from notebooks can be sent. Such code loads only on the same Python
version (see `bytecode`). Four kinds of objects get special handling:

* A ref is sent as its parts, and bound to the node that loads it.
* A class from an importable script is sent by name rather than by value, so that it keeps its identity.
* An exception of a by-value class is rebuilt as in `exceptions`, regardless of its constructor's signature.
* Actors, open files, and asyncio events and queues are rejected, because a copy would be detached from the original.
"""

from __future__ import annotations

import asyncio
import functools
import io
import pickle
from collections.abc import Callable
from typing import Any, cast

from ringcast.errors import CodecError

from ...actors.bytecode import stamped, unstamped
from ...actors.naming import MAIN_MODULES, import_class, travels_by_value, wire_name
from .exceptions import reduce_error
from .explain import ACTOR_REFUSED

_SIGNALS = (asyncio.Event, asyncio.Queue)
_IN_MEMORY = (io.BytesIO, io.StringIO)


def dumps(value: object, ref_type: type, ref_to_wire: Callable[[Any], list[Any]], actor_type: type | None) -> bytes:
    """Pickle `value`.

    Raises:
        CodecError: If it contains an unpicklable or rejected object, such as an actor or an open file.
    """
    target = io.BytesIO()
    try:
        _pickler_class()(target, ref_type, ref_to_wire, actor_type).dump(value)
    except CodecError:
        raise
    except Exception as error:
        kind = type(value)
        raise CodecError(f"a {kind.__module__}.{kind.__qualname__} cannot be pickled: {error}") from error
    return stamped(target.getvalue())


def loads(data: bytes, ref_from_wire: Callable[[list[Any]], object]) -> object:
    """Load a pickle. This runs code of the sender's choice.

    Raises:
        CodecError: If loading fails. Code from another Python version is rejected before anything is loaded.
    """
    plain = _unstamped(data)
    try:
        return cast("object", _Unpickler(plain, ref_from_wire).load())
    except Exception as error:
        raise CodecError(f"a pickled value does not load on this node: {error!r}") from error


def refuse_detached(obj: object, actor_type: type | tuple[type, ...]) -> None:
    """Raise `CodecError` for an object whose copy would be detached from the original."""
    if isinstance(obj, actor_type):
        raise CodecError(ACTOR_REFUSED)
    if isinstance(obj, io.IOBase) and not isinstance(obj, _IN_MEMORY):
        raise CodecError(f"an open file ({type(obj).__qualname__}) cannot travel: send its path")
    if isinstance(obj, _SIGNALS):
        what = "asyncio.Event" if isinstance(obj, asyncio.Event) else "asyncio.Queue"
        raise CodecError(f"an {what} cannot travel, because the copy would be detached: pass a ref, and call that")


def _unstamped(data: bytes) -> bytes:
    try:
        return unstamped(data)
    except CodecError:
        raise
    except Exception as error:
        raise CodecError(f"a pickled value does not load on this node: {error!r}") from error


@functools.cache
def _pickler_class() -> Callable[..., pickle.Pickler]:
    from ...actors.pickler import ByValuePickler  # late: cloudpickle is slow to import

    class Pickler(ByValuePickler):
        def __init__(
            self,
            target: io.BytesIO,
            ref_type: type,
            ref_to_wire: Callable[[Any], list[Any]],
            actor_type: type | None,
        ) -> None:
            cast("Any", super()).__init__(target, protocol=pickle.HIGHEST_PROTOCOL)
            self._ref_type = ref_type
            self._ref_to_wire = ref_to_wire
            self._refused = () if actor_type is None else (actor_type,)

        def persistent_id(self, obj: object) -> tuple[str, object] | None:
            if isinstance(obj, type):
                if obj.__module__ in MAIN_MODULES and not travels_by_value(obj):
                    return "class", wire_name(obj)
            elif isinstance(obj, self._ref_type):
                return "ref", self._ref_to_wire(obj)
            else:
                refuse_detached(obj, self._refused)
            return None

        def reducer_override(self, obj: object) -> Any:
            if isinstance(obj, BaseException) and travels_by_value(type(obj)):
                return reduce_error(obj)
            return cast("Any", super()).reducer_override(obj)

    return cast("Callable[..., pickle.Pickler]", Pickler)


class _Unpickler(pickle.Unpickler):
    def __init__(self, data: bytes, ref_from_wire: Callable[[list[Any]], object]) -> None:
        super().__init__(io.BytesIO(data))
        self._ref_from_wire = ref_from_wire

    def persistent_load(self, pid: Any) -> object:
        kind, what = pid
        if kind == "ref":
            return self._ref_from_wire(what)
        found = import_class(what)
        if found is None:
            raise CodecError(f"class {what!r} is not known on this node: import its module there")
        return found
