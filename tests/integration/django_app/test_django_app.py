"""`ringcast.django`, with real Django on real PostgreSQL."""

import json
from urllib.parse import unquote

import pytest

from tests.integration.django_app.project import SQLITE, Project
from tests.integration.django_app.project import project as project
from tests.integration.django_app.project import server as server

pytestmark = pytest.mark.slow


# ---- a worker ----------------------------------------------------------------------------------------

TRANSACTIONS = """
with transaction.atomic():
    send(jobs.write, "rolled back")
    transaction.set_rollback(True)
with transaction.atomic():
    print(send(jobs.write, "committed"))
    with transaction.atomic():
        send(jobs.write, "savepoint")
        transaction.set_rollback(True)
send(tasks.write_async, "outside atomic")
send(jobs.forward, "from a job")
"""


@pytest.mark.smoke
def test_a_worker_runs_the_jobs_of_committed_transactions(project: Project) -> None:
    project.migrate()
    assert project.store_schemas() == ["ringcast"]
    job_id = project.script(TRANSACTIONS).strip()
    assert project.query("SELECT count(*) FROM ringcast.ringcast_item") == [3]
    with project.running("manage.py", "ringcast", "up"):
        project.wait_for_notes("committed", "outside atomic", "from a job")
    assert project.query(f"SELECT key FROM ringcast.ringcast_item WHERE key = 'j{job_id}'")


TENANT_JOBS = """
from contextvars import ContextVar
tenant = ContextVar("tenant", default="nobody")

@job
def note_tenant(prefix: str, is_first: bool = True) -> None:
    Note.objects.create(text=f"{prefix} {tenant.get()}")
    if is_first:
        send(note_tenant, f"after {prefix}", False)
"""


def test_send_carries_the_variables_of_the_setting(project: Project) -> None:
    project.append("shop/jobs.py", TENANT_JOBS)
    project.append("shop/settings.py", "RINGCAST_CARRY = ['shop.jobs.tenant']\n")
    project.migrate()
    project.script("send(jobs.note_tenant, 'unset'); jobs.tenant.set('acme'); send(jobs.note_tenant, 'set')")
    with project.running("manage.py", "ringcast", "up"):
        project.wait_for_notes("unset nobody", "after unset nobody", "set acme", "after set acme")

    project.append("shop/settings.py", "RINGCAST_CARRY = ['shop.jobs.write']\n")
    assert "not the path of a ContextVar" in project.script("send(jobs.write, 'refused')", code=1)


def test_several_workers_get_the_settings_of_the_command_line(project: Project) -> None:
    project.migrate()
    project.script("send(jobs.write, 'plain'); send(tasks.write_async, 'async')")
    (project.folder / "elsewhere").mkdir()
    (project.folder / "shop/settings.py").rename(project.folder / "elsewhere/production.py")
    options = ["--settings", "production", "--pythonpath=elsewhere"]
    with project.running("manage.py", "ringcast", "up", "--workers", "1", *options):
        project.wait_for_notes("plain", "async")


BROKEN_CONNECTIONS = """
import asyncio, os, psycopg
from ringcast import CallTimeout, Node, NodeConfig

OF_DJANGO = "FROM pg_stat_activity WHERE datname = current_database() AND application_name = 'django'"

async def main():
    other = psycopg.connect(os.environ["ADDRESS"], autocommit=True)
    async with Node(config=NodeConfig(job_workers=1)) as node:
        async def run(job, *args):
            await (await node.enqueue(job, *args)).result()

        # These have one attempt each, so it must not be spent on finding the connection broken.
        for when in ("before", "after"):
            await run(jobs.write, f"plain {when}")
            await run(tasks.write_async, f"async {when}")
            assert other.execute(f"SELECT pg_terminate_backend(pid, 60000) {OF_DJANGO}").fetchall()

        await run(tasks.break_once_async)
        while other.execute(f"SELECT pid {OF_DJANGO}").fetchall():  # An async job leaves no connection behind.
            await asyncio.sleep(0.05)
        await run(tasks.break_once)

        # A query that hangs delays neither its job's timeout nor another job.
        other.execute("SELECT pg_advisory_lock(1)")
        try:
            await run(tasks.hang_async)
        except CallTimeout:
            await run(tasks.write_async, "beside a hanging query")
    other.close()

asyncio.run(main())
"""


