"""Projects whose settings, packages or tasks differ from those of the guides."""

import pytest

from tests.integration.django_app.project import SQLITE, Project
from tests.integration.django_app.project import project as project
from tests.integration.django_app.project import server as server

pytestmark = pytest.mark.slow

BACKEND = "TASKS = {'default': {'BACKEND': 'ringcast.django.TaskBackend'}}\n"

STATUS = """
import asyncio
from django.core.management import call_command
from ringcast import Node

async def main():
    async with Node(store="memory:", listen="127.0.0.1:0") as node:
        await asyncio.to_thread(call_command, "ringcast", "status", "--node", node.address)

asyncio.run(main())
"""


def test_commands_work_without_the_postgresql_extra(project: Project) -> None:
    project.append("shop/settings.py", SQLITE + "import sys\nsys.modules['asyncpg'] = None\n")
    project.script(STATUS)


ENGINE_WITH_TOKENS = """
from django.db.backends.postgresql import base

class DatabaseWrapper(base.DatabaseWrapper):
    def get_connection_params(self):
        print("a token was fetched")
        return super().get_connection_params()
"""


def test_a_status_does_not_make_the_engine_fetch_a_password(project: Project) -> None:
    project.append("shop/base.py", ENGINE_WITH_TOKENS)
    project.append("shop/settings.py", "DATABASES['default']['ENGINE'] = 'shop'\n")
    project.variables["RINGCAST_STORE"] = project.address()
    assert "a token was fetched" not in project.script(STATUS)


PLAIN_JOB = """
import asyncio
from ringcast import Node, NodeConfig

async def main():
    async with Node(store="memory:", config=NodeConfig(job_workers=1)) as node:
        await (await node.enqueue(jobs.describe)).result()

asyncio.run(main())
"""


def test_jobs_run_in_a_project_that_uses_the_systems_time_zone(project: Project) -> None:
    project.append("shop/settings.py", "USE_TZ = False\nTIME_ZONE = None\n")
    project.script(PLAIN_JOB)


CHANGING_TASK = """
from django_tasks import task

@task
def render(context, *, more):
    context["note"] = Note()
    more.append(Note())
    return "rendered"
"""


def test_a_task_may_put_any_object_into_its_arguments(project: Project) -> None:
    project.append("shop/settings.py", BACKEND + "RINGCAST_EAGER = True\n")
    project.append("shop/tasks.py", CHANGING_TASK)
    assert project.script("print(tasks.render.enqueue({}, more=[]).return_value)") == "rendered\n"


TASK_OF_PROFILE = """
import asyncio
from profile.tasks import answer
from ringcast import Node, NodeConfig
from ringcast.testing import wait_for_sent_work

async def main():
    async with Node(config=NodeConfig(job_workers=1)) as node:
        await wait_for_sent_work(node, within=100)

result = answer.enqueue()
asyncio.run(main())
result.refresh()
assert result.status == "SUCCESSFUL", result.errors
"""


def test_an_app_with_tasks_may_have_the_name_of_a_standard_module(project: Project) -> None:
    project.append("shop/settings.py", BACKEND + "INSTALLED_APPS += ['profile']\n")
    (project.folder / "profile").mkdir()
    project.append("profile/__init__.py", "")
    project.append("profile/tasks.py", "from django_tasks import task\n@task\ndef answer():\n    return 42\n")
    project.migrate()
    project.script(TASK_OF_PROFILE)


def test_import_star_works_beside_a_backport_that_is_too_old_for_the_backend(project: Project) -> None:
    project.append("django_tasks.py", "")
    (project.folder / "django_tasks-0.8.1.dist-info").mkdir()
    project.append("django_tasks-0.8.1.dist-info/METADATA", "Name: django-tasks\nVersion: 0.8.1\n")
    project.script("from ringcast.django import *")


TWO_DATABASES = """
from django_tasks import task
from ringcast import ConfigError

with transaction.atomic(using="other"):
    for enqueue in (lambda: send(jobs.write, "early"), lambda: task(tasks.plain).enqueue()):
        try:
            enqueue()
        except ConfigError as error:
            print("on_commit(…, using='other')" in str(error))
    transaction.on_commit(lambda: send(jobs.write, "afterwards"), using="other")
    with transaction.atomic():
        send(jobs.write, "in both")
"""


def test_a_job_is_refused_in_the_transaction_of_another_database_alone(project: Project) -> None:
    project.append("shop/settings.py", BACKEND + "DATABASES['other'] = dict(DATABASES['default'])\n")
    project.append("shop/tasks.py", "\n\ndef plain():\n    pass\n")
    project.migrate()
    assert project.script(TWO_DATABASES).split() == ["True", "True"]
    assert project.query("SELECT count(*) FROM ringcast.ringcast_item") == [2]
