"""Tells the application's source files from those of libraries, of Python and of ringcast, for an operator's eyes."""

import enum
import functools
import os

_RINGCAST = os.path.dirname(os.path.dirname(__file__)) + os.sep
_PYTHON = os.path.dirname(os.__file__) + os.sep
_LIBRARIES = (f"{os.sep}site-packages{os.sep}", f"{os.sep}dist-packages{os.sep}")
_WITHOUT_FILE = ("<frozen ", "<string>", "~")
"""Python's own modules, generated code, and what the sampler calls a collection of garbage."""


class CodeOrigin(enum.StrEnum):
    """Whose a file is."""

    APPLICATION = enum.auto()
    LIBRARY = enum.auto()
    PYTHON = enum.auto()
    RINGCAST = enum.auto()


@functools.lru_cache(4096)
def origin_of(file: str) -> CodeOrigin:
    """Return whose the file of some code is."""
    if file.startswith(_RINGCAST):
        return CodeOrigin.RINGCAST
    if any(folder in file for folder in _LIBRARIES):
        return CodeOrigin.LIBRARY
    return CodeOrigin.PYTHON if file.startswith((_PYTHON, *_WITHOUT_FILE)) else CodeOrigin.APPLICATION
