"""The Django project whose worker is measured has the size that the page states."""

import ast
from pathlib import Path

import pytest

from benchmarks.footprint import django_project
from benchmarks.footprint.django_project import CELERY, DJANGO_TASKS_DB, PROCRASTINATE, RINGCAST, JobSystem


def test_twenty_apps_have_about_20_000_lines(tmp_path: Path) -> None:
    django_project.write(tmp_path, RINGCAST, apps=20, database_port=1, broker="")
    assert 19_000 < sum(path.read_text().count("\n") for path in tmp_path.rglob("*.py")) < 22_000


@pytest.mark.parametrize("system", [RINGCAST, CELERY, DJANGO_TASKS_DB, PROCRASTINATE], ids=lambda one: one.decorator)
def test_each_system_gets_the_job_with_its_own_decorator(system: JobSystem, tmp_path: Path) -> None:
    django_project.write(tmp_path, system, apps=0, database_port=1, broker="")
    module = ast.parse((tmp_path / "shop/tasks.py").read_text())
    [work] = [node for node in module.body if isinstance(node, ast.FunctionDef) and node.name == "work"]
    assert list(map(ast.unparse, work.decorator_list)) == [system.decorator]
