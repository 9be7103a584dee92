"""A forked child is detached from each of its parent's objects, whichever of them fails."""

import os
import subprocess
import sys

import pytest

PROGRAM = """
import os
from ringcast.system.forks import notify_after_fork

class Failing:
    def forked(self):
        os.write(1, b"told ")
        raise KeyError("on purpose")

objects = [Failing() for _ in range(3)]
for one in objects:
    notify_after_fork(one)
if os.fork():
    os.wait()
"""


@pytest.mark.skipif(not hasattr(os, "fork"), reason="Windows has no fork")
def test_a_failure_is_shown_and_skips_no_other_object() -> None:
    done = subprocess.run([sys.executable, "-c", PROGRAM], capture_output=True, text=True, check=True)
    assert (done.stdout, "KeyError: 'on purpose'" in done.stderr) == ("told " * 3, True)
