"""Lets the globals of a script last between the tasks of a worker, as those of an imported module do.

A script is never imported by workers: its functions travel by value, each with the globals that it names. The
submitter adds a *stamp* for each global, a digest of its content. A worker has one namespace for each script, and
leaves a global alone while its stamp stays the same, so a cache or a model that a task has put there remains. A new
stamp means that the submitter has changed something on which any such state may depend: then all of it is reset,
except for what an initializer has set up.

The stamps are extra entries in cloudpickle's own structures, so other loaders see an ordinary pickle.
"""

import contextlib
import hashlib
import itertools
import os
import pickle
import sys
import weakref
from collections.abc import Callable, Generator
from functools import partial
from types import CellType, FunctionType, ModuleType, SimpleNamespace
from typing import Any, cast

from ringcast.interpreter.lazy_imports import target_of

from ....actors.pickler import ByValuePickler
from ....actors.process_wide import reduce_process_wide
from ...codec.tables import reduce_table
from .functions import is_cached, is_script

SCRIPTS_MAX = 8
"""How many scripts' namespaces a worker keeps."""

Stamp = bytes | None
"""None is for a value that must be replaced each time, because it is compared by identity or cannot be digested."""

_SCRIPT = "__ringcast_script__"
_STAMPS = "__ringcast_stamps__"
_PROCESS = os.urandom(8).hex()
_IMMUTABLE = (type(None), bool, int, float, str, bytes, tuple, frozenset, FunctionType, ModuleType, type)

_counter = itertools.count(1)
_serials: weakref.WeakKeyDictionary[object, int] = weakref.WeakKeyDictionary()
"""A number for each class and each code object. Unlike an id, it is not used again."""


class Stamper:
    """Adds stamps to the reductions of one pickle."""

    def __init__(self, node: str) -> None:
        """Name the scripts after the submitting node."""
        self._node = node
        self._namespaces: dict[int, dict[str, Any]] = {}
        self._stamps: dict[int, tuple[object, Stamp]] = {}

    def function(self, fn: FunctionType, reduced: tuple[Any, ...]) -> None:
        """Stamp the globals in the reduction of a function, if it is a script's."""
        if not is_script(fn.__globals__.get("__name__")):
            return
        # cloudpickle's reduction is (make, (code, base globals, ...), (attributes, slots), ...).
        base = reduced[1][1]
        used = reduced[2][1]["__globals__"]
        named = fn.__globals__.get(fn.__name__)
        if named is fn or (is_cached(named) and cast("Any", named).__wrapped__ is fn):
            used[fn.__name__] = named
        aliased = _aliased_defaults(fn)
        self._namespaces[id(fn.__globals__)] = fn.__globals__
        base[_SCRIPT] = self._token(fn.__globals__)
        used[_STAMPS] = {name: None if id(value) in aliased else self._stamp(value) for name, value in used.items()}

    def of_class(self, cls: type, attributes: dict[str, object]) -> tuple[str, Stamp] | None:
        """Return the script of a class and the stamp of its attributes, or None if it is not a script's."""
        if "<locals>" in cls.__qualname__ or not is_script(cls.__module__):
            return None
        defining = (names for names in self._namespaces.values() if names.get(cls.__qualname__) is cls)
        namespace = next(defining, None) or vars(sys.modules.get(cls.__module__, cls))
        content: dict[str, object] = {
            name: id(value) if name.startswith("__") and not isinstance(value, _IMMUTABLE) else value
            for name, value in attributes.items()  # the tables of dataclasses and models are large, and hold no state
            if name != "__slotnames__"  # pickle's own cache
        }
        return self._token(namespace), self._stamp((cls, content))

    def _token(self, names: object) -> str:
        """Return the name by which workers tell a script's namespace from all others in the cluster."""
        return f"{self._node} {_PROCESS} {id(names):016x}"

    def _stamp(self, value: object) -> Stamp:
        if type(value) is ModuleType:
            return value.__name__.encode()
        if (target := target_of(value)) is not None and target.attribute is None:
            return target.module.partition(".")[0].encode()  # Its first use in the script changes nothing for workers.
        if _is_stateless_function(value):
            fn = cast("FunctionType", value)
            if is_script(fn.__globals__.get("__name__")):
                return b"%08x" % _serial(fn.__code__)
        if id(value) not in self._stamps:
            # The entry holds the value, so that its id is not used again.
            self._stamps[id(value)] = value, _Digester().digest(value)
        return self._stamps[id(value)][1]


def _aliased_defaults(fn: FunctionType) -> set[int]:
    """Return the ids of the defaults that are also globals, as a sentinel is. The two must arrive together."""
    if not (fn.__defaults__ or fn.__kwdefaults__):
        return set()
    defaults = [*(fn.__defaults__ or ()), *(fn.__kwdefaults__ or {}).values()]
    mutable = {id(value) for value in defaults if not isinstance(value, _IMMUTABLE)}
    return mutable and mutable.intersection(map(id, fn.__globals__.copy().values()))


