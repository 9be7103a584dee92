"""`TaskBackend` on real PostgreSQL. It uses ``django.tasks`` where that exists, as in ``.ci/full wagtail``."""

import contextlib
import json
import sys
from collections.abc import Generator
from importlib.util import find_spec

import pytest

from tests.integration.django_app.project import Project
from tests.integration.django_app.project import project as project
from tests.integration.django_app.project import server as server
from tests.servers import free_port

pytestmark = pytest.mark.slow

SETTINGS = """
from ringcast import Backoff

TASKS = {
    "default": {
        "BACKEND": "ringcast.django.TaskBackend",
        "QUEUES": ["default", "serial", "retried", "limited", "brief"],
        "OPTIONS": {
            "serial": {"concurrency": 1},
            "retried": {"tries": 3, "backoff": Backoff(first=0.1)},
            "limited": {"timeout": 1},
            "brief": {"keep": 1},
        },
    },
    "other": {"BACKEND": "ringcast.django.TaskBackend"},
}
"""

# `up` does not import this module.
WORK = """
import os, time
import django
from shop.models import Note

if django.VERSION >= (6,):
    from django.tasks import base, default_task_backend as backend, exceptions, signals, task
else:
    from django_tasks import base, default_task_backend as backend, exceptions, signals, task

def undecorated(text):
    Note.objects.create(text=text)

@task
def write(text):
    undecorated(text)

@task
async def echo(*args, **kwargs):
    return args, kwargs

@task
def hold(text):
    while not Note.objects.filter(text=text).exists():
        time.sleep(0.05)

@task(takes_context=True)
def flaky(context, failures):
    if context.attempt <= failures:
        raise KeyError(context.attempt)
    result = context.task_result
    return [result.id, len(result.errors), result.started_at < result.last_attempted_at]

@task
def end_badly(how):
    return os._exit(1) if how == "crash" else {1}

@task(queue_name="retried")
def write_and_return(kind):
    undecorated(kind)
    if kind == "raises":
        raise TypeError("of the task itself")
    return {"set": {1}, "bytes": b"\\xff", "large": "x" * 9_000_000}[kind]
"""

START = """
import io, json, os, random, time, uuid
from datetime import timedelta
from unittest import TestCase
from django.core.management import call_command
from django.utils import timezone
from shop.work import *

raises = TestCase().assertRaises

def until(result, *statuses):
    while result.refresh() or result.status not in (statuses or ("SUCCESSFUL", "FAILED")):
        assert not result.is_finished, result
        time.sleep(0.05)
    return result

def error_of(result):
    [error] = until(result, "FAILED").errors
    assert result.finished_at and error.traceback, result
    return error.exception_class.__name__

def is_unknown(id):
    try:
        return not backend.get_result(id)
    except exceptions.TaskResultDoesNotExist:
        return True

def runs(*arguments):
    output = io.StringIO()
    call_command("ringcast", "runs", *arguments, "--node", os.environ["RINGCAST_LISTEN"], stdout=output)
    return output.getvalue()

def notes():
    return [note.text for note in Note.objects.order_by("id")]
"""


@pytest.fixture
def site(project: Project) -> Project:
    project.append("shop/settings.py", SETTINGS)
    project.append("shop/work.py", WORK)
    project.variables |= {"RINGCAST_LISTEN": f"127.0.0.1:{free_port()}", "RINGCAST_CONFIG": "job_workers=2"}
    project.migrate()
    return project


@contextlib.contextmanager
def worker(site: Project) -> Generator[None]:
    with site.running("manage.py", "ringcast", "up"):
        yield


