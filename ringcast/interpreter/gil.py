"""Tells whether threads run in parallel, as they can on free-threaded Python."""

import sys
from typing import Final

IS_FREE_THREADED: Final = "free-threading" in sys.version
"""Whether this Python can run without the GIL. Unlike `is_gil_off`, this never changes."""


def is_gil_off() -> bool:
    """Return whether the GIL is off now. Importing an extension module switches it on, briefly or for good."""
    return not sys._is_gil_enabled()
