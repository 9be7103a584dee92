"""A schema that a job sets through django-tenants ends with its attempt."""

import pytest

from tests.integration.django_app.project import Project
from tests.integration.django_app.project import project as project
from tests.integration.django_app.project import server as server

pytestmark = pytest.mark.slow

SETTINGS = """
DATABASES["default"]["ENGINE"] = "django_tenants.postgresql_backend"
DATABASES["replica"] = dict(DATABASES["default"])
DATABASE_ROUTERS = ["django_tenants.routers.TenantSyncRouter"]
SHARED_APPS = TENANT_APPS = INSTALLED_APPS = ["django_tenants", "django.contrib.contenttypes", *INSTALLED_APPS]
TENANT_MODEL = "shop.Tenant"
TENANT_LIMIT_SET_CALLS = True
TASKS = {"default": {"BACKEND": "ringcast.django.TaskBackend"}}
"""

MODELS = """
from django_tenants.models import TenantMixin

class Tenant(TenantMixin):
    pass
"""

JOBS = """
import asyncio
from django.db import connections
from django_tasks import task

def schemas():
    found = []
    for database in connections.all():
        with database.cursor() as cursor:
            cursor.execute("SELECT array_to_string(current_schemas(false), ' ')")
            found.append(cursor.fetchone()[0])
    return found

def choose_home():
    connection.set_schema("home", include_public=False)

def look_and_switch():
    before = schemas()
    for database in connections.all():
        database.set_schema("acme")
    assert schemas() == ["acme public"] * 2
    return before

@job(tries=2)
def switch():
    before = look_and_switch()
    assert current_job().attempt == 2
    return before

@job
async def switch_async():
    on_loop = connection.schema_name
    connection.set_schema("acme")
    return [on_loop, *await sync_to_async(look_and_switch)()]

@job
def switch_in_a_loop():
    return asyncio.run(sync_to_async(look_and_switch)())

@task
def switch_task():
    return look_and_switch()
"""

ON_A_NODE = """
import asyncio
from asgiref.sync import sync_to_async
from ringcast import Node, NodeConfig

async def main(config, initializer, expected):
    async with Node(config=config, job_initializer=initializer) as node:
        for job, schemas in expected.items():
            for _ in range(2):
                seen = await (await node.enqueue(job)).result()
                assert seen == schemas, (job, seen)
        for _ in range(2):
            result = await tasks.switch_task.aenqueue()
            while not result.is_finished:
                await asyncio.sleep(0.05)
                await result.arefresh()
            assert result.return_value == expected[tasks.switch], result

public = ["public", "public"]
expected = {tasks.switch: public, tasks.switch_in_a_loop: public, tasks.switch_async: ["public", *public]}
asyncio.run(main(NodeConfig(job_workers=1), None, expected))
asyncio.run(main(NodeConfig(inline_jobs=True), None, expected))
asyncio.run(main(NodeConfig(job_workers=1), tasks.choose_home, {tasks.switch: ["home", "public"]}))
"""

EAGER = """
connection.set_schema("home")
for _ in range(2):
    assert tasks.switch_task.enqueue().return_value == ["public", "public"]
    assert tasks.schemas() == ["home public", "public"]
"""


@pytest.fixture
def tenants(project: Project) -> Project:
    project.append("shop/settings.py", SETTINGS)
    project.append("shop/models.py", MODELS)
    project.append("shop/tasks.py", JOBS)
    project.query("CREATE SCHEMA acme; CREATE SCHEMA home")
    return project


def test_a_schema_lasts_for_one_attempt(tenants: Project) -> None:
    tenants.manage("migrate_schemas", "--shared")
    tenants.script(ON_A_NODE)


def test_an_eager_job_neither_takes_nor_changes_the_schema_of_its_sender(tenants: Project) -> None:
    tenants.append("shop/settings.py", "RINGCAST_EAGER = True\n")
    tenants.script(EAGER)
