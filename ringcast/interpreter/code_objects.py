"""Reads the names and constants of compiled code, without looking at its instructions."""

import contextlib
import functools
import zlib
from collections.abc import Iterable, Iterator
from types import CodeType, FunctionType
from typing import Any, cast


def nested_code(code: CodeType) -> Iterator[CodeType]:
    """Yield some code, and that of the functions and comprehensions in it."""
    yield code
    for constant in code.co_consts:
        if isinstance(constant, CodeType):
            yield from nested_code(constant)


@functools.lru_cache(maxsize=2048)
def names_in(code: CodeType) -> tuple[str, ...]:
    """Return the globals and attributes that some code or its inner functions name, each once."""
    names = (name for inner in nested_code(code) for name in inner.co_names)
    return tuple(dict.fromkeys(names))


def names_and_texts_in(codes: Iterable[CodeType]) -> Iterator[str]:
    """Yield the names and the constant strings of some code objects and of their inner functions."""
    pending: list[object] = list(codes)
    for item in pending:  # grows while it is read
        if isinstance(item, CodeType):
            pending += item.co_names
            pending += item.co_consts
        elif isinstance(item, tuple):
            pending += cast("tuple[object, ...]", item)
        elif isinstance(item, str):
            yield item


def closure_of(function: FunctionType) -> Iterator[Any]:
    """Yield the values of a function's free variables."""
    for cell in function.__closure__ or ():
        with contextlib.suppress(ValueError):  # the variable is not assigned yet
            yield cell.cell_contents


def have_same_methods(one: type, other: type) -> bool:
    """Return whether the functions in the bodies of two classes have equal code, whatever their closures hold."""
    codes = [
        [value.__code__ for _, value in sorted(vars(cls).items()) if isinstance(value, FunctionType)]
        for cls in (one, other)
    ]
    return codes[0] == codes[1]


def written_name(function: FunctionType) -> str:
    """Return the qualified name that a function has in its source, which `functools.wraps` does not change."""
    return function.__code__.co_qualname


def file_of(code: CodeType) -> str:
    """Return the name of the file from which some code was compiled."""
    return code.co_filename


def in_file(code: CodeType, filename: str) -> CodeType:
    """Return a copy of some code, and of its inner functions, for which tracebacks show this file name."""
    constants = tuple(in_file(one, filename) if type(one) is CodeType else one for one in code.co_consts)
    return code.replace(co_filename=filename, co_consts=constants)


@functools.lru_cache(maxsize=1024)
def checksum_of(code: CodeType) -> int:
    """Return a checksum of the instructions, names and constants of some code, which ignores its line numbers."""
    # The sets have a checksum of their own, because nodes of 0.12 compare this one. Until 0.14.
    constants = [one for one in code.co_consts if type(one) is not frozenset]
    constants = [checksum_of(one) if type(one) is CodeType else one for one in constants]
    return zlib.crc32(code.co_code + ascii((code.co_names, constants)).encode())


@functools.lru_cache(maxsize=1024)
def checksum_of_sets(code: CodeType) -> int:
    """Return a checksum of the constant sets in some code and its inner functions, as in ``x in {1, 2}``."""
    constants = [one for inner in nested_code(code) for one in inner.co_consts]
    sets = [cast("frozenset[object]", one) for one in constants if type(one) is frozenset]
    # The order of a set differs from one process to the next.
    return zlib.crc32(ascii([sorted(map(ascii, one)) for one in sets]).encode())