class _Digester(ByValuePickler):
    """Digests a value without the globals of its functions and the attributes of its classes, which have own stamps."""

    def __init__(self) -> None:
        self._hash = digest = hashlib.sha256()

        def take_buffer(buffer: pickle.PickleBuffer) -> None:
            digest.update(buffer.raw())

        cast("Any", super()).__init__(SimpleNamespace(write=digest.update), protocol=5, buffer_callback=take_buffer)

    def digest(self, value: object) -> Stamp:
        try:
            cast("Any", self).dump(value)
        except Exception:
            return None
        return self._hash.digest()[:12]

    def reducer_override(self, obj: Any) -> Any:
        # This pickle is never loaded. The reductions below use `int` and `list` only to feed the digest.
        if obj is int or obj is list:
            return NotImplemented
        if type(obj) is object or (type(obj) is FunctionType and _aliased_defaults(obj)):
            raise pickle.PicklingError  # a sentinel is compared by identity, so it gets no stamp
        if type(obj) is FunctionType and is_script(obj.__globals__.get("__name__")):
            cells = [_cell_content(cell) for cell in obj.__closure__ or ()]
            return list, (), None, iter([_serial(obj.__code__), obj.__defaults__, obj.__kwdefaults__, vars(obj), cells])
        if is_cached(obj):
            return list, (), None, iter([cast("Any", obj).__wrapped__])
        if isinstance(obj, type):
            return int, (_serial(obj),)
        return reduce_process_wide(obj) or reduce_table(obj) or super().reducer_override(obj)


def _serial(key: object) -> int:
    return _serials.get(key) or _serials.setdefault(key, next(_counter))


def _cell_content(cell: CellType) -> object:
    try:
        return cell.cell_contents
    except ValueError:
        return None


def restore_received(fn: FunctionType, reduced: tuple[Any, ...]) -> None:
    """In a worker, let a script's function travel on with the globals that it came with, not the state since."""
    script = fn.__globals__.get(_SCRIPT)
    slots = reduced[2][1]
    if type(script) is _Script and "<locals>" not in fn.__qualname__:
        slots["__globals__"] = {name: script.received[name] for name in slots["__globals__"] if name in script.received}


class _Script:
    """A script's namespace in a worker. `received` has the globals as they arrived, and `pinned` an initializer's."""

    def __init__(self) -> None:
        self.globals: dict[str, Any] = {_SCRIPT: self}
        self.received: dict[str, object] = {}
        self.stamps: dict[str, Stamp] = {}
        self.pinned: set[str] = set()

    def bind(self, name: str, value: object) -> None:
        self.globals[name] = self.received[name] = value

    def can_replace(self, name: str, stamp: Stamp, value: object) -> bool:
        """Return whether a global can take a value that has arrived, without the loss of state that must last."""
        if self.is_rebound(name):
            return False
        if stamp is None:
            is_sentinel = type(value) is object
            return is_sentinel or name not in self.pinned
        return _is_stateless_function(self.received.get(name))

    def is_rebound(self, name: str) -> bool:
        """Return whether a task has assigned to a global since it arrived."""
        return name in self.globals and self.globals[name] is not self.received.get(name)


