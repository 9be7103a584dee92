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
