"""A new Wagtail site adopts the backend in its settings alone, and loses no task when its worker is killed."""

import contextlib
import importlib.util
import subprocess
import sys
from typing import Any, cast

import psutil
import psycopg
import pytest

from tests.integration.django_app.project import Project, wait_until
from tests.integration.django_app.project import project as project
from tests.integration.django_app.project import server as server

needs_wagtail = pytest.mark.skipif(not importlib.util.find_spec("wagtail"), reason="`.ci/full wagtail` installs it")
pytestmark = [pytest.mark.slow, needs_wagtail]

PAGES = 30

SETTINGS = """
DATABASES = {{"default": {database}}}
INSTALLED_APPS += ["django.contrib.postgres", "ringcast.django"]
INSTALLED_APPS = list(dict.fromkeys(INSTALLED_APPS))
TASKS = {{"default": {{"BACKEND": "ringcast.django.TaskBackend"}}}}
"""

START = """
import django; django.setup()
import time
from django.tasks import default_task_backend, signals
from home.models import HomePage
"""

PUBLISH = f"""
signals.task_enqueued.connect(lambda task_result, **_: print(task_result.id), weak=False)
home = HomePage.objects.get()
for number in range({PAGES}):
    home.add_child(instance=HomePage(title=f"Aardvark {{number}}")).save_revision().publish()
"""

SEARCH = "print(HomePage.objects.search('aardvark').count())"

WAIT_FOR_TASKS = """
import sys
for id in sys.argv[1:]:
    while not (result := default_task_backend.get_result(id)).is_finished:
        time.sleep(0.1)
    assert result.status == "SUCCESSFUL", result
"""

_BLOCKED_ON_INDEX = "SELECT 1 FROM pg_locks WHERE NOT granted AND relation = 'wagtailsearch_indexentry'::regclass"


def test_the_search_index_is_complete_although_a_worker_is_killed(project: Project) -> None:
    project.folder /= "wagtail"
    project.folder.mkdir()
    del project.variables["DJANGO_SETTINGS_MODULE"]
    project.python("-m", "wagtail.bin.wagtail", "start", "news", ".")
    project.variables["DJANGO_SETTINGS_MODULE"] = "news.settings.dev"
    database = {"ENGINE": "django.db.backends.postgresql", "NAME": project.database, "USER": "ringcast"}
    database |= {"HOST": "127.0.0.1", "PORT": project.variables["SHOP_PORT"]}
    project.append("news/settings/base.py", SETTINGS.format(database=database))
    project.manage("migrate")

    ids = project.python("-c", START + PUBLISH).split()
    assert len(ids) >= PAGES
    assert project.python("-c", START + SEARCH) == "0\n"

    # The lock holds a task in the middle of its work, until its worker is dead.
    with psycopg.connect(project.address()) as connection:
        connection.execute("LOCK wagtailsearch_indexentry")
        command = [sys.executable, "manage.py", "ringcast", "up"]
        with subprocess.Popen(command, cwd=project.folder, env=project.variables) as worker:
            try:
                wait_until(lambda: project.query(_BLOCKED_ON_INDEX))
            finally:
                children = cast("Any", psutil).Process(worker.pid).children(recursive=True)
                worker.kill()
                for child in children:
                    with contextlib.suppress(cast("Any", psutil).NoSuchProcess):
                        child.kill()

    with project.running("manage.py", "ringcast", "up"):
        assert project.python("-c", START + WAIT_FOR_TASKS + SEARCH, *ids) == f"{PAGES}\n"
