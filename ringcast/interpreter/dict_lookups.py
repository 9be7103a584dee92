"""Reads from a function's instructions whether it looks into a dict with a default, or tests for the exact type."""

from __future__ import annotations

import dis
import functools
from collections import Counter
from itertools import takewhile
from types import CodeType
from typing import NamedTuple

from .code_objects import nested_code

LOOKUP_NAMES = "get", "pop"
"""The methods of a dict that can return a default without storing it."""

_CONSTANTS = "LOAD_CONST", "LOAD_SMALL_INT", "LOAD_COMMON_CONSTANT"


_PLAIN_STEPS = (*_CONSTANTS, "LOAD_FAST", "LOAD_DEREF", "PRECALL")


class Findings(NamedTuple):
    """The dict lookups and tests of an exact type that were found in a function's instructions."""

    tests_exact_type: bool = False
    """It may compare the type of a value with `dict` by identity."""
    has_lookup: bool = False
    """It names `get` or `pop`."""
    has_open_lookup: bool = False
    """It has such a lookup whose default is not a constant, and so may be a dict."""


@functools.lru_cache(maxsize=1024)
def findings_in(code: CodeType) -> Findings:
    """Return what some code and its inner functions do. The functions that they call are not read."""
    globals_read: Counter[str] = Counter()
    compares_identity = has_lookup = has_open_lookup = False
    for steps in (list(dis.get_instructions(one)) for one in nested_code(code)):
        for at, step in enumerate(steps):
            if step.opname == "LOAD_GLOBAL":
                globals_read[step.argval] += 1
            elif step.opname == "IS_OP":
                compares_identity |= steps[at - 1].opname not in _CONSTANTS
            elif step.opname in ("LOAD_ATTR", "LOAD_METHOD") and step.argval in LOOKUP_NAMES:
                has_lookup = True
                has_open_lookup |= not _has_constant_default(step.argval, steps[at + 1 :])
            elif step.opname == "LOAD_CONST" and type(step.argval) is str and step.argval in LOOKUP_NAMES:
                # The text may be meant for `getattr` or `methodcaller`, which can pass any default.
                has_lookup = has_open_lookup = True
    # Either `type(a) is dict` or `type(a) is type(b)`. A test for the class of an event, say, is neither.
    has_both_sides = globals_read["type"] > 0 and globals_read["type"] + globals_read["dict"] > 1
    return Findings(compares_identity and has_both_sides, has_lookup, has_open_lookup)


def _has_constant_default(method: str, following: list[dis.Instruction]) -> bool:
    """Return whether the steps call a method at once with a constant default, or call `get` with none."""
    given = list(takewhile(lambda one: one.opname.startswith(_PLAIN_STEPS), following))
    call = following[len(given)]
    loads = [one for one in given if one.opname != "PRECALL"]
    count = sum(max(one.opname.count("LOAD_FAST"), 1) for one in loads)  # one step may load two variables
    if call.opname != "CALL" or call.arg != count:  # that call only makes an argument
        return False
    return (count == 2 and loads[-1].opname in _CONSTANTS) or (count == 1 and method == "get")


@functools.lru_cache(maxsize=1024)
def globals_if_plain(code: CodeType, harmless: frozenset[str]) -> frozenset[str] | None:
    """Return the globals that code reads. Return None if it does more with names than read `harmless` attributes."""
    names: set[str] = set()
    for steps in (list(dis.get_instructions(one)) for one in nested_code(code)):
        for at, step in enumerate(steps):
            if step.opname == "LOAD_GLOBAL":
                names.add(step.argval)
            elif step.opcode in dis.hasname:
                if step.opname not in ("LOAD_ATTR", "LOAD_METHOD") or step.argval not in harmless:
                    return None
                if step.argval in LOOKUP_NAMES and not _has_constant_default(step.argval, steps[at + 1 :]):
                    return None
    return frozenset(names)
