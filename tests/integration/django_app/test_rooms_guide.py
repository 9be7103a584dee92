"""The Django project of the rooms guide under uvicorn: a view follows a room, into which a view and a task post."""

from __future__ import annotations

import contextlib
import json
import subprocess
import sys
import time
from collections.abc import Iterator
from pathlib import Path

import httpx
import psycopg
import pytest

from tests import servers
from tests.project.test_docs import DOCS, LIMIT, blocks, session

pytestmark = pytest.mark.slow

FAILING_VIEW = """

@transaction.atomic
def start_and_fail(request, room):
    start_import(request, room)
    raise KeyError("rolled back")

urlpatterns.append(path("rooms/<room>/failures", start_and_fail))
"""

ACCESS_CHECK = """
from django.db import connection

def check(get_response):
    def middleware(request):
        connection.cursor().execute("select 4711")
        return get_response(request)
    return middleware
"""


def connections_of_access_checks(address: str) -> int:
    with psycopg.connect(address) as database:
        return len(database.execute("select from pg_stat_activity where query = 'select 4711'").fetchall())


def events_of(response: httpx.Response) -> Iterator[tuple[str, str]]:
    """Yield the position and the line of each server-sent event."""
    position = ""
    for line in response.iter_lines():
        field, _, value = line.partition(": ")
        if field == "id":
            position = value
        elif field == "data":
            yield position, json.loads(value)


def wait_for_server(web: httpx.Client, server: subprocess.Popen[bytes]) -> None:
    deadline = time.monotonic() + LIMIT
    while server.poll() is None and time.monotonic() < deadline:
        with contextlib.suppress(httpx.TransportError):
            web.get("/")
            return
        time.sleep(0.1)
    raise AssertionError("uvicorn has not started")


def test_a_browser_follows_the_lines_of_a_view_and_of_a_task(tmp_path: Path) -> None:
    port = servers.free_port()
    with servers.postgresql_server() as database, session(tmp_path) as reader:
        reader.environment |= {"DATABASE_URL": database.address, "DJANGO_SETTINGS_MODULE": "shop.settings"}
        for page in ("guides/django.md", "guides/rooms.md"):
            for block in blocks(DOCS / page):
                if block.text.startswith("# shop/"):
                    reader.save(block)
        with (tmp_path / "shop/settings.py").open("a") as settings:
            settings.write('ROOT_URLCONF = "shop.urls"\nALLOWED_HOSTS = ["127.0.0.1"]\nSECRET_KEY = "of a test"\n')
            settings.write('MIDDLEWARE = ["shop.access.check"]\n')
        (tmp_path / "shop/access.py").write_text(ACCESS_CHECK)
        with (tmp_path / "shop/urls.py").open("a") as urls:
            urls.write(FAILING_VIEW)
        reader.run("python -m django migrate --verbosity 0", "")
        reader.run("python -m django ringcast up shop.progress &", "")

        options = f"shop.asgi:application --lifespan on --timeout-graceful-shutdown 5 --port {port}"
        command = [sys.executable, "-m", "uvicorn", *options.split()]
        with (
            subprocess.Popen(command, cwd=tmp_path, env=reader.environment) as server,
            httpx.Client(base_url=f"http://127.0.0.1:{port}", timeout=LIMIT, trust_env=False) as web,
        ):
            try:
                wait_for_server(web, server)
                assert web.post("/rooms/ann/failures", data={"file": ["never.csv"]}).status_code == 500
                assert web.post("/rooms/ann/imports", data={"file": ["tea.csv", "jam\n.csv"]}).status_code == 202
                with web.stream("GET", "/rooms/ann/lines") as response:
                    events = events_of(response)
                    seen = [next(events) for _ in range(3)]
                lines = {"an import has been requested", "tea.csv is imported", "jam\n.csv is imported"}
                assert {line for _, line in seen} == lines

                with web.stream("GET", "/rooms/ann/lines", headers={"Last-Event-ID": seen[-1][0]}) as response:
                    web.post("/rooms/ann/imports")
                    assert next(events_of(response))[1] == "an import has been requested"
                assert web.get("/rooms/ann/lines", headers={"Last-Event-ID": "made up"}).status_code == 400

                with contextlib.ExitStack() as tabs:
                    for _ in range(10):
                        assert tabs.enter_context(web.stream("GET", "/rooms/ann/lines")).status_code == 200
                    assert connections_of_access_checks(database.address) < 5  # The last ones may still be closing.
            finally:
                server.terminate()
