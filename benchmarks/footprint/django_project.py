"""Writes a Django project of ordinary shape for one job system: the admin, REST framework, and apps of its own.

Each app has about 1,000 lines of models, admin classes and services.
"""

from pathlib import Path
from typing import NamedTuple

MODEL = '''
class Thing{n}(models.Model):
    """A record with a few fields and rules."""

    class Status(models.TextChoices):
        OPEN = "open", "Open"
        CLOSED = "closed", "Closed"

    name = models.CharField(max_length=200, db_index=True)
    status = models.CharField(max_length=10, choices=Status.choices, default=Status.OPEN)
    cents = models.IntegerField(default=0)
    notes = models.TextField(blank=True)
    owner = models.ForeignKey("auth.User", on_delete=models.CASCADE, related_name="+")
    created = models.DateTimeField(auto_now_add=True)

    class Meta:
        ordering = ["-created"]

    def __str__(self):
        return f"{{self.name}} ({{self.status}})"

    def close(self, reason=""):
        if self.status == self.Status.CLOSED:
            raise ValueError(f"{{self}} is closed")
        self.status = self.Status.CLOSED
        self.notes = "\\n".join(filter(None, [self.notes, reason]))
        self.save(update_fields=["status", "notes"])
'''

ADMIN = """
@admin.register(models.Thing{n})
class Thing{n}Admin(admin.ModelAdmin):
    list_display = ["name", "status", "cents", "created"]
    search_fields = ["name", "notes"]

    def get_queryset(self, request):
        found = super().get_queryset(request).select_related("owner")
        return found if request.user.is_superuser else found.filter(owner=request.user)
"""

SERVICE = '''
def summarize_{n}(owner, since=None, limit=100):
    """Return the totals of an owner's records by status."""
    found = models.Thing0.objects.filter(owner=owner)
    if since is not None:
        found = found.filter(created__gte=since)
    totals = {{}}
    for thing in found[:limit]:
        entry = totals.setdefault(thing.status, {{"count": 0, "cents": 0}})
        entry["count"] += 1
        entry["cents"] += thing.cents
    try:
        largest = max(totals, key=lambda status: totals[status]["cents"])
    except ValueError:
        log.info("no records for %s", owner)
        return None
    return {{"largest": largest, "totals": sorted(totals.items()), "number": {n}}}
'''

TASKS = '''
import time
from pathlib import Path

from django.db import connection

{system.imports}

@{system.decorator}
def work(path, together):
    """Make one query, and wait until `together` jobs have done so, which keeps that many slots busy at once."""
    with connection.cursor() as cursor:
        cursor.execute("SELECT 1")
    with open(path, "a") as file:
        file.write("x")
    while len(Path(path).read_text()) < together:
        time.sleep(0.05)

def enqueue(**arguments):
    {system.enqueue}
'''

CELERY_APP = """
from celery import Celery

celery_app = Celery("shop", broker={broker!r})
celery_app.autodiscover_tasks()
"""

CONTRIB = ("admin", "auth", "contenttypes", "sessions", "messages", "staticfiles")


class JobSystem(NamedTuple):
    """What a project needs to use a job system.

    Attributes:
        workers: The arguments of Python for each process that must be started to get four slots.
        app: Its entry in ``INSTALLED_APPS``.
        migrated: The label of the app whose migrations create its tables.
        backend: Its backend for Django's tasks.
    """

    imports: str
    decorator: str
    enqueue: str
    workers: tuple[str, ...]
    app: str = ""
    migrated: str = ""
    backend: str = ""


RINGCAST = JobSystem(
    imports="from ringcast import job\nfrom ringcast.django import send",
    decorator="job(concurrency=None)",
    enqueue="send(work, **arguments)",
    workers=("-m django ringcast up",),
    app="ringcast.django",
    migrated="sessions",  # any migration also creates ringcast's tables
)
CELERY = JobSystem(
    imports="from celery import shared_task",
    decorator="shared_task",
    enqueue="work.delay(**arguments)",
    workers=("-m celery --quiet --app=shop worker --concurrency=4",),
)
DJANGO_TASKS_DB = JobSystem(
    imports="from django.tasks import task",
    decorator="task",
    enqueue="work.enqueue(**arguments)",
    workers=("-m django db_worker --verbosity=0",) * 4,
    app="django_tasks_db",
    migrated="django_tasks_database",
    backend="django_tasks_db.DatabaseBackend",
)
PROCRASTINATE = JobSystem(
    imports="from procrastinate.contrib.django import app",
    decorator="app.task",
    enqueue="work.defer(**arguments)",
    workers=("-m django procrastinate worker --concurrency=4",),
    app="procrastinate.contrib.django",
    migrated="procrastinate",
)


def write(folder: Path, system: JobSystem, *, apps: int, database_port: int, broker: str) -> None:
    """Write the project into a folder. Its settings are ``shop.settings``, and its job is in ``shop.tasks``."""
    own_apps = [f"part{number}" for number in range(apps)]
    libraries = [*(f"django.contrib.{name}" for name in CONTRIB), "rest_framework", *filter(None, [system.app])]
    database = {"ENGINE": "django.db.backends.postgresql", "NAME": "postgres", "USER": "ringcast"}
    settings: dict[str, object] = {
        "SECRET_KEY": "example",
        "ROOT_URLCONF": "shop.urls",
        "STATIC_URL": "/static/",
        # The admin asks for templates and middleware, which a worker does not use.
        "SILENCED_SYSTEM_CHECKS": ["admin.E403", "admin.E408", "admin.E409", "admin.E410"],
        "INSTALLED_APPS": [*libraries, "shop", *own_apps],
        "DATABASES": {"default": {**database, "HOST": "127.0.0.1", "PORT": database_port}},
    }
    if system.backend:
        settings["TASKS"] = {"default": {"BACKEND": system.backend}}
    files = {
        "shop/__init__.py": CELERY_APP.format(broker=broker) if system is CELERY else "",
        "shop/settings.py": "".join(f"{name} = {value!r}\n" for name, value in settings.items()),
        "shop/tasks.py": TASKS.format(system=system),
        "shop/urls.py": "import shop.tasks\nurlpatterns = []\n",
    }
    for app in own_apps:
        files |= {f"{app}/{name}": text for name, text in _files_of_an_app().items()}
    for name, text in files.items():
        (folder / name).parent.mkdir(exist_ok=True)
        (folder / name).write_text(text)


def _files_of_an_app() -> dict[str, str]:
    def repeated(template: str, count: int) -> str:
        return "".join(template.format(n=number) for number in range(count))

    imports = "import logging\nimport requests\nfrom rest_framework import serializers\nfrom . import models\n"
    return {
        "__init__.py": "",
        "models.py": "from django.db import models\n" + repeated(MODEL, 5),
        "admin.py": "from django.contrib import admin\nfrom . import models, services\n" + repeated(ADMIN, 5),
        "services.py": imports + "log = logging.getLogger(__name__)\n" + repeated(SERVICE, 48),
    }
