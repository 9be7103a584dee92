"""The LAN guide's story with its stand-in for a model. integration/models has it with a real one."""

from pathlib import Path

import pytest

from tests.integration.releases.lab_story import PROGRAMS, deploy_beside_a_web_server, tell_story
from tests.namespaces import why_not

pytestmark = pytest.mark.slow


def test_three_empty_machines_a_backlog_a_power_cut_and_an_edit(tmp_path: Path) -> None:
    if reason := why_not():
        pytest.skip(reason)
    tell_story(tmp_path, PROGRAMS["model.py"], "green tea", {})


def test_the_check_reads_the_store_of_a_machine_that_is_no_worker(tmp_path: Path) -> None:
    if reason := why_not():
        pytest.skip(reason)
    deploy_beside_a_web_server(tmp_path)
