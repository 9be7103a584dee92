"""Answers questions about a function by reading its instructions, whose names change between versions of Python.

Each function is cautious about an instruction that it does not know.
"""

import dis
import functools
import sys
from collections.abc import Callable, Iterator
from itertools import pairwise
from types import CodeType, FunctionType
from typing import Any, Literal, cast

from .code_objects import nested_code
from .frames import package_of

_IMPORT_NAME = dis.opmap["IMPORT_NAME"]
_VARIABLE_LOADS = "LOAD_FAST", "LOAD_DEREF", "LOAD_NAME", "LOAD_GLOBAL"
_LOCAL_LOADS = "LOAD_FAST", "LOAD_FAST_BORROW"


_REACH_LOCALS = frozenset({"locals", "vars", "eval", "exec", "super", "f_locals"})
"""The names by which a function can get at its parameter without naming it."""


def attributes_read_by(function: object) -> set[str] | None:
    """Return the attributes that a function reads of its first parameter, or None if it uses that in any other way."""
    if not isinstance(function, FunctionType) or function.__code__.co_argcount == 0:
        return None
    code = function.__code__
    parameter = code.co_varnames[0]
    if parameter in code.co_cellvars or not _REACH_LOCALS.isdisjoint(code.co_names):
        return None
    attributes: set[str] = set()
    for instruction, following in pairwise(dis.get_instructions(code)):
        # One instruction may name two variables.
        variables = instruction.argval if instruction.argval.__class__ is tuple else (instruction.argval,)
        if instruction.opcode in dis.haslocal and parameter in variables:
            if instruction.opname not in _LOCAL_LOADS or following.opname != "LOAD_ATTR":
                return None
            attributes.add(following.argval)
    return attributes


def attributes_assigned_by(function: object) -> Iterator[str]:
    """Yield the names of the attributes that a function may assign, on any object."""
    code: object = getattr(function, "__code__", None)
    if not isinstance(code, CodeType):
        return
    yield from (step.argval for step in dis.get_instructions(code) if step.opname == "STORE_ATTR")
    # A frozen class must assign indirectly. Then each of the function's strings may be such a name.
    if not {"__setattr__", "setattr", "__dict__", "vars"}.isdisjoint(code.co_names):
        yield from (constant for constant in code.co_consts if isinstance(constant, str))


def first_use_of_attribute(
    function: object, attribute: str, methods: dict[str, object] | None = None
) -> Literal["read", "write"] | None:
    """Return whether a method first assigns an attribute of ``self``, or may first read it. None if it does neither.

    A read in one of the `methods` that it names counts too. Each is removed once it has been searched.
    """
    if not isinstance(function, FunctionType) or function.__code__.co_argcount == 0:
        return None
    parameter = function.__code__.co_varnames[0]
    reads_by_name = not {"getattr", "hasattr", "vars", "__dict__"}.isdisjoint(function.__code__.co_names)
    for previous, instruction in pairwise(dis.get_instructions(function)):
        if methods and instruction.opname == "LOAD_ATTR":
            method = methods.pop(instruction.argval, None)
            if first_use_of_attribute(method, attribute, methods) == "read":
                return "read"
        if instruction.argval != attribute:
            continue
        if instruction.opname == "LOAD_ATTR" or (instruction.opname == "LOAD_CONST" and reads_by_name):
            return "read"
        # One instruction may name two variables.
        owner = previous.argval[-1] if previous.argval.__class__ is tuple and previous.argval else previous.argval
        if instruction.opname == "STORE_ATTR" and owner == parameter:
            return "write"
    return None


def caller_discards_awaited_value() -> bool:
    """Return whether the nearest caller outside ringcast drops what it awaits, like ``async with`` without ``as``."""
    frame = sys._getframe(1)
    while frame.f_back is not None and package_of(frame) == "ringcast":
        frame = frame.f_back
    return _discards_awaited_value(frame.f_code, frame.f_lasti)


@functools.lru_cache(256)
def _discards_awaited_value(code: CodeType, offset: int) -> bool:
    instructions = list(dis.get_instructions(code))
    running = next(one for one in reversed(instructions) if one.offset <= offset)
    if running.opname != "SEND":
        return False
    following = (one.opname for one in instructions if one.offset >= running.argval and one.opname != "END_SEND")
    return next(following) == "POP_TOP"


