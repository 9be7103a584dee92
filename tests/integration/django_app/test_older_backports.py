"""`TaskBackend` works with the versions of django-tasks that Wagtail 7 pins, and names those that are too old."""

import importlib.util
import subprocess
import sys

import pytest

from tests.integration.django_app.project import Project
from tests.integration.django_app.project import project as project
from tests.integration.django_app.project import server as server
from tests.servers import free_port

IS_DJANGO_6 = importlib.util.find_spec("django.tasks") is not None
needs_backport = pytest.mark.skipif(IS_DJANGO_6, reason="Django 6 uses no backport")
pytestmark = pytest.mark.slow

SETTINGS = """
INSTALLED_APPS += ["django_tasks"]
TASKS = {"default": {"BACKEND": "ringcast.django.TaskBackend", "OPTIONS": {"default": {"tries": 2}}}}
"""

WORK = """
from django_tasks import signals, task
from shop.models import Note

def on_finished(task_result, **_):
    Note.objects.create(text=f"{task_result.args[0]} {task_result.status.name}")

signals.task_finished.connect(on_finished)

@task()
def divide(divisor):
    return 12 // divisor
"""

SCRIPT = """
import time
from shop.work import divide

results = [divide.enqueue(4), divide.using(priority=3).enqueue(0)]
for result in results:
    assert not result.is_finished
    while not result.is_finished:
        time.sleep(0.05)
        result.refresh()
done, failed = results
assert (done.status.name, done.return_value) == ("SUCCEEDED", 3), done
[error] = getattr(failed, "errors", [failed])
assert error.exception_class is ZeroDivisionError and "12 // divisor" in error.traceback, failed
assert divide.get_result(failed.id).task.priority == 3
try:
    divide.get_result("unknown")
except Exception as error:
    print(type(error).__name__)
"""


def use_backport(project: Project, version: str) -> None:
    """Install a version of django-tasks for one project, in front of the environment's."""
    folder = project.folder / "backport"
    pip = [sys.executable, "-m", "pip", "install", "--quiet", "--no-deps", "--no-compile", "--target", str(folder)]
    subprocess.run([*pip, f"django-tasks=={version}"], check=True, capture_output=True)
    project.variables |= {"PYTHONPATH": str(folder), "RINGCAST_LISTEN": f"127.0.0.1:{free_port()}"}
    project.append("shop/settings.py", SETTINGS)
    project.append("shop/work.py", WORK)


@needs_backport
@pytest.mark.parametrize("version", ["0.7.0", "0.8.1", "0.9.0", "0.10.0", "0.11.0"])
def test_tasks_succeed_and_fail_with_an_older_backport(project: Project, version: str) -> None:
    use_backport(project, version)
    project.migrate()
    with project.running("manage.py", "ringcast", "up"):
        assert project.script(SCRIPT).endswith("ResultDoesNotExist\n")
    project.wait_for_notes("4 SUCCEEDED", "0 NEW" if version == "0.7.0" else "0 READY", "0 FAILED")


@needs_backport
def test_a_backport_that_is_too_old_is_named_at_the_start(project: Project) -> None:
    use_backport(project, "0.6.1")
    error = project.manage("check", code=1)
    assert "django-tasks>=0.12" in error
    assert "django-tasks 0.6.1 is installed" in error


@pytest.mark.skipif(not IS_DJANGO_6, reason="needs Django 6")
@pytest.mark.parametrize("version", ["0.7.0", "0.9.0"])
def test_on_django_6_the_decorator_of_an_old_backport_names_the_version_that_works(
    project: Project, version: str
) -> None:
    use_backport(project, version)
    script = f"""
import django.tasks, django_tasks, json
print(django.tasks.task(json.dumps).using(priority=1).name)
try:
    django_tasks.task()(json.dumps)
except TypeError as error:
    assert "django-tasks {version}" in str(error) and "0.10 or later" in str(error), error
    print("refused")
"""
    assert project.script(script).endswith("dumps\nrefused\n")


BACKPORTS_RECEIVERS = """
from django_tasks import signals, task
from shop.models import Note

def note(signal, task_result, **_):
    [name] = [name for name, each in vars(signals).items() if each is signal]
    Note.objects.create(text=f"{name} {task_result.status.name}")

for signal in signals.task_enqueued, signals.task_started, signals.task_finished:
    signal.connect(note)

@task()
def double(number):
    return 2 * number
"""


@pytest.mark.skipif(not IS_DJANGO_6, reason="needs Django 6")
@pytest.mark.parametrize("version", ["0.10.0", "0.12.0"])
def test_on_django_6_the_receivers_of_the_backport_are_called(project: Project, version: str) -> None:
    use_backport(project, version)
    project.append("shop/doubling.py", BACKPORTS_RECEIVERS)
    project.migrate()
    with project.running("manage.py", "ringcast", "up"):
        project.script("from shop.doubling import double; double.enqueue(2)")
        project.wait_for_notes("task_enqueued READY", "task_started RUNNING", "task_finished SUCCESSFUL")


@pytest.mark.skipif(not IS_DJANGO_6, reason="needs Django 6")
def test_on_django_6_a_receiver_of_both_signals_and_the_log_hear_of_a_task_once(project: Project) -> None:
    project.append("shop/settings.py", SETTINGS)
    project.append("shop/work.py", WORK)
    project.migrate()
    script = """
import logging, sys, django.tasks.signals, django_tasks.signals
from shop.work import divide

def heard(**_):
    print("heard")

for name, signals in ("django.tasks", django.tasks.signals), ("django_tasks", django_tasks.signals):
    signals.task_enqueued.connect(heard)
    logging.getLogger(name).setLevel("DEBUG")
    logging.getLogger(name).addHandler(logging.StreamHandler(sys.stdout))
divide.enqueue(1)
"""
    printed = project.script(script)
    assert (printed.count("heard"), printed.count("enqueued backend")) == (1, 1)
