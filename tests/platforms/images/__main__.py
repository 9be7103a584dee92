"""Builds and runs both Containerfiles: ``python -m tests.platforms.images [PYTEST_OPTION...]``, as root on Debian."""

import sys
from pathlib import Path

from tests import namespaces
from tests.platforms.images import base

base.prepare()
checks = Path(__file__).with_name("checks.py")
status = namespaces.run_apart([sys.executable, "-m", "pytest", "-q", str(checks), *sys.argv[1:]])
sys.exit("This needs namespaces, which cannot be made here." if status is None else status)
