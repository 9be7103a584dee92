"""Stops a task that keeps taking steps after its execution was evicted.

After an eviction each step raises `CancelledError` at once, so that the handler's ``finally`` blocks unwind. A loop
with a bare ``except`` would swallow that for ever, without once letting the event loop run, and so freeze the node.
"""

import asyncio
import sys
from typing import Any

from ringcast.interpreter.memory import never_free

STEPS_AFTER_EVICTION_MAX = 500
"""The steps that one task may take after it has swallowed an eviction."""

UNWINDING_STEPS_MAX = 100_000
"""The same while it is still handling the eviction. An exit stack takes one for each compensation that is pending."""


def weight_of_refused_step() -> float:
    """Return how much the step that the running task has just reached counts towards `STEPS_AFTER_EVICTION_MAX`."""
    is_unwinding = isinstance(sys.exception(), asyncio.CancelledError)
    return STEPS_AFTER_EVICTION_MAX / UNWINDING_STEPS_MAX if is_unwinding else 1.0


def never_finalize(coroutine: Any) -> None:
    """Keep a suspended coroutine alive until the process ends, and also while the interpreter shuts down.

    Freeing it would throw `GeneratorExit` into it. Its loop would swallow that too, and spin where nothing can stop it.
    """
    never_free(coroutine)
