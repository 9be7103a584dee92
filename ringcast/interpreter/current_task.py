"""Changes which task asyncio takes for the running one, so that a coroutine can take a step outside its task.

`asyncio.timeout` and task groups act on `asyncio.current_task`. Code that drives a coroutine by hand, on behalf of a
task that will adopt it later, must therefore make that task the current one for the step.

asyncio has a function for that, which it uses for eager tasks. `swap_task` is that function itself, because a wrapper
would cost more than the swap.

References:
    Python documentation, "Extending asyncio": `_enter_task` and `_leave_task`.
"""

import asyncio
import asyncio.tasks
from collections.abc import Callable
from typing import Any, Final


def swap_by_protocol(loop: Any, task: Any) -> Any:
    """Set the loop's current task (or None) with asyncio's documented functions, and return the previous one."""
    protocol: Any = asyncio.tasks
    previous = asyncio.current_task(loop)
    if previous is not None:
        protocol._leave_task(loop, previous)
    if task is not None:
        protocol._enter_task(loop, task)
    return previous


swap_task: Final[Callable[[Any, Any], Any]] = vars(asyncio.tasks).get("_swap_current_task", swap_by_protocol)
"""Takes a loop and a task (or None), makes that task current, and returns the previous one."""
