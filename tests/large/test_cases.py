"""No command or route escapes the large application, which ``python -m tests.large`` runs."""

from __future__ import annotations

from ringcast import NodeConfig
from ringcast.runtime.reports.run_search import CLASSES_PER_REQUEST
from ringcast.runtime.reports.shapes import QUEUES_MAX
from tests.large import surface
from tests.large.cases import CASES
from tests.large.size import SMALL


def test_every_command_and_route_has_a_case() -> None:
    covered = {name for case in CASES for name in case.covers}
    assert covered == {*surface.commands(), *surface.routes()}, "add a case to tests/large/cases.py"


def test_the_small_form_exceeds_the_fixed_limits() -> None:
    assert SMALL.jobs > max(NodeConfig().control_connections, CLASSES_PER_REQUEST, QUEUES_MAX)
