"""`run`: the entry point that sets up the event loop for a program with a node."""

import asyncio
from typing import Any

from ringcast.interpreter.gc_pacing import paced_collections
from ringcast.interpreter.memory import exempt_existing_objects

__all__ = ["run"]


def run(main: Any) -> Any:
    """Run a coroutine and return its result, using uvloop if it is installed: ``ringcast.run(main())``.

    Existing objects, such as imported modules, are first excluded from garbage collection with `gc.freeze`, until the
    process ends. Scanning them blocks the loop for tens of milliseconds, and large messages can trigger that scan
    repeatedly. Full collections that take long are spaced out, unless the program sets its own thresholds with
    `gc.set_threshold`.
    """
    exempt_existing_objects()
    with paced_collections():
        return run_on_new_loop(main)


def run_on_new_loop(main: Any) -> Any:
    """Run a coroutine on a new event loop, using uvloop if it is installed."""
    try:
        import uvloop
    except ImportError:
        pass
    else:
        return uvloop.run(main)
    return asyncio.run(main)
