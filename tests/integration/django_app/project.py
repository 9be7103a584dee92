"""A Django project in a temporary folder, with a database of its own. Django's settings need a process each."""

import contextlib
import os
import subprocess
import sys
import time
import uuid
from collections.abc import Callable, Generator, Iterator
from pathlib import Path
from typing import Any

import psycopg
import pytest

from tests.servers import Server, postgresql_server

TIMEOUT = 120.0

SQLITE = "DATABASES = {'default': {'ENGINE': 'django.db.backends.sqlite3', 'NAME': 'shop.db'}}\n"

FILES = {
    "manage.py": """
import os
from django.core.management import execute_from_command_line

if __name__ == "__main__":
    os.environ.setdefault("DJANGO_SETTINGS_MODULE", "shop.settings")
    execute_from_command_line()
""",
    "shop/__init__.py": "",
    "shop/settings.py": """
import os

DATABASES = {
    "default": {
        "ENGINE": "django.db.backends.postgresql",
        "NAME": os.environ["SHOP_DATABASE"],
        "HOST": "127.0.0.1",
        "PORT": int(os.environ["SHOP_PORT"]),
        "USER": "ringcast",
        "PASSWORD": "a p@ss/w&rd+%?",
        "CONN_MAX_AGE": None,
        "OPTIONS": {"options": "-c lock_timeout=60s", "connect_timeout": 60, "prepare_threshold": 5},
    }
}
DEFAULT_AUTO_FIELD = "django.db.models.AutoField"
EMAIL_BACKEND = "django.core.mail.backends.dummy.EmailBackend"
INSTALLED_APPS = ["ringcast.django", "shop"]
""",
    "shop/models.py": """
from django.db import models

class Note(models.Model):
    text = models.TextField()
""",
    "shop/jobs.py": """
from django.conf import settings
from django.db import connection
from ringcast import job
from ringcast.django import send
from shop.models import Note

@job(name="write")
def write(text: str) -> None:
    Note.objects.create(text=text)

@job(name="forward")
def forward(text: str) -> None:
    send(write, text)

@job(name="describe")
def describe() -> list[str]:
    return [connection.settings_dict["NAME"], settings.EMAIL_BACKEND]
""",
    "shop/tasks.py": """
from asgiref.sync import sync_to_async
from django.db import connection
from ringcast import current_job, job
from shop.models import Note

def execute(statement: str) -> None:
    connection.cursor().execute(statement)

@job(name="write_async")
async def write_async(text: str) -> None:
    await Note.objects.acreate(text=text)

@job(name="break_once", tries=2)
def break_once() -> None:
    if current_job().attempt == 1:
        execute("SELECT pg_terminate_backend(pg_backend_pid())")
    Note.objects.create(text="plain again")

@job(name="break_once_async", tries=2)
async def break_once_async() -> None:
    if current_job().attempt == 1:
        await sync_to_async(execute)("SELECT pg_terminate_backend(pg_backend_pid())")
    await Note.objects.acreate(text="async again")

@job(name="hang_async", timeout=0.5)
async def hang_async() -> None:
    await sync_to_async(execute)("SELECT pg_advisory_lock(1)")
""",
}


class Project:
    """The project of `FILES`. `variables` is the environment of its commands."""

    def __init__(self, folder: Path, server: Server) -> None:
        self.folder = folder
        self.timeout = TIMEOUT
        self._server = server
        self.database = self.new_database()
        self.variables = os.environ | {
            "DJANGO_SETTINGS_MODULE": "shop.settings",
            "RINGCAST_CLUSTER": self.database,
            "RINGCAST_DISCOVERY": "none",
            "SHOP_DATABASE": self.database,
            "SHOP_PORT": str(server.port),
        }
        (folder / "shop").mkdir()
        for name, text in FILES.items():
            self.append(name, text)

    def append(self, name: str, text: str) -> None:
        with (self.folder / name).open("a") as file:
            file.write(text)

    def new_database(self) -> str:
        name = f"shop_{uuid.uuid4().hex}"
        self.query(f"CREATE DATABASE {name}", database="postgres")
        return name

    def address(self, database: str | None = None) -> str:
        return f"postgresql://ringcast@127.0.0.1:{self._server.port}/{database or self.database}"

    def query(self, statement: str, database: str | None = None) -> list[Any]:
        """Return the first column of a statement's rows."""
        with psycopg.connect(self.address(database), autocommit=True) as connection:
            cursor = connection.execute(statement.encode())
            return [row[0] for row in cursor] if cursor.description else []

    def store_schemas(self, database: str | None = None) -> list[str]:
        return self.query("SELECT schemaname FROM pg_tables WHERE tablename = 'ringcast_item'", database)

    def python(self, *arguments: str, code: int = 0) -> str:
        """Run Python, check its exit code, and return its output, or its error output if it is to fail."""
        command = [sys.executable, *arguments]
        done = subprocess.run(
            command,
            cwd=self.folder,
            env=self.variables,
            capture_output=True,
            text=True,
            timeout=self.timeout,
            check=False,
        )
        assert done.returncode == code, done.stdout + done.stderr
        return done.stderr if code else done.stdout

    def manage(self, *arguments: str, code: int = 0) -> str:
        return self.python("manage.py", *arguments, code=code)

    def migrate(self) -> None:
        self.manage("migrate", "--run-syncdb")

    def script(self, text: str, code: int = 0) -> str:
        """Run a program after setting Django up."""
        start = (
            "import django; django.setup()\n"
            "from django.db import connection, transaction\n"
            "from ringcast.django import send\n"
            "from shop import jobs, tasks\n"
            "from shop.models import Note\n"
        )
        return self.python("-c", start + text, code=code)

    @contextlib.contextmanager
    def running(self, *arguments: str) -> Generator[None]:
        """Run Python in the background. It must end well when it is told to."""
        with subprocess.Popen([sys.executable, *arguments], cwd=self.folder, env=self.variables) as process:
            try:
                yield
            finally:
                process.terminate()
        assert process.returncode == 0

    def wait_for_notes(self, *texts: str) -> None:
        wait_until(lambda: len(self.query("SELECT text FROM shop_note")) >= len(texts))
        assert sorted(self.query("SELECT text FROM shop_note")) == sorted(texts)


def wait_until(condition: Callable[[], object]) -> None:
    deadline = time.monotonic() + TIMEOUT
    while not condition():
        assert time.monotonic() < deadline
        time.sleep(0.1)  # only the database shows what another process has done


@pytest.fixture(scope="module")
def server() -> Iterator[Server]:
    with postgresql_server() as running:
        yield running


@pytest.fixture
def project(tmp_path: Path, server: Server) -> Project:
    return Project(tmp_path, server)
