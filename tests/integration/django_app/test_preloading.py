"""A Django project whose job processes are forked after its set-up."""

import pytest

from tests.integration.django_app.project import Project
from tests.integration.django_app.project import project as project
from tests.integration.django_app.project import server as server

pytestmark = pytest.mark.slow

JOB = """
import os
IMPORTED_BY = os.getpid()
with connection.cursor() as cursor:
    cursor.execute("SELECT 1")

@job(name="look")
def look() -> list:
    with connection.cursor() as cursor:
        cursor.execute("SELECT pg_backend_pid(), current_database()")
        return [IMPORTED_BY == os.getppid(), *cursor.fetchone(), settings.EMAIL_BACKEND]
"""

LOOK_TWICE = """
import asyncio
from ringcast import Node, NodeConfig
from shop import jobs

async def look_twice():
    async with Node(store="memory:", config=NodeConfig(preload_jobs=True, jobs_per_worker=1)) as node:
        return [await (await node.enqueue(jobs.look)).result() for _ in range(2)]
"""


@pytest.mark.parametrize("has_pool", [False, True])
def test_an_import_may_query_and_each_process_gets_its_own_connection(project: Project, has_pool: bool) -> None:
    project.append("shop/jobs.py", JOB)
    if has_pool:
        project.append("shop/settings.py", "DATABASES['default'].update(CONN_MAX_AGE=0, OPTIONS={'pool': True})\n")
    check = "first, second = asyncio.run(look_twice())\nassert first[0] and second[0] and first[1] != second[1]"
    project.script(LOOK_TWICE + check)


TEST = """
from django.test import TransactionTestCase

class Tests(TransactionTestCase):
    def test_jobs(self):
        for is_preloaded, _, database, mail in asyncio.run(look_twice()):
            assert is_preloaded and database.startswith("test_shop_") and "locmem" in mail, (database, mail)
"""


def test_under_tests_the_forks_have_the_test_database_and_send_no_mail(project: Project) -> None:
    project.append("shop/jobs.py", JOB)
    project.append("test_shop.py", LOOK_TWICE + TEST)
    project.manage("test")


LARGE_TASK = """
from django_tasks import task

@task()
def export():
    bytearray(600 << 20)
"""

RUN_TASK = """
import asyncio
from ringcast import Node, NodeConfig

result = tasks.export.enqueue()

async def work():
    async with Node(config=NodeConfig(preload_jobs=True, job_memory=200 << 20)):
        while not result.is_finished:
            await asyncio.sleep(0.1)
            await asyncio.to_thread(result.refresh)

asyncio.run(work())
[error] = result.errors
assert error.exception_class is MemoryError and "job_memory" in error.traceback, error
"""


def test_the_result_of_a_preloaded_task_names_the_memory_limit(project: Project) -> None:
    project.append("shop/settings.py", "TASKS = {'default': {'BACKEND': 'ringcast.django.TaskBackend'}}\n")
    project.append("shop/tasks.py", LARGE_TASK)
    project.migrate()
    project.script(RUN_TASK)


GROWING_TASK = """
import django
from shop.models import Note

if django.VERSION >= (6,):
    from django.tasks import signals, task
else:
    from django_tasks import signals, task

def on_finished(task_result, **_):
    Note.objects.create(text=task_result.status.name)

signals.task_finished.connect(on_finished)
rows = []

@task()
def export():
    while True:
        rows.append([len(rows)])
"""


def test_a_task_that_grows_beyond_the_memory_limit_still_sends_task_finished(project: Project) -> None:
    project.append("shop/settings.py", "TASKS = {'default': {'BACKEND': 'ringcast.django.TaskBackend'}}\n")
    project.append("shop/tasks.py", GROWING_TASK)
    project.migrate()
    project.script(RUN_TASK)
    project.wait_for_notes("FAILED")


EARLIER_TASK = """
@task()
def greet():
    pass
"""

RUN_BOTH_TASKS = """
import asyncio
from ringcast import Node, NodeConfig

async def work():
    async with Node(config=NodeConfig(job_workers=1, job_memory=200 << 20)):
        for one in (tasks.greet, tasks.export):
            result = await one.aenqueue()
            while not result.is_finished:
                await asyncio.sleep(0.1)
                await asyncio.to_thread(result.refresh)
    return result

result = asyncio.run(work())
assert [error.exception_class for error in result.errors] == [MemoryError] and result.attempts == 1, result
"""


def test_task_finished_says_ready_before_a_task_is_repeated_in_a_new_process(project: Project) -> None:
    project.append("shop/settings.py", "TASKS = {'default': {'BACKEND': 'ringcast.django.TaskBackend'}}\n")
    project.append("shop/tasks.py", GROWING_TASK + EARLIER_TASK)
    project.migrate()
    project.script(RUN_BOTH_TASKS)
    assert project.query("SELECT text FROM shop_note ORDER BY id")[1:] == ["READY", "FAILED"]
