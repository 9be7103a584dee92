"""Whether Python is free-threaded, and whether its GIL is off."""

from __future__ import annotations

import subprocess
import sys
import sysconfig

import pytest

from ringcast.interpreter.gil import IS_FREE_THREADED, is_gil_off


def test_a_free_threaded_build_is_recognised() -> None:
    assert bool(sysconfig.get_config_var("Py_GIL_DISABLED")) == IS_FREE_THREADED
    assert IS_FREE_THREADED or not is_gil_off()


@pytest.mark.skipif(not IS_FREE_THREADED, reason="only free-threaded Python has this option")
@pytest.mark.parametrize("gil", [0, 1])
def test_the_gil_is_off_as_the_option_says(gil: int) -> None:
    source = "from ringcast.interpreter.gil import is_gil_off; print(is_gil_off())"
    assert subprocess.check_output([sys.executable, f"-Xgil={gil}", "-c", source], text=True) == f"{not gil}\n"