@pytest.mark.thorough
def test_broken_connections_are_replaced_around_plain_and_async_jobs(project: Project) -> None:
    project.append("shop/settings.py", "DATABASES['default']['OPTIONS'] = {}\n")
    project.variables |= {"ADDRESS": f"{project.address()}?application_name=other", "PGAPPNAME": "django"}
    project.migrate()
    project.script(BROKEN_CONNECTIONS)
    before_and_after = [f"{kind} {when}" for kind in ("plain", "async") for when in ("before", "after", "again")]
    project.wait_for_notes(*before_and_after, "beside a hanging query")


DIRECT_CALLS = """
from asgiref.sync import async_to_sync
for must_roll_back in (True, False):
    with transaction.atomic():
        Note.objects.create(text="caller")
        jobs.write("plain")
        async_to_sync(tasks.write_async.__call__)("async")
        transaction.set_rollback(must_roll_back)
"""


def test_a_direct_call_stays_in_its_callers_transaction(project: Project) -> None:
    project.append("shop/settings.py", "DATABASES['default']['CONN_MAX_AGE'] = 0\n")
    project.migrate()
    project.script(DIRECT_CALLS)
    project.wait_for_notes("caller", "plain", "async")


STATUS_WITH_A_BLOCKED_JOB = """
import asyncio, io
from django.core.management import call_command
from ringcast import Node

async def main():
    async with Node() as node:
        output = io.StringIO()
        while "blocked_jobs" not in output.getvalue():
            await asyncio.sleep(1)
            output = io.StringIO()
            await asyncio.to_thread(call_command, "ringcast", "status", "--json", "--node", node.address, stdout=output)
        return output.getvalue()

print(asyncio.run(main()))
"""


def test_a_job_that_does_not_fit_an_older_worker_is_counted_in_its_queue(project: Project) -> None:
    project.migrate()
    newer = "from ringcast import job\n@job(name='write')\ndef write(text: str, more: int = 0) -> None: ...\n"
    project.script(newer + "send(write, 'new', more=1)")
    status = json.loads(project.script(STATUS_WITH_A_BLOCKED_JOB))
    assert [(queue["name"], queue["blocked"]) for queue in status["run_queues"]] == [("write.run", 1)]


OWN_NODE = """
from ringcast import Node
from shop.models import Note

def announce():
    Note.objects.create(text="initializer")

def make():
    return Node(job_initializer=announce)
"""


def test_a_node_of_the_application_may_use_models_in_its_initializer(project: Project) -> None:
    project.append("shop/worker.py", OWN_NODE)
    project.migrate()
    project.script("send(jobs.write, 'job')")
    with project.running("manage.py", "ringcast", "up", "--node", "shop.worker:make"):
        project.wait_for_notes("initializer", "job")


def test_the_store_takes_djangos_role(project: Project) -> None:
    role = f"{project.database}_owner"
    project.query(f"CREATE ROLE {role}; ALTER DATABASE {project.database} OWNER TO {role}")
    project.append("shop/settings.py", f"DATABASES['default']['OPTIONS']['assume_role'] = '{role}'\n")
    project.migrate()
    assert project.query("SELECT DISTINCT tableowner FROM pg_tables WHERE schemaname = 'ringcast'") == [role]


def test_jobs_work_with_djangos_pool(project: Project) -> None:
    options = {"pool": True, "server_side_binding": True}
    project.append("shop/settings.py", f"DATABASES['default'] |= {{'CONN_MAX_AGE': 0, 'OPTIONS': {options}}}\n")
    project.migrate()
    project.script("send(jobs.write, 'plain'); send(tasks.write_async, 'async')")
    with project.running("manage.py", "ringcast", "up"):
        project.wait_for_notes("plain", "async")