def imports_in(code: CodeType) -> Iterator[str]:
    """Yield the modules that some code or its inner functions import. ``from a import b`` gives ``a`` and ``a.b``."""
    for inner in nested_code(code):
        opcodes = inner.co_code[::2]
        if _IMPORT_NAME not in opcodes:  # most code has no import, and decoding it is slow
            continue
        module = ""
        for instruction in dis.get_instructions(inner):
            if instruction.opname == "IMPORT_NAME":
                module = instruction.argval
                yield module
            elif instruction.opname == "IMPORT_FROM":
                yield f"{module}.{instruction.argval}"


def caller_has_just_read(owner: object, attribute: str) -> bool:
    """Return whether the code that has invoked the calling function can only be operating on ``owner.attribute``.

    A ``__bool__`` asks this to tell ``if self.items:`` from a test of a variable that holds the same object.
    """
    frame = sys._getframe(2)  # pyright: ignore[reportPrivateUsage]
    variable = _read_from(frame.f_code, frame.f_lasti, attribute)
    return variable is not None and frame.f_locals.get(variable, frame.f_globals.get(variable)) is owner


@functools.lru_cache(maxsize=256)
def _read_from(code: CodeType, offset: int, attribute: str) -> str | None:
    """Return the variable whose attribute is the operand of the instruction at `offset` on every path, if any."""
    *before, current = (step for step in dis.get_instructions(code) if step.offset <= offset)
    passed = [current]
    while before and before[-1].opname in ("COPY", "EXTENDED_ARG"):
        passed.append(before.pop())
    if len(before) < 2 or any(step.is_jump_target for step in (before[-1], *passed)):
        return None
    load, read = before[-2:]
    if (read.opname, read.argval) != ("LOAD_ATTR", attribute) or not any(one in load.opname for one in _VARIABLE_LOADS):
        return None
    names: str | tuple[str, ...] = load.argval  # one step may name two variables
    return names if isinstance(names, str) else names[-1]


def has_implementation(function: object) -> bool:
    """Return False if a function's body is empty, or only raises `NotImplementedError`."""

    def empty() -> None: ...

    async def empty_async() -> None: ...

    if not isinstance(function, FunctionType):
        return True
    # The source may be unavailable, as for a class that was sent by value.
    instructions = _essential_instructions(function)
    if function.__code__.co_names[:1] == ("NotImplementedError",):
        return any(name == "RETURN_VALUE" for name, _ in instructions)
    return instructions not in (_essential_instructions(empty), _essential_instructions(empty_async))


def _essential_instructions(function: Callable[..., object]) -> list[tuple[str, object]]:
    """Return a function's bytecode, in a form to which a docstring, ``pass`` and ``...`` make no difference."""
    return [(one.opname, one.argval) for one in dis.get_instructions(function) if one.opname != "NOP"]


_PARTS_OF_AWAIT = frozenset({"PUSH_NULL", "LOAD_CONST", "LOAD_COMMON_CONSTANT", "SEND", "YIELD_VALUE", "RESUME"})
"""The instructions that follow the one with which an ``await`` begins."""

_ENTERING = frozenset({("GET_AWAITABLE", 1), ("GET_AITER", None), ("GET_ANEXT", None)})
"""The instructions that enter an ``async with`` or ``async for``. Several may share a place in the source."""


@functools.lru_cache(1024)
def is_in_finally(code: CodeType, offset: int) -> bool:
    """Return whether the call or the ``await`` at an offset is in a ``finally``, or ends an ``async with``.

    Python compiles such code twice: for the normal way out, and for an exception. The second copy has the same place in
    the source, and runs with that exception on the stack. The condition of a loop may have two copies too, but those
    have the same stack.
    """
    bytecode = dis.Bytecode(code)
    instructions = list(bytecode)
    passed = (one for one in reversed(instructions) if one.offset <= offset)
    own = next(one for one in passed if one.opname not in _PARTS_OF_AWAIT and (one.opname, one.arg) not in _ENTERING)
    entries = cast("Any", bytecode).exception_entries
    depths = {
        next((entry.depth for entry in entries if entry.start <= one.offset < entry.end), 0)
        for one in instructions
        if (one.opname, one.arg, one.positions) == (own.opname, own.arg, own.positions)
    }
    return len(depths) > 1
