"""``RINGCAST_EAGER``, in a project on SQLite that has no node."""

import pytest

from tests.integration.django_app.project import SQLITE, Project
from tests.integration.django_app.project import project as project
from tests.integration.django_app.project import server as server

pytestmark = pytest.mark.slow

PROJECT_TESTS = """
import dataclasses
from django.db import transaction
from django.test import SimpleTestCase, TestCase, TransactionTestCase, override_settings
from django.utils import timezone, translation
from django_tasks import default_task_backend, task
from ringcast import CodecError, ConfigError, current_job, job
from ringcast.django import send
from shop import jobs, tasks
from shop.models import Note

seen = []

@dataclasses.dataclass
class Line:
    cents: list[int]

@job
def look(value: Line):
    current_job().emit("progress")
    seen[:] = [value, current_job().id, translation.get_language(), timezone.get_current_timezone_name()]

@job(tries=3)
def chain(length, fails=False):
    if length:
        current_job().enqueue(chain, length - 1)
    seen.append(length)
    if fails:
        raise ValueError(length)

@task
def add(a, b):
    return a + b

def notes():
    return [note.text for note in Note.objects.order_by("id")]

class WithoutDatabase(SimpleTestCase):
    def setUp(self):
        seen.clear()

    def test_surroundings(self):
        line = Line([1])
        with translation.override("de"), timezone.override("Asia/Tokyo"):
            id = send(look, line)
            assert translation.get_language() == "de"
        assert seen == [line, id, "en-us", "America/Chicago"] and seen[0] is not line

    def test_refusals(self):
        self.assertRaises(CodecError, send, look, Note())
        self.assertRaises(TypeError, send, look)
        with override_settings(RINGCAST_EAGER=False):
            self.assertRaises(ConfigError, send, chain, 0)

    def test_follow_ups_come_after_a_success(self):
        send(chain, 1100)
        assert seen == list(range(1100, -1, -1))

    def test_a_failure_gets_one_attempt_and_no_follow_up(self):
        self.assertRaises(ValueError, send, chain, 2, fails=True)
        assert seen == [2]

    def test_a_delay(self):
        self.assertWarnsRegex(RuntimeWarning, "has a delay", send, chain.using(delay=1), 0)
        assert not seen

    def test_tasks(self):
        result = add.enqueue(1, b=2)
        assert (result.status, result.return_value) == ("SUCCESSFUL", 3)
        self.assertRaises(TypeError, add.enqueue, 1, "2")
        self.assertRaises(NotImplementedError, result.refresh)
        assert not default_task_backend.supports_get_result
        with override_settings(RINGCAST_EAGER=False):
            assert default_task_backend.supports_get_result

class RolledBack(TestCase):
    def test_at_once(self):
        with transaction.atomic():
            send(jobs.forward, "plain")
        send(tasks.write_async, "async")
        assert notes() == ["plain", "async"]

class Committed(TransactionTestCase):
    def test_after_the_commit(self):
        with transaction.atomic():
            send(jobs.write, "committed")
            result = add.enqueue(1, 2)
            with transaction.atomic():
                send(jobs.write, "rolled back")
                transaction.set_rollback(True)
            assert (notes(), result.status) == ([], "READY")
        assert (notes(), result.return_value) == (["committed"], 3)
"""


def test_sent_jobs_and_tasks_run_in_the_senders_thread(project: Project) -> None:
    project.append("shop/settings.py", SQLITE + "RINGCAST_EAGER = True\n")
    project.append("shop/settings.py", "TASKS = {'default': {'BACKEND': 'ringcast.django.TaskBackend'}}\n")
    project.append("test_shop.py", PROJECT_TESTS)
    assert "Found 8 test" in project.manage("test")
    assert "ringcast.W001" in project.manage("check", "--deploy", "--fail-level=WARNING", code=1)


def test_the_setting_takes_only_a_bool(project: Project) -> None:
    project.append("shop/settings.py", SQLITE + "RINGCAST_EAGER = 'False'\n")
    assert "RINGCAST_EAGER = 'False': it takes True or False" in project.manage("check", code=1)
