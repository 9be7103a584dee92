"""Small jobs in libraries that reserve far more memory than they use work under `NodeConfig.job_memory`."""

from __future__ import annotations

import sys
from pathlib import Path

import pytest

from tests.unit.runtime.workers.applications import MIB, imported, node_for, result_of

pytestmark = [pytest.mark.slow, pytest.mark.skipif(sys.platform != "linux", reason="only Linux has these limits")]

APPLICATION = """
from ringcast import job

@job(timeout=120)
def report(array_mib):
    import numpy, pandas, scipy.linalg

    shops = pandas.DataFrame({"name": ["north", "south", "west"]})  # PyArrow reserves its arena.
    sales = numpy.ones(array_mib << 17)
    scipy.linalg.lu_factor([[2.0, 1.0], [1.0, 3.0]])  # OpenBLAS insists on its buffer.
    return len(shops), len(sales) >> 17
"""


@pytest.mark.parametrize(("limit_mib", "array_mib"), [(180, 60), (240, 120), (300, 180), (1200, 300)])
async def test_a_higher_limit_leaves_more_room(tmp_path: Path, limit_mib: int, array_mib: int) -> None:
    with imported(tmp_path, APPLICATION) as app:
        async with node_for(app, job_memory=limit_mib * MIB) as node:
            assert await result_of(node, app.report, array_mib) == (3, array_mib)


async def test_under_a_limit_that_is_too_low_the_job_fails_and_does_not_hang(tmp_path: Path) -> None:
    with imported(tmp_path, APPLICATION) as app:
        async with node_for(app, job_memory=60 * MIB) as node:
            with pytest.raises(Exception, match="job_memory"):
                await result_of(node, app.report, 30)