class ScriptState:
    """The scripts' namespaces in one worker. `Packer.load` calls it in place of parts of cloudpickle."""

    def __init__(self) -> None:
        self._scripts: dict[str, _Script] = {}
        self._classes: weakref.WeakSet[type] = weakref.WeakSet()
        self._skipped: list[tuple[_Script, str, Stamp, Callable[[], object]]] = []
        """What has arrived in the current load, and was left out in favour of the worker's state."""
        self._superseded: dict[int, tuple[object, _Script, str]] = {}
        """The cached functions of the latest load for which the worker keeps its own copy, by their ids."""
        self._names_of_call: set[tuple[_Script, str]] = set()
        self._depth = 0
        """How many loads are in progress. Classes and kept values are loaded inside other values."""
        self._kept_depth = 0
        """How many of those load a kept value."""
        self._is_pinning = False

    def stand_in_for(self, main: ModuleType) -> None:
        """Let plain `pickle` find the script's classes and functions in the worker's ``__main__``."""

        def find(name: str) -> object:
            if not name.startswith("__"):
                for script in reversed(self._scripts.values()):
                    if name in script.globals and script.globals.get("__name__", "__main__") == "__main__":
                        return script.globals[name]
            raise AttributeError(f"module '__main__' has no attribute {name!r}")

        vars(main)["__getattr__"] = find

    def for_replies(self) -> ScriptState:
        """Return the state for values that arrive on any thread. It only leaves the script's classes as they are."""
        other = ScriptState()
        other._classes = self._classes
        return other

    def begin_function(self) -> None:
        """Note that another function is about to be loaded."""
        self._names_of_call.clear()

    def lasting(self, fn: Any) -> Any:
        """Return the worker's copy of a cached function that has just been loaded again, and any other as it is."""
        _, script, name = self._superseded.get(id(fn), (None, None, ""))
        return fn if script is None else script.received[name]

    def load(self, unpickler: pickle.Unpickler, *, is_kept: bool) -> Any:
        """Load a value. The globals in a kept one may be old, so they give way to those of the call."""
        if not self._depth:
            self._superseded.clear()
        self._depth += 1
        self._kept_depth += is_kept
        try:
            return unpickler.load()
        finally:
            self._depth -= 1
            self._kept_depth -= is_kept
            if not self._depth:
                self._skipped.clear()

    @contextlib.contextmanager
    def initializing(self) -> Generator[None]:
        """Enclose the load of an initializer, whose globals keep their state whatever else changes."""
        self._is_pinning = True
        try:
            yield
        finally:
            self._is_pinning = False

    def make_function(self, make: Callable[..., object], code: object, names: dict[str, Any], *rest: object) -> object:
        """Create a function in its script's namespace."""
        if _SCRIPT not in names:
            return make(code, names, *rest)
        script = self._script(names[_SCRIPT])
        script.globals.update(names, **{_SCRIPT: script})
        return make(code, script.globals, *rest)

    def set_function_state(self, set_state: Callable[..., None], fn: FunctionType, state: Any) -> None:
        """Fill in a function, and take over those of its globals that are new."""
        arrived = state[1]["__globals__"]
        if _STAMPS in arrived:
            script = fn.__globals__[_SCRIPT]
            state[1]["__globals__"] = {}
            for name, stamp in arrived[_STAMPS].items():
                value = arrived[name]
                is_stateless = script.can_replace(name, stamp, value)
                was_applied = self._apply_if_new(script, name, stamp, partial(script.bind, name, value), is_stateless)
                if not was_applied and is_cached(value):
                    self._superseded[id(value)] = (value, script, name)
        set_state(fn, state)

    def set_class_state(self, set_state: Callable[..., None], cls: type, how: tuple[Any, ...]) -> None:
        """Fill in a class, unless it has the attributes already."""
        if how[2] is None:  # it has no stamp
            if cls not in self._classes:
                set_state(cls, how)
            return
        token, stamp = how[2]
        script = self._script(token)
        is_new = cls not in self._classes
        self._classes.add(cls)
        script.globals.setdefault(cls.__qualname__, cls)
        script.received.setdefault(cls.__qualname__, cls)
        name = f"class {cls.__qualname__}"
        is_stateless = stamp is None and name not in script.pinned
        was_applied = self._apply_if_new(script, name, stamp, partial(set_state, cls, how), is_stateless)
        if is_new and not was_applied:
            set_state(cls, how)
        if is_new and not self._kept_depth:
            script.bind(cls.__qualname__, cls)

    def _script(self, token: str) -> _Script:
        """Return a script's namespace. To make room, the least recently used one without an initializer is dropped."""
        script = self._scripts.pop(token, None) or _Script()
        self._scripts[token] = script
        if len(self._scripts) > SCRIPTS_MAX:
            oldest = next(key for key, other in self._scripts.items() if not other.pinned or other is script)
            del self._scripts[oldest]
        return script

    def _apply_if_new(
        self, script: _Script, name: str, stamp: Stamp, apply: Callable[[], object], is_stateless: bool
    ) -> bool:
        """Apply something that has arrived, unless the worker's state is to remain. Return whether it was applied."""
        if not self._kept_depth:
            self._names_of_call.add((script, name))
        elif (script, name) in self._names_of_call:
            return False
        if self._is_pinning:
            script.pinned.add(name)
        if name in script.stamps:
            previous = script.stamps[name]
            has_changed = previous != stamp and None not in (stamp, previous)
            if has_changed:
                self._reset(script)
            elif not is_stateless and (previous == stamp or stamp is None or name in script.pinned):
                self._skipped.append((script, name, stamp, apply))
                return False
        script.stamps[name] = stamp
        apply()
        return True

    def _reset(self, script: _Script) -> None:
        """Forget a script's stamps, and apply what the current load has skipped. An initializer's globals remain."""
        script.stamps = {name: stamp for name, stamp in script.stamps.items() if name in script.pinned}
        for other, name, stamp, apply in self._skipped:
            if other is script and name not in script.pinned:
                script.stamps[name] = stamp
                apply()


def _is_stateless_function(value: object) -> bool:
    """Return whether a value is a function without any place for state."""
    if type(value) is not FunctionType:
        return False
    return not (vars(value) or value.__closure__ or value.__defaults__ or value.__kwdefaults__)
