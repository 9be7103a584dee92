"""Formats tracebacks as the standard library does, but formats the same frames only once.

An application's errors are raised at a few places, again and again. For each frame, `traceback` checks the source file
and parses the line, which takes longer than a whole local call.
"""

import contextlib
import sys
import traceback
from types import CodeType, TracebackType

type _Place = tuple[str, CodeType, int, int]
"""A frame's file, code, instruction and line. The file is needed because code of different files can be equal."""

STACKS_MAX = 256
"""The most stacks whose text is remembered."""

FRAMES_MAX = 50
"""The most frames of a remembered stack."""

_SPECIAL_ERRORS: tuple[type[BaseException], ...] = BaseExceptionGroup, NameError, AttributeError
"""A group has several stacks. For the others, Python looks at the variables of the last frame to suggest a name."""

_texts: dict[tuple[_Place, ...], str] = {}


def format_error(error: BaseException, raised: TracebackType | None) -> str:
    """Return the text of `traceback.format_exception` for an exception with the frames `raised`."""
    is_chained = error.__cause__ is not None or (error.__context__ is not None and not error.__suppress_context__)
    if is_chained or isinstance(error, _SPECIAL_ERRORS) or hasattr(sys, "tracebacklimit"):
        return "".join(traceback.format_exception(type(error), error, raised))
    return _stack_text(raised) + _last_lines(error)


def _last_lines(error: BaseException) -> str:
    """Return the text below the frames. For most errors, that is only the class and the message."""
    if not isinstance(error, SyntaxError | ImportError) and not hasattr(error, "__notes__"):
        with contextlib.suppress(Exception):  # the standard library has a text for a `__str__` that raises
            cls = type(error)
            module = "" if cls.__module__ in ("builtins", "__main__") else cls.__module__ + "."
            message = str(error)
            return f"{module}{cls.__qualname__}{': ' if message else ''}{message}\n"
    return "".join(traceback.format_exception_only(error))


def _stack_text(raised: TracebackType | None) -> str:
    if raised is None:
        return ""
    places = _places(raised)
    text = _texts.get(places)
    if text is None:
        text = "Traceback (most recent call last):\n" + "".join(traceback.format_tb(raised))
        if len(_texts) >= STACKS_MAX:
            _texts.clear()
        if len(places) <= FRAMES_MAX:
            _texts[places] = text
    return text


def _places(raised: TracebackType | None) -> tuple[_Place, ...]:
    places: list[_Place] = []
    while raised is not None:
        code = raised.tb_frame.f_code
        places.append((code.co_filename, code, raised.tb_lasti, raised.tb_lineno))
        raised = raised.tb_next
    return tuple(places)
