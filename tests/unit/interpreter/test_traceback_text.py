"""`format_error` gives the standard library's text, also from its memory."""

import sys
import traceback

import pytest

from ringcast.interpreter import traceback_text
from ringcast.interpreter.traceback_text import format_error


def plain(number):
    raise ValueError(f"line one\nline {number}")


def at_two_places_of_a_line(number):
    return {}[number] if number % 2 else {}[-number]


def with_note(number):
    error = OSError(number, "no")
    error.add_note(f"note {number}")
    raise error


def with_cause(number):
    raise ValueError from KeyError(number)


def with_context(number):
    try:
        plain(number)
    finally:
        raise KeyError(number)


def without_context(number):
    try:
        plain(number)
    except ValueError:
        raise KeyError(number) from None


def group(number):
    raise ExceptionGroup("some", [ValueError(number)])


def misspelt_name(number):
    return numbr  # noqa: F821


def misspelt_attribute(number):
    return number.numerater


def bad_syntax(number):
    compile(f"{number} +", "<text>", "eval")


class Silent(Exception):
    class Unprintable(Exception):
        def __str__(self):
            raise TypeError


def own_class(number):
    raise [Silent(), Silent(""), Silent(number), Silent.Unprintable()][number]


def misspelt_import(number):
    from os import getcwdd  # noqa: F401


def deep(number, levels=2 * traceback_text.FRAMES_MAX):
    return deep(number, levels - 1) if levels else plain(number)


def check(function, number):
    with pytest.raises(Exception) as caught:  # noqa: PT011
        function(number)
    error = caught.value
    for raised in (error.__traceback__, None):
        assert format_error(error, raised) == "".join(traceback.format_exception(type(error), error, raised))


@pytest.mark.parametrize(
    "function",
    [
        *(plain, at_two_places_of_a_line, with_note, with_cause, with_context, without_context),
        *(group, misspelt_name, misspelt_attribute, bad_syntax, own_class, misspelt_import, deep),
    ],
)
def test_the_text_is_that_of_the_standard_library(function):
    for number in range(4):
        check(function, number)


def test_equal_code_keeps_its_own_file_and_the_memory_is_bounded():
    for number in range(traceback_text.STACKS_MAX + 2):
        check(eval(compile("lambda number: number / 0", f"<file {number}>", "eval")), 1)
    assert len(traceback_text._texts) <= traceback_text.STACKS_MAX


def test_a_later_limit_on_frames_applies(monkeypatch):
    check(plain, 1)
    with monkeypatch.context() as patch:
        patch.setattr(sys, "tracebacklimit", 0, raising=False)
        check(plain, 1)
