"""The calls of one thread are seen during a block."""

import sys
from typing import Any

from ringcast.interpreter.call_events import watching_calls


class Greeter:
    def greet(self) -> str:
        return "hello".upper()


def shout() -> str:
    return "hey".upper()


def test_built_in_methods_and_the_results_of_a_method_are_reported() -> None:
    calls: list[tuple[Any, str]] = []
    results: list[object] = []
    greeter = Greeter()
    with watching_calls(lambda *call: calls.append(call), [shout], Greeter.greet, lambda *one: results.append(one)):
        shout()
        greeter.greet()
    greeter.greet()
    assert [(method.__self__, caller) for method, caller in calls if method.__name__ == "upper"] == [("hello", "tests")]
    assert results == [(greeter, "HELLO")]
    assert sys.getprofile() is None
