"""`ArraySharing`: joblib's rule, under which large NumPy arrays are stored once and arrive read-only."""

import sys
import weakref
from collections.abc import Callable
from functools import partial
from typing import Any

from ..kept import Kept
from ..payloads import FILE_BYTES

SNAPSHOT_BYTES = 1 << 20
"""A writable array below this size is compared with its earlier content."""

SNAPSHOTS_MAX = 32
"""The number of arrays whose content is remembered."""


class ArraySharing:
    """As an argument of a task, decides how the arrays in the following arguments are pickled, at any depth."""

    def __init__(self, shared_bytes: float, put: Callable[[Any], Kept[Any]] | None = None) -> None:
        """Pass each array of at least `shared_bytes` to `put` once. Arrays are recognized by identity."""
        self._shared_bytes = shared_bytes
        self._put = put
        self._kept: dict[int, tuple[weakref.ref[Any], Kept[Any]]] = {}
        self._masked_parts: dict[int, tuple[Any, Any, Any]] = {}
        """Masked arrays with their data and masks, which are new objects each time that they are asked for."""
        self._snapshots: dict[int, tuple[object, Kept[Any] | None]] = {}
        """The content of recent writable arrays by their ids, each with its stored copy once it has come again."""

    def reduce(self, value: Any) -> Any:
        """Return the reduction of an array, and None for a value that is pickled as usual."""
        if not isinstance(value, getattr(sys.modules.get("numpy"), "ndarray", ())):
            return None
        if isinstance(value, sys.modules["numpy"].memmap) and value.mode in ("r+", "w+"):
            # Writes to the worker's copy would never reach the file, so they must fail.
            return _read_only, (self._reduce_array(value) or value.__reduce_ex__(4))
        return self._reduce_array(value)

    def _reduce_array(self, array: Any) -> Any:
        if array.nbytes < self._shared_bytes:
            stored = self._stored_if_repeated(array)
            if stored is not None:
                return _copy, (stored,)  # In a worker of 0.12, it would otherwise be read-only. Until 0.14.
            return array.__reduce_ex__(4)  # this protocol copies the data into the pickle
        if self._put is None:
            return None
        if type(array) is getattr(sys.modules.get("numpy.ma"), "MaskedArray", None):
            return self._reduce_masked(array)

        shared = self._store_once(array, self._put)
        base = sys.modules["numpy"].ndarray
        reduced = (base.view, (shared, array.__class__)) if _is_view(array) else (_same, (shared,))
        # The calls of a batch get the same object, so under joblib's rule none may change it.
        return (_read_only, reduced) if _has_raw_data(array) else reduced

    def _reduce_masked(self, array: Any) -> Any:
        """Split a masked array into its data and its mask, which are then shared like other arrays."""
        rebuild = partial(array.__class__, fill_value=array.fill_value, hard_mask=array.hardmask, copy=False)
        _, data, mask = self._masked_parts.setdefault(id(array), (array, array.data, array.mask))
        return rebuild, (data, mask)

    def _store_once(self, array: Any, put: Callable[[Any], Kept[Any]]) -> Kept[Any]:
        kept = self._kept
        key = id(array)
        if key not in kept:
            # The entry ends with the array, because another array may then get its id.
            watcher = weakref.ref(array, lambda _: kept.pop(key, None))
            kept[key] = (watcher, put(_shareable(array)))
        return kept[key][1]

    def _stored_if_repeated(self, array: Any) -> Kept[Any] | None:
        """Store a writable array that comes again unchanged, as comparing it costs far less than sending it."""
        is_plain = array.__class__ is sys.modules["numpy"].ndarray and not array.dtype.hasobject
        if self._put is None or not is_plain or not FILE_BYTES <= array.nbytes < SNAPSHOT_BYTES:
            return None
        snapshots = self._snapshots
        content = (array.dtype, array.shape, array.strides, array.tobytes("A"))
        before, stored = snapshots.pop(id(array), (None, None))
        if content != before:
            stored = None
        elif stored is None:
            stored = self._put(array)
        if len(snapshots) >= SNAPSHOTS_MAX:
            del snapshots[next(iter(snapshots))]
        snapshots[id(array)] = content, stored
        return stored

    def release(self) -> None:
        """Release the shared copies, once the tasks that use them have ended."""
        self._kept.clear()
        self._masked_parts.clear()
        self._snapshots.clear()

    def __reduce__(self) -> tuple[Any, ...]:
        """Leave out the shared copies."""
        return ArraySharing, (self._shared_bytes,)


def _is_view(array: Any) -> bool:
    """Return whether an array is of a subclass whose pickle would be only its class and a private copy of its data."""
    base = sys.modules["numpy"].ndarray
    cls = array.__class__
    hooks = ("__reduce__", "__reduce_ex__", "__setstate__")
    return cls is not base and all(getattr(cls, name) is getattr(base, name) for name in hooks)


def _has_raw_data(array: Any) -> bool:
    """Return whether the data of an array's `_shareable` form is stored beside the pickle."""
    is_plain = array.__class__ is sys.modules["numpy"].ndarray or _is_view(array)
    return is_plain and not array.dtype.hasobject and array.dtype.kind not in "mM"


def _shareable(array: Any) -> Any:
    """Return an array in a form whose data is stored beside the pickle, where workers share it."""
    base = sys.modules["numpy"].ndarray
    return base.view(array, base) if _is_view(array) else array


# Pickles refer to the following functions by their names.


def _read_only(make: Callable[..., Any], args: tuple[Any, ...], state: object = None) -> object:
    array = make(*args)
    if state is not None:
        array.__setstate__(state)
    array.flags.writeable = False
    return array


def _copy(array: Any) -> object:
    return array.copy("K")


def _same(value: object) -> object:
    return value
