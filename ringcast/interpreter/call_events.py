"""Reports the calls of one thread for a while, through `sys.setprofile`."""

import contextlib
import sys
from collections.abc import Callable, Generator, Iterable
from types import FrameType
from typing import Any


@contextlib.contextmanager
def watching_calls(
    on_built_in: Callable[[Any, str], object],
    apart_from: Iterable[Callable[..., object]],
    method: Callable[..., object],
    on_result: Callable[[Any, Any], object],
) -> Generator[None]:
    """Watch this thread during a block. Another profile function pauses meanwhile, unless it is compiled.

    Args:
        on_built_in: Gets each built-in function or bound method that is called, and the top package of its caller.
        apart_from: The functions within which no built-in call is reported.
        method: A method that is written in Python.
        on_result: Gets the object and the result of each call of `method`.
    """
    code = method.__code__
    quiet_codes = {id(function.__code__) for function in apart_from}
    quiet_calls = 0

    def on_event(frame: FrameType, event: str, argument: Any) -> None:
        nonlocal quiet_calls
        if event == "c_call":
            if not quiet_calls:
                on_built_in(argument, str(frame.f_globals.get("__name__")).partition(".")[0])
        elif id(frame.f_code) in quiet_codes:
            quiet_calls += (event == "call") - (event == "return")
        elif event == "return" and frame.f_code is code:
            on_result(frame.f_locals[code.co_varnames[0]], argument)

    former = sys.getprofile()
    if former is not None and not hasattr(former, "__code__"):  # It could not be installed again from Python.
        yield
        return
    sys.setprofile(on_event)
    try:
        yield
    finally:
        sys.setprofile(former)
