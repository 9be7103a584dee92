"""Gives each attempt its own context variables, and keeps for later attempts what an import has set in one.

A module runs only once in a process, so what it sets must not end with the attempt that happens to import it. But a
variable that the attempt has already changed is not kept, because the module's value may be built from the job's.
"""

import decimal
import functools
from contextvars import Context, ContextVar, copy_context
from typing import Any

from ringcast.interpreter.import_events import watch_imports

type _Values = dict[ContextVar[Any], object]

_set_by_imports: _Values = {}


class _AttemptImports:
    """Finds what the imports of one attempt set."""

    def __init__(self) -> None:
        self._at_start = copy_context()
        self._before: dict[int, _Values] = {}

    @functools.cached_property
    def _not_by_job(self) -> _Values:
        return dict(self._at_start)

    def begin(self, number: int) -> None:
        self._before[number] = _present_values()

    def end(self, number: int) -> None:
        before = self._before.pop(number)
        for variable, value in _present_values().items():
            earlier = before.get(variable, self)
            if not _is_same(value, earlier) and _is_same(earlier, self._not_by_job.get(variable, self)):
                self._not_by_job[variable] = _set_by_imports[variable] = value


_imports: ContextVar[_AttemptImports | None] = ContextVar("ringcast_attempt_imports", default=None)


def context_for_attempt() -> Context:
    """Return a copy of the current context, so that an attempt leaves no variable behind for the next one.

    The copy has what the process's initializer and its imports have set.
    """
    _watch_imports()
    context = copy_context()
    context.run(_begin_attempt)
    return context


def _begin_attempt() -> None:
    for variable, value in _set_by_imports.copy().items():  # Another thread may be importing.
        variable.set(value)
    decimals = decimal.getcontext()
    _imports.set(_AttemptImports())  # It keeps those settings, which the attempt cannot change.
    decimal.setcontext(decimals.copy())


@functools.cache
def _watch_imports() -> None:
    def on_begin(number: int) -> None:
        if (imports := _imports.get()) is not None:
            imports.begin(number)

    def on_end(number: int) -> None:
        if (imports := _imports.get()) is not None:
            imports.end(number)

    watch_imports(on_begin, on_end)


def _present_values() -> _Values:
    """Return the variables that are set. The context of `decimal` is copied, because it is changed in place."""
    return {
        variable: value.copy() if type(value) is decimal.Context else value
        for variable, value in copy_context().items()
    }


def _is_same(one: object, other: object) -> bool:
    if type(one) is decimal.Context and type(other) is decimal.Context:
        return _settings_of(one) == _settings_of(other)
    return one is other


def _settings_of(context: decimal.Context) -> tuple[object, ...]:
    """Return all but the flags, which each calculation may raise."""
    return context.prec, context.rounding, context.Emin, context.Emax, context.capitals, context.clamp, context.traps