SUCCESSES = """
with transaction.atomic():
    lost = write.enqueue("rolled back")
    assert write.get_result(lost.id) == lost
    transaction.set_rollback(True)
assert all(map(is_unknown, [lost.id, "", "%s'\\0", None, 7]))
raises(TypeError, echo.enqueue, Note())

result = until(echo.using(backend="other", priority=-7).enqueue((1, b"two", 2**70), task={3: None}))
assert result.return_value == [[[1, "two", 2**70]], {"task": {"3": None}}]
assert result.enqueued_at < result.started_at == result.last_attempted_at <= result.finished_at
assert (result.attempts, result.errors) == (1, [])
assert result.task.get_result(result.id) == result
assert result.task.get_result(uuid.UUID(result.id)) == result.task.get_result(str(uuid.UUID(result.id))) == result
assert is_unknown(result.id)  # to the default backend

first = until(hold.using(queue_name="serial").enqueue("go"), "RUNNING")
began = first.started_at
assert began and (first.attempts, first.finished_at) == (1, None)
raises(exceptions.TaskResultMismatch, write.get_result, first.id)
waiting = [write.using(queue_name="serial", priority=priority).enqueue(str(priority)) for priority in (-100, 100, 0)]
while len(json.loads(runs("list", "--status", "queued", "--json"))["runs"]) < 3:
    time.sleep(0.1)
until(write.enqueue("go"))
large = until(echo.enqueue("x" * 50_000))
assert (large.args, large.return_value) == (["x" * 50_000], [["x" * 50_000], {}])
assert until(first).started_at == began
until(waiting[0])
assert notes() == ["go", "100", "0", "-100"], notes()
"""


@pytest.mark.smoke
def test_tasks_follow_their_transactions_and_priorities(site: Project) -> None:
    site.variables["RINGCAST_HOSTS"] = "ringcast.django"
    with worker(site):
        site.script(START + SUCCESSES)


FAILURES = """
assert error_of(end_badly.enqueue("crash")) == "WorkerLost"
assert error_of(end_badly.enqueue("no JSON")) == "TypeError"

for kind, error in {"set": "TypeError", "bytes": "ValueError", "large": "CodecError", "raises": "TypeError"}.items():
    assert error_of(write_and_return.enqueue(kind)) == error, kind
assert notes() == ["set", "bytes", "large", "raises", "raises", "raises"], notes()
Note.objects.all().delete()

late = hold.using(queue_name="limited").enqueue("go")
assert error_of(late) == "CallTimeout"
undecorated("go")
runs("retry", late.id)
assert (until(late, "SUCCESSFUL").errors, late.attempts) == ([], 1), late

for options in ([], ["--force"]):
    running = until(hold.enqueue("never"), "RUNNING")
    runs("cancel", running.id, *options)
    assert (error_of(running), running.attempts) == ("RunCancelled", 1), running

    delayed = write.using(run_after=timezone.now() + timedelta(days=1)).enqueue("never")
    while delayed.id not in runs("list", "--json"):
        time.sleep(0.1)
    runs("cancel", delayed.id, *options)
    assert (error_of(delayed), delayed.attempts, delayed.started_at) == ("RunCancelled", 0, None), delayed

failed = flaky.enqueue(1)
assert error_of(failed) == "KeyError" and "raise KeyError(context.attempt)" in failed.errors[0].traceback
runs("drop", failed.id)
assert is_unknown(failed.id), backend.get_result(failed.id)

brief = write.using(queue_name="brief").enqueue("brief")
while not is_unknown(brief.id):
    time.sleep(0.1)

# Rows that name something else than a task.
open("shop/__main__.py", "w").write("open('started', 'w')")
for path in ["shop.work.undecorated", "os.mkdir", "shop.work.write.func", "gone.task", "shop.__main__.x", "..x", "x"]:
    id = send(backend._jobs["default"], path, ["started"], {}, 0, time.time(), None)
    assert error_of(backend.get_result(id)) == "ImportError", path
assert notes() == ["go", "brief"] and not os.path.exists("started")
"""


def test_every_kind_of_failure_shows_in_the_result(site: Project) -> None:
    with worker(site):
        site.script(START + FAILURES)


