"""Print the lowest version that pyproject.toml allows of each run-time dependency, extras included, for pip.

With the argument ``agents``, print those of the agent libraries instead.
"""

import sys
import tomllib
from pathlib import Path

from packaging.requirements import Requirement

project = tomllib.loads((Path(__file__).parents[1] / "pyproject.toml").read_text("utf-8"))["project"]
extras = project["optional-dependencies"]
# The agent libraries need later versions of the others than ringcast does.
agent_extras = ["pydantic-ai", "langgraph", "openai-agents"]
if sys.argv[1:] == ["agents"]:
    lines = [line for name in agent_extras for line in extras[name]]
else:
    runtime_extras = sorted(extras.keys() - {"test", "dev", "docs", *agent_extras})
    lines = project["dependencies"] + [line for name in runtime_extras for line in extras[name]]
for line in lines:
    needed = Requirement(line)
    if needed.marker is None or needed.marker.evaluate():
        floors = [clause.version for clause in needed.specifier if clause.operator == ">="]
        if len(floors) != 1:
            sys.exit(f"pyproject.toml: {line!r} names no lowest version")
        print(f"{needed.name}=={floors[0]}")
