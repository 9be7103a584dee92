"""Reports when a module is being imported, however the import has come about.

An entry in `sys.meta_path` sees only the beginning, and a wrapper would add a frame to warnings and tracebacks. So
`sys.monitoring` watches the one function of `importlib` that runs a module's code. Other code pays nothing for that.
"""

import importlib
import sys
from collections.abc import Callable

_TOOLS = 3, 4
"""The ids that Python has not reserved for debuggers, coverage, profilers and optimizers."""


def watch_imports(on_begin: Callable[[int], object], on_end: Callable[[int], object]) -> None:
    """From now on, call two functions in each importing thread, unless other tools have taken all ids.

    They get a number that tells the running imports apart. An import that fails has no end.
    """
    monitoring = sys.monitoring
    tool = next((tool for tool in _TOOLS if monitoring.get_tool(tool) is None), None)
    if tool is None:
        return
    events = monitoring.events
    monitoring.use_tool_id(tool, "ringcast")
    monitoring.register_callback(tool, events.PY_START, lambda *_: on_begin(id(sys._getframe(1))))
    monitoring.register_callback(tool, events.PY_RETURN, lambda *_: on_end(id(sys._getframe(1))))
    load = importlib.import_module("importlib._bootstrap")._load_unlocked
    monitoring.set_local_events(tool, load.__code__, events.PY_START | events.PY_RETURN)
