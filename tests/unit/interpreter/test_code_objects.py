"""The names, constants and checksums of compiled code."""

from __future__ import annotations

import functools
from types import CodeType, FunctionType
from typing import Any

from ringcast.interpreter.code_objects import (
    checksum_of,
    checksum_of_sets,
    closure_of,
    file_of,
    in_file,
    names_and_texts_in,
    names_in,
    nested_code,
    written_name,
)


def compiled(source: str) -> CodeType:
    return compile(source, "shop.py", "exec")


def test_names_are_found_once_each_and_in_inner_functions() -> None:
    code = compiled("price.total\nlambda: (tax, price)")
    assert names_in(code) == ("price", "total", "tax")
    assert len(list(nested_code(code))) == 2


def test_texts_are_found_inside_constant_tuples() -> None:
    code = compiled("lambda: kind in ('a', ('b', 1))")
    assert set(names_and_texts_in([code])) == {"kind", "a", "b"}


def test_a_free_variable_without_a_value_is_left_out() -> None:
    early = 1

    def read() -> tuple[int, int]:
        return early, late

    assert isinstance(read, FunctionType)
    assert list(closure_of(read)) == [1]
    late = 2
    assert list(closure_of(read)) == [1, 2]


def test_a_wrapper_keeps_its_written_name() -> None:
    @functools.wraps(compiled)
    def wrapper(source: str) -> None: ...

    function: Any = wrapper
    assert function.__qualname__ == "compiled"
    assert written_name(function).endswith("<locals>.wrapper")


def test_a_new_file_name_reaches_inner_functions() -> None:
    moved = in_file(compiled("lambda: lambda: 1"), "other.py")
    assert [file_of(code) for code in nested_code(moved)] == ["other.py"] * 3


def test_a_checksum_follows_the_code_and_not_its_lines() -> None:
    checksum = checksum_of(compiled("lambda: rate * 1000"))
    assert checksum_of(compiled("\n\nlambda: rate * 1000  # moved")) == checksum
    assert checksum_of(compiled("lambda: rate * 2000")) != checksum
    assert checksum_of(compiled("lambda: rate + 1000")) != checksum


def test_the_checksum_of_sets_follows_their_items_and_not_their_order() -> None:
    checksum = checksum_of_sets(compiled("lambda: size in {0, 8, 'large'}"))
    assert checksum_of_sets(compiled("lambda: size in {'large', 8, 0}")) == checksum  # 0 and 8 want the same slot
    assert checksum_of_sets(compiled("lambda: size in {0, 8, 'small'}")) != checksum
    assert checksum_of_sets(compiled("lambda: size in {0, '8', 'large'}")) != checksum
