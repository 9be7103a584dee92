"""What jobs and commands take over from a Django project: its settings, its locale, its error mails, its database."""

import sys
from importlib.metadata import version

import pytest

from tests.integration.django_app.project import Project
from tests.integration.django_app.project import project as project
from tests.integration.django_app.project import server as server

pytestmark = pytest.mark.slow

MAILED_FAILURE = """
import asyncio, logging, traceback
from django.core import mail
from django.utils.log import AdminEmailHandler
from ringcast import Node

lines = []

def note_line(record):
    lines.append(traceback.extract_tb(record.exc_info[2])[-1].line)
    return True

async def main():
    async with Node(store="memory:") as node:
        await node.enqueue(jobs.currency_of, {})
        while not lines:
            await asyncio.sleep(0.05)

handler = AdminEmailHandler(include_html=True)
handler.addFilter(note_line)
logging.getLogger("ringcast").addHandler(handler)
asyncio.run(main())
[message] = mail.outbox
assert "currency_of" in message.body and "return order['currency']" in message.body, message.body
assert lines == ["return order['currency']"], lines
"""


def test_a_failed_job_is_mailed_to_the_admins(project: Project) -> None:
    project.append("shop/jobs.py", "@job\ndef currency_of(order):\n    return order['currency']\n")
    admin = ("Ops", "ops@example.com") if version("django").startswith("5.") else "ops@example.com"
    project.append("shop/settings.py", f"SECRET_KEY = 'test'\nADMINS = [{admin!r}]\n")
    project.append("shop/settings.py", "EMAIL_BACKEND = 'django.core.mail.backends.locmem.EmailBackend'\n")
    project.script(MAILED_FAILURE)


LOCALE_JOBS = """
from django.test import override_settings
from django.utils import timezone, translation

def choose_french():
    translation.activate("fr")

@job(tries=2)
def switch():
    before = [translation.get_language(), timezone.get_current_timezone_name()]
    with override_settings(TIME_ZONE="Europe/Rome"):
        assert timezone.get_current_timezone_name() == "Europe/Rome"
    translation.activate("de")
    timezone.activate("Asia/Tokyo")
    assert current_job().attempt == 2
    return before

@job(tries=2)
async def switch_async():
    return switch()
"""

LOCALES = """
import asyncio
from ringcast import Node, NodeConfig

async def main():
    async with Node(store="memory:", config=NodeConfig(job_workers=1), job_initializer=tasks.choose_french) as node:
        for job, language in [(tasks.switch, "fr"), (tasks.switch_async, "en-us")] * 2:
            seen = await (await node.enqueue(job)).result()
            assert seen == [language, "America/Chicago"], (job, seen)

asyncio.run(main())
"""


def test_a_language_and_a_time_zone_last_for_one_attempt(project: Project) -> None:
    project.append("shop/tasks.py", LOCALE_JOBS)
    project.script(LOCALES)


CONNECTING_JOB = """
from django.core.cache import caches
from django.db import connection

used = []

@job
def connect():
    connection.ensure_connection()
    used.append((caches["default"], connection.connection))
    return [len({id(one) for one in kind}) for kind in zip(*used)]
"""

CONNECTIONS = """
import asyncio
from ringcast import Node, NodeConfig

async def main():
    async with Node(store="memory:", config=NodeConfig(job_workers=1)) as node:
        for _ in range(3):
            counts = await (await node.enqueue(tasks.connect)).result()
            assert counts == [1, 1], counts

asyncio.run(main())
"""


def test_the_attempts_of_a_worker_share_its_cache_client_and_a_persistent_connection(project: Project) -> None:
    project.append("shop/tasks.py", CONNECTING_JOB)
    project.append("shop/settings.py", "DATABASES['default']['CONN_MAX_AGE'] = 600\n")
    project.script(CONNECTIONS)


def test_the_path_of_a_socket_may_have_colons(project: Project) -> None:
    project.append("shop/settings.py", "DATABASES['default']['HOST'] = '/cloudsql/shop:europe:main'\n")
    places = project.script(
        "from ringcast.runtime.framework import installed\n"
        "from ringcast.runtime.stores.postgresql.address import PostgreSQLAddress\n"
        "print(PostgreSQLAddress(installed.store_address()).places)"
    )
    assert places.startswith("[('/cloudsql/shop:europe:main', ")


SETTINGS_IN_A_CLASS = """
from configurations import Configuration
from shop import settings

class Live(Configuration):
    DATABASES = settings.DATABASES
    INSTALLED_APPS = settings.INSTALLED_APPS
"""


@pytest.mark.skipif(sys.version_info >= (3, 15), reason="django-configurations 2.5 needs the removed `load_module`")
def test_jobs_get_the_settings_of_django_configurations(project: Project) -> None:
    project.migrate()
    project.script("send(jobs.write, 'done')")
    project.append("classes.py", SETTINGS_IN_A_CLASS)
    project.variables |= {"DJANGO_SETTINGS_MODULE": "classes", "DJANGO_CONFIGURATION": "Live"}
    with project.running("-m", "configurations", "ringcast", "up"):
        project.wait_for_notes("done")


COMMANDS = """
import asyncio, subprocess, sys
from ringcast import Node

# Only multicast is replaced, so that the test needs no network.
COMMAND = '''
import sys
from django.conf import settings
from django.core.management import execute_from_command_line
from ringcast.runtime.cli import inquiry

async def discover_local(tags):
    return [{address!r}]

inquiry.discover_local = discover_local
settings.DATABASES["default"] |= {changes}
execute_from_command_line(["manage.py", "ringcast", "runs", "pause", "write", *sys.argv[1:]])
'''

async def main():
    async with Node(listen="127.0.0.1:0") as node:
        async def pause(*options, **changes):
            command = [sys.executable, "-c", COMMAND.format(address=node.address, changes=changes), *options]
            done = await asyncio.to_thread(subprocess.run, command, capture_output=True, text=True)
            return done.returncode, done.stderr

        code, text = await pause(NAME="staging")
        assert code != 0 and "skipped" in text and "'staging'" in text, text
        await (await node.enqueue(jobs.write, "not paused")).result()

        code, text = await pause(HOST="localhost")
        assert code == 0 and text.count("Warning") == 1, text
        assert await pause() == (0, "")
        assert await pause("--node", node.address, NAME="staging") == (0, "")

asyncio.run(main())
"""


def test_a_command_skips_a_discovered_node_only_if_its_database_has_another_name(project: Project) -> None:
    project.migrate()
    project.script(COMMANDS)
