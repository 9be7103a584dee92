"""Changes which task asyncio takes for the running one, so that a coroutine can take a step outside its task.

`asyncio.timeout` and task groups act on `asyncio.current_task`. Code that drives a coroutine by hand, on behalf of a
task that will adopt it later, must therefore make that task the current one for the step.

Python 3.11 keeps the current tasks in a dict, `CURRENT_TASKS`. Later versions have a function, `swap_task`, which they
use for eager tasks. Both are exposed as they are, because a wrapper would cost more than the swap itself.

References:
    Python documentation, "Extending asyncio": `_enter_task` and `_leave_task`.
"""

from __future__ import annotations

import asyncio
import asyncio.tasks
from collections.abc import Callable
from typing import Any, Final, cast


def swap_by_protocol(loop: Any, task: Any) -> Any:
    """Set the loop's current task (or None) with asyncio's documented functions, and return the previous one."""
    protocol: Any = asyncio.tasks
    previous = asyncio.current_task(loop)
    if previous is not None:
        protocol._leave_task(loop, previous)
    if task is not None:
        protocol._enter_task(loop, task)
    return previous


def _fastest_swap() -> Callable[[Any, Any], Any] | None:
    names = vars(asyncio.tasks)
    if "_swap_current_task" in names:
        return cast("Callable[[Any, Any], Any]", names["_swap_current_task"])
    if "_current_tasks" in names:
        return None
    return swap_by_protocol


CURRENT_TASKS: Final = cast("dict[Any, Any]", vars(asyncio.tasks).get("_current_tasks"))
"""The current task of each loop. Use it only where `swap_task` is None."""

swap_task = _fastest_swap()
"""Takes a loop and a task (or None), makes that task current, and returns the previous one. None on Python 3.11."""
