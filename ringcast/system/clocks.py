"""The clocks of the system, from a private instance of the built-in `time` module; see `ringcast._timing.clock`."""

import sys
import time
from collections.abc import Callable
from importlib.machinery import BuiltinImporter
from importlib.util import module_from_spec
from types import MethodType

assert time.__spec__ is not None
_time = module_from_spec(time.__spec__)
BuiltinImporter.exec_module(_time)

monotonic: Callable[[], float] = _time.monotonic
unix_time: Callable[[], float] = _time.time

boot_time: Callable[[], float]
"""Seconds since the machine booted, including the time that it has slept."""

if sys.platform == "win32":
    boot_time = _time.perf_counter
else:
    # macOS has no CLOCK_BOOTTIME. Its CLOCK_MONOTONIC counts sleep, and is not the clock of `time.monotonic`.
    # Every local call reads this clock twice, and a bound method is cheaper than a function or a `partial`.
    boot_time = MethodType(_time.clock_gettime, getattr(time, "CLOCK_BOOTTIME", time.CLOCK_MONOTONIC))
