"""Runs deploy/ under a real kubelet and Compose: ``python -m tests.platforms.kubernetes [PYTEST_OPTION...]``.

It needs root on Debian for x86-64, micromamba, 6 GB of memory and 10 GB of disk. `guest` explains how it is isolated.
"""

import sys
from pathlib import Path

from tests import namespaces
from tests.platforms.kubernetes import downloads, guest, images

downloads.prepare()
images.build()
guest.make_disk()
checks = [sys.executable, "-m", "pytest", "-v", "-rP", "--durations=0", str(Path(__file__).with_name("checks.py"))]
status = namespaces.run_apart([sys.executable, "-m", "tests.platforms.kubernetes.cluster", *checks, *sys.argv[1:]])
sys.exit("This needs namespaces, which cannot be made here." if status is None else status)
