"""The one environment in which all systems run, so that they have the same Django and the same drivers."""

import tomllib

from benchmarks.calls.peers import ROOT, Peer
from benchmarks.jobs.command import PEERS

CELERY_VERSION = PEERS["celery"].version
PROCRASTINATE_VERSION = PEERS["procrastinate"].version
TASKS_DB_VERSION = "0.13.0"
DJANGO_VERSION = "6.1.4"

_FOR_THE_PROJECT = (f"django=={DJANGO_VERSION}", "djangorestframework", "requests", "psycopg[binary,pool]")
_SYSTEMS = (
    f"celery[redis]=={CELERY_VERSION}",
    f"procrastinate=={PROCRASTINATE_VERSION}",
    f"django-tasks-db=={TASKS_DB_VERSION}",
)
# ringcast itself is imported from a checkout.
_FOR_RINGCAST = tomllib.loads((ROOT / "pyproject.toml").read_text(encoding="utf-8"))["project"]["dependencies"]

DJANGO = Peer("Django", DJANGO_VERSION, (*_FOR_THE_PROJECT, *_SYSTEMS, *_FOR_RINGCAST), shared=("uvloop", "asyncpg"))
