"""Python in an imitation of macOS, on Linux: ``python -m tests.platforms.macos ARGUMENTS...``.

`site/sitecustomize.py` says what is imitated. It is on ``PYTHONPATH``, so it also reaches child processes.
"""

import os
import resource
import sys
from pathlib import Path

OPEN_FILES = 256
"""The limit in a new terminal of macOS."""

if __name__ == "__main__":
    resource.setrlimit(resource.RLIMIT_NOFILE, (OPEN_FILES, resource.getrlimit(resource.RLIMIT_NOFILE)[1]))
    path = filter(None, (str(Path(__file__).resolve().with_name("site")), os.environ.get("PYTHONPATH")))
    os.execve(sys.executable, [sys.executable, *sys.argv[1:]], os.environ | {"PYTHONPATH": os.pathsep.join(path)})