GENERATED = """
rng = random.Random(int(os.environ["SEED"]))
planned = []
for _ in range(40):
    failures = rng.choice([0, 0, 1, 2, 3])
    queue, tries = rng.choice([("default", 1), ("serial", 1), ("retried", 3)])
    run_after = rng.choice([None, timezone.now() + timedelta(seconds=rng.uniform(-2, 8))])
    with transaction.atomic():
        result = flaky.using(queue_name=queue, run_after=run_after, priority=rng.randint(-100, 100)).enqueue(failures)
        transaction.set_rollback(is_rolled_back := rng.random() < 0.1)
    assert is_unknown(result.id) == is_rolled_back
    if not is_rolled_back:
        planned.append((result, failures, tries))

# Each task is found at every moment, wherever it is stored.
while unfinished := [result for result, _, _ in planned if not result.is_finished]:
    for result in unfinished:
        before = result.attempts
        result.refresh()
        assert result.attempts >= before and bool(result.attempts) == bool(result.started_at), result
        assert result.status == "READY" or result.attempts, result
    time.sleep(0.02)

for result, failures, tries in planned:
    assert result.attempts == min(failures + 1, tries), result
    assert result.started_at >= (result.task.run_after or result.enqueued_at), result
    if failures < tries:
        assert (result.return_value, result.errors) == ([result.id, min(failures, 1), failures > 0], []), result
    else:
        assert f"KeyError: {tries}" in result.errors[0].traceback, result
"""


@pytest.mark.parametrize("seed", range(1))
def test_generated_tasks_end_as_planned_in_another_schema(site: Project, seed: int) -> None:
    site.variables |= {"SEED": str(seed), "RINGCAST_STORE": f"{site.address()}?schema=Work"}
    site.migrate()
    with worker(site):
        site.script(START + GENERATED)


ACTOR_OF_THAT_NAME = """
from shop.settings import *
from ringcast import DurableActor

TASKS = {}

class TakesNothing(DurableActor[None], name="tasks.default"):
    async def run(self): ...
"""

REFUSED = """
[error] = until(write.enqueue("0" * 32), "FAILED").errors
assert error.exception_class.__name__ == "CallError" and "argument" in error.traceback, error
assert is_unknown("0" * 32)
"""


def test_a_task_that_a_worker_refuses_has_failed(site: Project) -> None:
    site.append("other.py", ACTOR_OF_THAT_NAME)
    with site.running("manage.py", "ringcast", "up", "--settings=other"):
        site.script(START + REFUSED)


JOB_OF_THAT_NAME = """
from shop.settings import *
from ringcast import job

TASKS = {}

@job(name="tasks.default")
def takes_nothing(): ...
"""

BLOCKED = """
result = write.enqueue("unblocked")
while not connection.cursor().execute("SELECT FROM ringcast.ringcast_item WHERE key LIKE 'lb%'").rowcount:
    time.sleep(0.1)
result.refresh()
assert (result.status, result.attempts, result.errors) == ("READY", 0, []), result
"""


def test_a_task_that_does_not_fit_its_worker_is_ready_for_the_next(site: Project) -> None:
    site.append("other.py", JOB_OF_THAT_NAME)
    with site.running("manage.py", "ringcast", "up", "--settings=other"):
        site.script(START + BLOCKED)
    with worker(site):
        site.wait_for_notes("unblocked")


ENQUEUED_YESTERDAY = """
from unittest import mock
with mock.patch("time.time", return_value=time.time() - 86_400):
    write.using(run_after=timezone.now()).enqueue("overdue")
"""


def test_run_after_does_not_count_from_the_workers_start(site: Project) -> None:
    site.script(START + ENQUEUED_YESTERDAY)
    with worker(site):
        site.wait_for_notes("overdue")


