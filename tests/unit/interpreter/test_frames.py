"""The frames of threads and of exceptions."""

from __future__ import annotations

import json
import threading
import weakref
from collections.abc import Iterator
from typing import Any

import pytest

from ringcast.interpreter.frames import (
    clear_locals,
    codes_passed_by,
    format_frames,
    frames_of_thread,
    function_of,
    is_application,
    lines_passed_by,
    made_up_frame,
    module_of_caller,
    package_of,
    place_of,
    skip_modules,
)


def test_the_frames_of_another_thread_come_innermost_first() -> None:
    has_begun = threading.Event()
    may_end = threading.Event()

    def work() -> None:
        has_begun.set()
        may_end.wait()

    thread = threading.Thread(target=work)
    thread.start()
    has_begun.wait()
    frames = frames_of_thread(thread.ident or 0)
    may_end.set()
    thread.join()
    assert [function_of(frame) for frame in frames if is_application(frame)] == ["work"]
    assert function_of(frames[-1]) == "_bootstrap"
    assert frames_of_thread(0) == []


def test_a_made_up_frame_reads_like_a_real_one() -> None:
    inner = made_up_frame("shop.orders", "/srv/shop/orders.py", 24, "place")
    outer = made_up_frame("shop", "/srv/shop/__init__.py", 3, "main")
    assert (package_of(inner), function_of(inner)) == ("shop", "place")
    assert [line.split()[-1] for line in format_frames([inner, outer]).splitlines()] == ["main", "place"]
    assert place_of(inner).endswith("shop/orders.py:24")


def test_a_traceback_is_read_and_shortened() -> None:
    with pytest.raises(json.JSONDecodeError) as raised:
        json.loads("{")
    assert codes_passed_by(raised.value)[1] is json.loads.__code__
    rest = skip_modules(raised.tb, __name__)
    assert rest is not None
    assert rest.tb_frame.f_code is json.loads.__code__
    assert skip_modules(rest, "json") is None


def who_calls(skip: str) -> str:
    return module_of_caller(skip=skip)


def test_the_caller_is_the_first_module_on_the_stack_that_is_not_skipped() -> None:
    library: dict[str, Any] = {"__name__": "library.inner", "who_calls": who_calls}
    exec("def pass_on(skip): return who_calls(skip)", library)
    assert library["pass_on"]("other.") == "library.inner"
    assert library["pass_on"]("library.") == __name__


def test_the_lines_that_an_exception_has_passed_leave_out_some_modules() -> None:
    with pytest.raises(json.JSONDecodeError) as raised:
        json.loads("{")
    [(code, line)] = lines_passed_by(raised.value, skip="json")
    assert (code.co_filename, line) == (__file__, code.co_firstlineno + 2)
    assert len(lines_passed_by(raised.value, skip="nothing")) > 1


def test_clearing_locals_frees_finished_frames_and_lets_suspended_ones_continue() -> None:
    alive = weakref.WeakSet[threading.Event]()

    def fail() -> None:
        local = threading.Event()
        alive.add(local)
        raise ValueError

    def catch() -> Iterator[Any]:
        try:
            fail()
        except ValueError as error:
            yield ExceptionGroup("", [error])
        yield "continues"

    suspended = catch()
    clear_locals(next(suspended))
    assert not alive
    assert next(suspended) == "continues"


def test_a_made_up_frame_keeps_no_real_one() -> None:
    assert made_up_frame("shop", "/srv/shop/__init__.py", 3, "main").f_back is None
