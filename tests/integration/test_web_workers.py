"""Django and Flask call actors from gunicorn's threaded workers, which are forked from a connected parent."""

from __future__ import annotations

import os
import signal
import socket
import subprocess
import sys
from collections.abc import AsyncIterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import httpx
import pytest

from ringcast import Actor, Executor
from tests.unit.runtime.places import new_cluster

pytestmark = pytest.mark.slow

ROOT = Path(__file__).parents[2]

COMMON = f"""
import os
from ringcast import connect
from {__name__} import Visits

shop = connect(os.environ["NODE"])
visits = shop.ref(Visits, "all")
shop.call(visits.add)
"""

APPLICATIONS = {
    "flask": """
import flask

app = flask.Flask(__name__)
app.add_url_rule("/add", "add", lambda: str(shop.call(visits.add)))
app.add_url_rule("/words", "words", lambda: shop.stream(visits.words))
""",
    "django": """
from django.conf import settings
from django.core.wsgi import get_wsgi_application
from django.http import HttpResponse, StreamingHttpResponse
from django.urls import path

settings.configure(ROOT_URLCONF=__name__, ALLOWED_HOSTS=["127.0.0.1"], SECRET_KEY="for a test")
urlpatterns = [
    path("add", lambda request: HttpResponse(str(shop.call(visits.add)))),
    path("words", lambda request: StreamingHttpResponse(shop.stream(visits.words))),
]
app = get_wsgi_application()
""",
}


class Visits(Actor, expose=True):
    count = 0

    async def add(self) -> int:
        self.count += 1
        return self.count

    async def words(self) -> AsyncIterator[str]:
        for word in ("one ", "two ", "three"):
            yield word


@pytest.mark.parametrize("framework", APPLICATIONS)
def test_every_request_is_counted_once_while_workers_come_and_go(framework: str, tmp_path: Path) -> None:
    (tmp_path / "web.py").write_text(COMMON + APPLICATIONS[framework])
    with Executor(cluster=new_cluster(), discovery=[]) as running, socket.create_server(("127.0.0.1", 0)) as listener:
        node, url = running.node, f"http://127.0.0.1:{listener.getsockname()[1]}"
        options = f"--preload --workers 3 --threads 4 --bind fd://{listener.fileno()} web:app".split()
        variables = {"NODE": node.address, "RINGCAST_CLUSTER": node.cluster, "RINGCAST_LOG": "warning"}
        with subprocess.Popen(
            [sys.executable, "-m", "gunicorn", *options],
            cwd=tmp_path,
            env=os.environ | variables | {"PYTHONPATH": str(ROOT), "HOME": str(tmp_path)},
            pass_fds=[listener.fileno()],
            stderr=subprocess.PIPE,
            text=True,
        ) as server:
            try:
                with (
                    httpx.Client(base_url=url, timeout=60, trust_env=False, headers={"Connection": "close"}) as web,
                    ThreadPoolExecutor(12) as browsers,
                ):
                    counts = [int(answer.text) for answer in browsers.map(web.get, ["/add"] * 100)]
                    assert 2 <= node.stats()["clients"] <= 4
                    server.send_signal(signal.SIGTTIN)  # one more worker is forked
                    counts += [int(answer.text) for answer in browsers.map(web.get, ["/add"] * 100)]
                    assert {answer.text for answer in browsers.map(web.get, ["/words"] * 12)} == {"one two three"}
            finally:
                server.terminate()
                log = server.communicate(timeout=60)[1]
    assert sorted(counts) == list(range(2, 202))
    assert server.returncode == 0
    assert [line for line in log.splitlines() if "[INFO]" not in line] == []