REPORTERS = """
import json, sentry_sdk, structlog

def record(kind, value):
    with open(kind, "a") as file:
        print(json.dumps(value), file=file)

class ToFile(sentry_sdk.Transport):
    def capture_envelope(self, envelope):
        if event := envelope.get_event():
            record("sentry", [event["tags"]["job"], event["tags"]["task"]])

def note_task(logger, method, event):
    if "task" in event:
        record("log", [method, event["task"]])
    return event

sentry_sdk.init(dsn="http://key@127.0.0.1/1", transport=ToFile, default_integrations=False, release="test")
structlog.configure(processors=[note_task, structlog.processors.KeyValueRenderer()])
"""

RECEIVERS = """
import sentry_sdk
from shop.settings import record

def note_signal(sender, task_result, **kwargs):
    if task_result.task.name == "flaky":
        record("signals", [sender.__name__, task_result.status, task_result.attempts])

for signal in (signals.task_enqueued, signals.task_started, signals.task_finished):
    signal.connect(note_signal)

@task
def greet():
    sentry_sdk.capture_message("hello")
"""

REPORTS = """
until(greet.enqueue())
with transaction.atomic():
    failed = flaky.using(queue_name="retried").enqueue(3)
until(failed)
until(end_badly.enqueue("crash"))
listed = {run["task"]: (run["class"], run["status"]) for run in json.loads(runs("list", "--json"))["runs"]}
assert listed["shop.work.greet"] == ("tasks.default", "done")
assert listed["shop.work.flaky"] == ("tasks.retried", "failed")
assert "shop.work.flaky" in runs("list")
assert "Task: shop.work.flaky" in runs("show", failed.id)
"""