def test_djangos_host_may_be_an_ipv6_address(project: Project) -> None:
    project.append("shop/settings.py", "DATABASES['default']['HOST'] = '::1'\n")
    assert "//[::1]:" in project.script("import ringcast; print(ringcast.Node()._options.store.name)")


def test_an_empty_host_means_the_socket_also_with_a_port(project: Project) -> None:
    project.append("shop/settings.py", "DATABASES['default']['HOST'] = ''\n")
    project.variables |= {"PGHOST": "", "PGSERVICE": ""}
    show_store = "import ringcast; print(ringcast.Node()._options.store.name)"
    assert unquote(project.script(show_store)).startswith(("postgresql:///var/run/postgresql:", "postgresql:///tmp:"))
    project.variables["PGHOST"] = "127.0.0.1"
    assert f"//127.0.0.1:{project.variables['SHOP_PORT']}/" in project.script(show_store)


# ---- the other commands ------------------------------------------------------------------------------

CALL_COMMAND = """
import io
from django.core.management import CommandError, call_command

output = io.StringIO()
call_command("ringcast", "store", "init", "--json", stdout=output)
try:
    call_command("ringcast", "no-such-command")
except CommandError as error:
    assert error.returncode == 2
    print(output.getvalue())
"""


def test_commands_use_djangos_database(project: Project) -> None:
    created = json.loads(project.script(CALL_COMMAND))
    assert created["created"]
    assert created["store"].endswith(f"/{project.database}?schema=ringcast")
    assert "Usage: manage.py ringcast up" in project.manage("ringcast", "up", "--help")

    project.script("send(jobs.write, 'waiting')")
    assert json.loads(project.manage("ringcast", "check", "--strict", "--json"))["findings"] == []
    project.append("shop/jobs.py", "del write\n@job(name='write')\ndef write(text: str, more: int) -> None: ...\n")
    project.manage("ringcast", "check", code=1)


def test_a_flush_outside_tests_keeps_the_jobs(project: Project) -> None:
    project.migrate()
    project.script("send(jobs.write, 'waiting')")
    project.manage("flush", "--no-input")
    assert project.query("SELECT count(*) FROM ringcast.ringcast_item") == [1]


# ---- other stores and databases ----------------------------------------------------------------------


def test_send_says_when_the_tables_are_missing(project: Project) -> None:
    assert "run `manage.py migrate`" in project.script("send(jobs.write, 'lost')", code=1)


def test_send_refuses_tables_that_no_node_reads(project: Project) -> None:
    project.migrate()
    other = project.new_database()
    for store in (f"{project.address(other)}?schema=ringcast", "sqlite:///store.db"):
        project.variables["RINGCAST_STORE"] = store
        project.migrate()
        assert "ConfigError: send needs the store in Django's" in project.script("send(jobs.write, 'lost')", code=1)
    assert project.store_schemas(other) == ["ringcast"]
    assert project.query("SELECT count(*) FROM ringcast.ringcast_item") == [0]


def test_the_variable_may_name_another_schema_of_djangos_database(project: Project) -> None:
    project.migrate()
    project.variables["RINGCAST_STORE"] = f"{project.address()}?schema=work"
    project.migrate()
    project.script("send(jobs.write, 'found')")
    assert project.query("SELECT count(*) FROM work.ringcast_item") == [1]


def test_a_project_on_sqlite_migrates_but_cannot_send(project: Project) -> None:
    project.append("shop/settings.py", SQLITE)
    project.migrate()
    assert "in a transaction of SQLite: use PostgreSQL" in project.script("send(jobs.write, 'lost')", code=1)


# ---- the project's own tests -------------------------------------------------------------------------

