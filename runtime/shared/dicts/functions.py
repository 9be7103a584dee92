"""Serializes the functions of a dict's `update`, `reduce` and `filter`, and runs them where the values are.

They travel as one pickle where both nodes allow that. Otherwise only names travel, and the part accepts only functions
that its own process has declared with `task`.
"""

from __future__ import annotations

import copy
import inspect
import weakref
from collections.abc import Callable, Sequence
from numbers import Number
from types import SimpleNamespace
from typing import TYPE_CHECKING, Any

from ringcast.errors import CodecError, NotAllowed

from ....actors.naming import find_class, wire_name
from ...tasks.options import check_function, declared, is_async, name_of, unwrapped
from ..value_format import ValueFormat

if TYPE_CHECKING:
    from ..shared import Shared

Function = Callable[..., Any]

_HARMLESS: dict[str, Function] = {name_of(fn): fn for fn in (sum, min, max, any, all, len, bool)}
_SCALARS = (int, float, str, bytes, tuple, frozenset)


class CodeMissing(CodecError):
    """A part could not load the functions, and has run nothing."""


def pack_functions(
    shared: Shared, form: ValueFormat, functions: Sequence[Function], *, with_modules: bool
) -> list[Any]:
    """Encode functions as plain values. `with_modules` sends them by value even if they have an importable name."""
    for fn in functions:
        check_function(fn)
        if is_async(fn):
            raise TypeError(f"{form.what} takes plain functions, and {name_of(fn)} is `async def`")
    sent = [form.migration, *functions]
    codec, pickled = shared.host.codec, None
    if codec.allows_pickle:
        from ...tasks.functions import by_value, own_modules  # late: it loads cloudpickle

        packages = {name_of(one).partition(":")[0].partition(".")[0] for one in (form.of, *sent) if with_modules}
        with by_value([module for package in packages for module in own_modules(package)]):
            pickled = codec.with_scripts(own=with_modules).pack(SimpleNamespace(of=form.of, functions=sent))
    names = [None if fn is None else name_of(fn) if unwrapped(fn)[0] is fn else "a partial" for fn in sent]
    of = getattr(form.of, "__origin__", form.of)
    return [form.what, form.schema, pickled, wire_name(of) if isinstance(of, type) else "builtins:object", names]


def load_functions(shared: Shared, packed: list[Any]) -> tuple[ValueFormat, list[Function]]:
    """Decode the result of `pack_functions`, or raise `CodeMissing` or `NotAllowed`."""
    what, schema, pickled, type_name, names = packed
    host = shared.host
    functions: list[Any]
    if pickled is not None and host.codec.allows_pickle:
        try:
            loaded = host.codec.unpack(pickled)
        except CodecError as error:
            raise CodeMissing(f"{what}: node {host.node_id} cannot load {names[1]}: {error}") from None
        of, functions = loaded.of, loaded.functions
    else:
        of, functions = find_class(type_name), [name and (declared(name) or _HARMLESS.get(name)) for name in names]
        for name, found in zip([type_name, *names], [of, *functions], strict=True):
            if name is not None and found is None:
                raise NotAllowed(
                    f"{what}: node {host.node_id} cannot use {name}. Without pickle it runs only functions declared "
                    f"with @task, on types from modules that it has imported. Declare it, or set "
                    f"NodeConfig(pickle=True), which is not the default without TLS or in a simulation"
                )
    return ValueFormat(shared, what, of, schema, functions[0]), functions[1:]


def updated(
    form: ValueFormat, key: Any, stored: bytes | None, fn: Callable[[Any], Any], method: str
) -> tuple[bytes, Any]:
    """Run `fn` on a stored or a new value, for the `Dict` method of this name. Return what to store, and its result."""
    value = _new_value(form, key) if stored is None else form.unpack(stored)[1]
    before = form.pack(value, key)
    result, is_part = _call_watching(fn, value) if method == "update" else (fn(value), False)
    if inspect.iscoroutine(result):
        result.close()
        raise TypeError(f"{form.what}: the function of {method} must not return a coroutine")
    if method == "transform":
        return form.pack(form.successor(value, result), key), result
    after = form.pack(value, key)
    if method == "mutate" or result is value or is_part:
        return after, result
    if not _replaces(form, value, result):
        if _is_number(value) and _is_number(result):
            raise TypeError(
                f"{form.what} cannot hold {result!r:.100}, which the function returned for {key!r:.100}, so nothing "
                f"was stored. Convert it to {type(value).__name__}, or use mutate if it is only to be returned"
            )
        return after, result
    returned = form.pack(form.successor(value, result), key)
    if after not in (before, returned):
        raise TypeError(
            f"{form.what}: the function changed the value of {key!r:.100} in place, and also returned another of the "
            f"dict's type, so neither was stored. Use mutate to store the first, or transform for the second"
        )
    return returned, result


def _is_number(value: object) -> bool:
    return isinstance(value, Number) and not isinstance(value, bool)


class _WatchedDict(dict[Any, Any]):
    """A dict that notes the defaults it returns. Nothing else tells ``d.pop("absent", {})`` from a new, empty dict."""

    returned: list[object]

    def get(self, key: Any, default: Any = None, /) -> Any:
        self.returned.append(found := super().get(key, default))
        return found

    def pop(self, key: Any, /, *default: Any) -> Any:
        self.returned.append(found := super().pop(key, *default))
        return found

    def __reduce_ex__(self, protocol: object) -> Any:
        return dict, (), None, None, iter(self.items())


def _call_watching(fn: Function, value: Any) -> tuple[Any, bool]:
    """Return ``fn(value)``, and whether that is only something that it got out of the value, a dict or a list."""
    if value.__class__ is list:
        parts = list(value)
        result = fn(value)
        return result, any(result is part for part in (*parts, *value))
    if value.__class__ is not dict:
        return fn(value), False
    watched = _WatchedDict(value)
    parts = watched.returned = list(value.values())
    result = fn(watched)
    value.clear()
    value.update(watched)
    is_part = any(result is part for part in (*parts, *value.values()))
    reference = weakref.ref(watched)
    del watched
    if (kept := reference()) is not None and not inspect.iscoroutine(result):  # the result may contain it
        result = copy.deepcopy(result, {id(kept): value})
    return result, is_part


def _replaces(form: ValueFormat, value: object, result: object) -> bool:
    """Return whether the result of an update is the new value."""
    if result is None or (isinstance(result, bool) and not isinstance(value, bool)):
        return False
    if object in form.classes:
        return type(value) in _SCALARS or type(result) is type(value)
    return isinstance(result, form.classes)


def _new_value(form: ValueFormat, key: Any) -> Any:
    try:
        if object not in form.classes:
            return form.of()
    except (TypeError, ValueError):  # it has required fields
        pass
    raise KeyError(key)


def reduced(fn: Function, combine: Function, values: list[Any]) -> Any:
    """Reduce the values of one part."""
    return combine([fn(value) for value in values])