def test_listings_logs_sentry_and_signals_name_the_task(site: Project) -> None:
    def recorded(kind: str) -> list[object]:
        return [json.loads(line) for line in (site.folder / kind).read_text().splitlines()]

    site.append("shop/settings.py", REPORTERS)
    site.append("shop/work.py", RECEIVERS)
    with worker(site):
        site.script(START + REPORTS)
    greet, flaky, crash = (f"shop.work.{name}" for name in ("greet", "flaky", "end_badly"))
    assert recorded("sentry") == [["tasks.default", greet], ["tasks.retried", flaky], ["tasks.default", crash]]
    assert recorded("log") == [["warning", flaky], ["warning", flaky], ["error", flaky], ["error", crash]]
    statuses = ["READY", "RUNNING"] * 3 + ["FAILED"]
    assert recorded("signals") == [["TaskBackend", status, (index + 1) // 2] for index, status in enumerate(statuses)]


LARGE_STORE = """
done = backend.get_result(os.environ["DONE"])
with transaction.atomic():
    backlog = [write.enqueue("waiting") for _ in range(20_000)]
cursor = connection.cursor()
# Copy the finished task's record under other ids.
cursor.execute(
    '''INSERT INTO ringcast.ringcast_item (id, key, value)
    SELECT replace(id, %(id)s, md5(n::text)), replace(key, %(id)s, md5(n::text)), value
    FROM (SELECT * FROM ringcast.ringcast_item WHERE strpos(key, %(id)s) > 0 OFFSET 0) AS one,
        generate_series(1, 200000) AS n''',
    {"id": done.id},
)

def rows_read():
    cursor.execute(
        '''SELECT sum(pg_stat_get_xact_tuples_returned(oid)) FROM pg_class
        WHERE relnamespace = 'ringcast'::regnamespace'''
    )
    return cursor.fetchone()[0]

for _ in ("without statistics", "with them"):
    for id, least in [(done.id, 1), (backlog[10_000].id, 1), ("0" * 32, 0)]:
        with transaction.atomic():
            before = rows_read()
            assert is_unknown(id) == (not least)
            assert least <= rows_read() - before <= 50, (id, rows_read() - before)
    cursor.execute("ANALYZE")
"""


def test_a_result_is_found_with_a_few_rows_in_a_large_store(site: Project) -> None:
    with worker(site):
        site.variables["DONE"] = site.script(START + "print(until(write.enqueue('done')).id)").strip()
    site.timeout = 900  # It inserts 220,000 rows.
    site.script(START + LARGE_STORE)


WITHOUT_THE_BACKEND = """
import sys
from unittest import TestCase
from django.core.exceptions import ImproperlyConfigured
from ringcast.runtime.jobs.definition import defined_jobs

assert not [name for name in sys.modules if name.startswith(("django_tasks", "django.tasks", "ringcast.django._tasks"))]
assert not [name for name in defined_jobs if name.startswith("tasks.")]

from ringcast.django import TaskBackend

TaskBackend("a", {"QUEUES": ["b"]})
assert TaskBackend("c", {"QUEUES": None, "OPTIONS": None}).queues == {"default"}
for params in [
    {"QUEUES": []},
    {"QUEUES": "mail"},
    {"QUEUES": 3},
    {"OPTIONS": ["tries"]},
    {"QUEUES": ["a.b"]},
    {"OPTIONS": {"tries": 3}},
    {"OPTIONS": {"default": {"expose": True}}},
    {"OPTIONS": {"default": {"tries": 0}}},
    {"OPTIONS": {"default": {"keep": "long"}}},
]:
    TestCase().assertRaisesRegex(ImproperlyConfigured, "TASKS", TaskBackend, "default", params)
"""


def test_the_backend_is_imported_on_demand_and_refuses_wrong_settings(project: Project) -> None:
    project.append("shop/settings.py", "TASKS = ['a setting of the project']\n")
    project.script(WITHOUT_THE_BACKEND)


def test_a_subclass_of_the_backend_runs_tasks(site: Project) -> None:
    site.append("shop/backend.py", "from ringcast.django import TaskBackend\nclass Own(TaskBackend): ...\n")
    tasks = {"default": {"BACKEND": "shop.backend.Own", "QUEUES": ["default", "retried"]}}
    site.append("shop/settings.py", f"TASKS = {tasks}\n")
    site.append("shop/tasks.py", "import shop.work\n")
    site.script(START + "write.enqueue('done')")
    with worker(site):
        site.wait_for_notes("done")


EXTENDED_BACKEND = """
import dataclasses
from ringcast.django import TaskBackend

@dataclasses.dataclass(frozen=True, kw_only=True)
class DeferredTask(TaskBackend.task_class):
    enqueue_on_commit: bool = True

class WithRegion(TaskBackend.__base__):
    def __init__(self, alias, params):
        super().__init__(alias, params)
        self.options = dict(self.options)
        self.region = self.options.pop("region", None)

class Own(TaskBackend, WithRegion):
    task_class = DeferredTask
"""

READ_EXTENDED = """
from shop.own import noop
task = noop.get_result(noop.enqueue().id).task
print(task.get_backend().region, task.enqueue_on_commit)
"""


@pytest.mark.parametrize(("options", "region"), [({}, None), ({"region": "eu"}, "eu")])
def test_a_subclass_of_the_backend_keeps_its_options_and_its_task_fields(
    project: Project, options: dict[str, str], region: str | None
) -> None:
    library = "django.tasks" if find_spec("django.tasks") else "django_tasks"
    tasks = {"default": {"BACKEND": "shop.backend.Own", "OPTIONS": options}}
    project.append("shop/backend.py", EXTENDED_BACKEND)
    project.append("shop/settings.py", f"TASKS = {tasks}\n")
    project.append("shop/own.py", f"from {library} import task\n@task\ndef noop(): ...\n")
    project.migrate()
    assert project.script(READ_EXTENDED) == f"{region} True\n"


ONLY_IN_THE_NEW_RELEASE = """
if os.environ.get("RELEASE") != "old":
    @task
    def receipt(number):
        return number

    @task
    def needs_a_library():
        import a_library_that_is_not_installed

def note_the_end(task_result, **_):
    undecorated(f"{task_result.task.name} {task_result.status}")

signals.task_finished.connect(note_the_end)
"""

HANDED_ON = """
while len(json.loads(status())["nodes"]) < 2:
    time.sleep(0.1)
receipts = [receipt.enqueue(number) for number in range(20)]
assert [(until(result).return_value, result.attempts) for result in receipts] == [(number, 1) for number in range(20)]
assert notes() == ["receipt SUCCESSFUL"] * 20, notes()

for result in [needs_a_library.enqueue() for _ in range(4)]:
    assert error_of(result) == "ModuleNotFoundError" and result.attempts == 1, result

unknown = backend.get_result(send(backend._jobs["default"], "shop.work.gone", [], {}, 0, time.time(), None))
assert error_of(unknown) == "ImportError"
"""

STATUS = """
def status():
    output = io.StringIO()
    try:
        call_command("ringcast", "status", "--json", "--node", os.environ["RINGCAST_LISTEN"], stdout=output)
    except BaseException:  # The first worker is still starting.
        return '{"nodes": []}'
    return output.getvalue()
"""


@contextlib.contextmanager
def two_workers(site: Project, **variables_of_second: str) -> Generator[None]:
    site.variables["RINGCAST_DISCOVERY"] = f"seeds:{site.variables['RINGCAST_LISTEN']}"
    of_first = site.variables
    with worker(site):
        site.variables = of_first | variables_of_second | {"RINGCAST_LISTEN": f"127.0.0.1:{free_port()}"}
        with worker(site):
            site.variables = of_first
            yield


@pytest.mark.thorough
def test_an_old_worker_hands_a_new_task_to_a_new_one(site: Project) -> None:
    site.append("shop/work.py", ONLY_IN_THE_NEW_RELEASE)
    with two_workers(site, RELEASE="old"):
        site.script(START + STATUS + HANDED_ON)


BROKEN_IN_WORKERS = """
import os
import shop
from shop.work import task

@task
def convert(): ...

if "IS_WEB" not in os.environ:
    if hasattr(shop, __name__):
        raise ValueError("a metric is registered twice")
    setattr(shop, __name__, "registered")
    raise {error}
"""

RUN_BROKEN = """
os.environ["IS_WEB"] = ""
from shop.broken import convert

while len(json.loads(status())["nodes"]) < 2:
    time.sleep(0.1)
result = convert.enqueue()
print(error_of(result), result.attempts)
"""


@pytest.mark.parametrize(
    ("error", "reported"),
    [("KeyError('API_KEY')", "KeyError"), ("type('Panic', (BaseException,), {})()", "RuntimeError")],
)
def test_a_task_whose_module_raises_fails_with_the_first_error(site: Project, error: str, reported: str) -> None:
    site.append("shop/broken.py", BROKEN_IN_WORKERS.format(error=error))
    with two_workers(site):
        assert site.script(START + STATUS + RUN_BROKEN) == f"{reported} 1\n"


INTERRUPTED = """
import signal, subprocess, threading

@task
def convert(is_signalled_first):
    if Note.objects.exists():
        raise KeyError("of the task itself")

    def terminate_server_and_worker():
        for pid in (os.getppid(), os.getpid()):
            os.kill(pid, signal.SIGTERM)

    if is_signalled_first:
        terminate_server_and_worker()
    else:
        threading.Timer(0.1, terminate_server_and_worker).start()
    raise subprocess.CalledProcessError(-signal.SIGTERM, "ffmpeg")

def note_the_end(task_result, **_):
    undecorated(task_result.status)

signals.task_finished.connect(note_the_end)
"""

RUN_INTERRUPTED = """
for is_signalled_first in (True, False):
    Note.objects.all().delete()
    assert error_of(convert.enqueue(is_signalled_first)) == "KeyError"
    assert notes() == ["READY", "FAILED"], notes()
"""


@pytest.mark.skipif(sys.platform == "win32", reason="Windows has no such signal")
def test_a_task_that_runs_again_after_a_sigterm_to_all_is_not_announced_as_failed(site: Project) -> None:
    site.append("shop/work.py", INTERRUPTED)
    with worker(site):
        site.script(START + RUN_INTERRUPTED)