PROJECT_TESTS = """
import asyncio
from django.db import connection
from django.test import TestCase, TransactionTestCase
from ringcast import Node, NodeConfig
from ringcast.django import send
from ringcast.testing import cluster, run, sent_messages, wait_for_sent_work
from shop import jobs, tasks
from shop.models import Note

older_than_the_test_database = Node(config=NodeConfig(job_workers=1))

class RolledBack(TestCase):
    def test_sending_and_calling(self):
        send(jobs.write, "sent")
        jobs.write("called")
        assert [message.args for message in sent_messages(connection)] == [("sent",)]
        assert Note.objects.get().text == "called"

    def test_a_simulation_leaves_the_connection_alone(self):
        async def simulate():
            async with cluster(1) as simulated:
                await (await simulated.enqueue(jobs.describe)).result()
        Note.objects.create(text="kept")
        run(simulate)
        assert Note.objects.get().text == "kept"

class Committed(TransactionTestCase):
    def run_jobs(self, node):
        async def work():
            async with node:
                await wait_for_sent_work(node)
                return await (await node.enqueue(jobs.describe)).result()

        send(jobs.forward, "plain")
        send(tasks.write_async, "async")
        name, mail = asyncio.run(work())
        assert name.startswith("test_") and "locmem" in mail
        assert sorted(note.text for note in Note.objects.all()) == ["async", "plain"]
        send(jobs.write, "left for the next test")

    def test_in_processes(self):
        self.run_jobs(older_than_the_test_database)

    def test_in_threads(self):
        self.run_jobs(Node(config=NodeConfig(inline_jobs=True)))
"""


@pytest.mark.parametrize(
    "runner",
    [
        pytest.param(["manage.py", "test"], marks=pytest.mark.thorough, id="django"),
        pytest.param(["manage.py", "test", "--parallel", "2"], id="parallel"),
        pytest.param(["-m", "pytest", "-q", "--no-migrations"], id="pytest"),
    ],
)
def test_tests_use_only_the_test_database(project: Project, runner: list[str]) -> None:
    real_store = project.new_database()
    project.variables["RINGCAST_STORE"] = project.address(real_store)
    project.append("test_shop.py", PROJECT_TESTS)
    project.python(*runner)
    assert project.store_schemas() == project.store_schemas(real_store) == []
    # A connection that a job had left open would have kept Django from dropping it.
    assert project.query(f"SELECT datname FROM pg_database WHERE datname LIKE 'test_{project.database}%'") == []


WITHOUT_DATABASE = """
import asyncio
from django.db import OperationalError
from django.test import SimpleTestCase
from ringcast import Node
from shop import jobs

class Tests(SimpleTestCase):
    def test_a_job_that_uses_the_orm(self):
        async def work():
            async with Node() as node:
                await (await node.enqueue(jobs.write, "in the real database")).result()
        with self.assertRaisesRegex(OperationalError, "test_shop_"):
            asyncio.run(work())
"""


def test_tests_without_a_test_database_do_not_get_the_real_one(project: Project) -> None:
    project.migrate()
    project.append("test_shop.py", WITHOUT_DATABASE)
    project.manage("test")
    assert project.query("SELECT text FROM shop_note") == []
    assert project.query("SELECT id FROM ringcast.ringcast_state") == []


# ---- without the app, as in the guide of release 0.7 -------------------------------------------------

BY_HAND = """
import os
import django
from ringcast import Node

def make_node():
    django.setup()
    import shop.jobs
    return Node(store=os.environ["ADDRESS"], hosts=[shop.jobs.__name__], job_initializer=django.setup)
"""

SEND_BY_HAND = """
import os, ringcast
ringcast.init_store(os.environ["ADDRESS"])
with transaction.atomic():
    ringcast.connect().send(connection, jobs.write, "by hand")
"""


@pytest.mark.parametrize("has_app", [False, True])
def test_a_set_up_by_hand_keeps_working_and_shares_its_store_with_the_app(project: Project, has_app: bool) -> None:
    if not has_app:
        project.append("shop/settings.py", "INSTALLED_APPS = ['shop']\n")
    project.append("shop/worker.py", BY_HAND)
    project.variables["ADDRESS"] = f"{project.address()}?schema=ringcast"
    project.migrate()
    project.script(SEND_BY_HAND + "send(jobs.write, 'with send')")
    with project.running("-m", "ringcast", "up", "--node", "shop.worker:make_node"):
        project.wait_for_notes("by hand", "with send")
